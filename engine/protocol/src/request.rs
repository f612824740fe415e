//! Pairs each request between nodes with the type of its reply.
//!
//! A *family* is the set of requests that one service answers. [`requests!`](crate::requests)
//! declares it. The model is `HsmRpc` in Juicebox's HSM realm.
//!
//! ```text
//!  caller                          wire                     handler
//!  a typed request ── into ──▶ enum of requests ── into ──▶ call: its fields and a Responder
//!  its Reply ◀── read_reply ── enum of replies ◀─────────── Responder::send(its Reply)
//! ```
//!
//! A handler returns [`Replied`], which only a [`Responder`] makes. So it cannot answer with the
//! reply to another request. A hostile peer still can: [`Request::read_reply`] then fails, in the
//! one function that sends the family's requests.

/// The enum in which the requests of one service travel.
pub trait Family {
    /// The enum in which replies and failures travel.
    type WireReply;
}

/// A request of the family `F`.
pub trait Request<F: Family>: Into<F> + Clone + Send + Sync {
    type Reply: Send;

    /// Extracts the reply. The caller handles the family's failures first.
    fn read_reply(reply: F::WireReply) -> Result<Self::Reply, WrongReply>;
}

/// A peer sent a reply of another kind than its request has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the reply does not fit the request")]
pub struct WrongReply;

/// Accepts the reply `T` to one request, and puts it into the enum `W`.
pub struct Responder<T, W>(fn(T) -> W);

impl<T, W> Responder<T, W> {
    /// Only `requests!` calls this.
    #[doc(hidden)]
    pub fn new(variant: fn(T) -> W) -> Self {
        Self(variant)
    }

    pub fn send(&self, reply: T) -> Replied<W> {
        Replied(self.0(reply))
    }
}

/// A reply that fits its request.
#[must_use]
pub struct Replied<W>(W);

impl<W> Replied<W> {
    pub fn into_wire(self) -> W {
        self.0
    }
}

/// Declares a family of requests, each with its reply.
///
/// ```
/// use quorate_protocol::request::{Replied, Request};
/// use serde::{Deserialize, Serialize};
///
/// quorate_protocol::requests! {
///     /// A request to a counter.
///     #[derive(Serialize, Deserialize)]
///     pub enum CounterRequest, typed in to_counter, handled as CounterCall;
///     /// A counter's reply. The variants here are failures, which answer any request.
///     #[derive(Serialize, Deserialize)]
///     pub enum CounterReply { Busy = 1 }
///
///     Read = 10 | Add(amount: u64) = 11 => Value(u64) = 10,
///     Reset { to: u64 } = 12 => Done(()) = 12,
/// }
///
/// fn handle(request: CounterRequest) -> Replied<CounterReply> {
///     match request.into() {
///         CounterCall::Read(reply) => reply.send(7),
///         CounterCall::Add(amount, reply) => reply.send(7 + amount),
///         CounterCall::Reset(_to, reply) => reply.send(()),
///     }
/// }
///
/// # fn main() {
/// let reply = handle(to_counter::Add(1).into()).into_wire();
/// assert_eq!(to_counter::Add::read_reply(reply), Ok(8));
/// # }
/// ```
///
/// - Each variant has a [number](quorate_core::numbered). Never use one again for something else.
/// - If a field's type has the name of a request, write it with its path.
/// - `wrapped in Name { fields } = number;` after the first line adds a variant that has no reply of its own.
/// - A generated test fails if a field lacks a [bound](quorate_core::types::bound).
/// - A service within one cluster has `unbounded within "a home";` after the first line. It has no
///   such test and no numbers: its variants are encoded by position, so add a line at the end.
#[macro_export]
macro_rules! requests {
    (
        $(#[$request_meta:meta])*
        pub enum $family:ident, typed in $module:ident, handled as $call:ident;
        $(unbounded within $cluster:literal;)?
        $(wrapped in $(#[$wrapper_meta:meta])* $wrapper:ident $wrapper_fields:tt = $wrapper_no:literal;)?
        $(#[$reply_meta:meta])*
        pub enum $wire_reply:ident {
            $(
                $(#[$failure_meta:meta])*
                $failure:ident $(($($a:tt)*))? $({$($b:tt)*})? $(= $failure_no:literal)?
            ),* $(,)?
        }
        $(
            $(
                $(#[$meta:meta])*
                $name:ident
                $(($($(#[$item_meta:meta])* $item:ident: $item_type:ty),+ $(,)?))?
                $({$($(#[$field_meta:meta])* $field:ident: $field_type:ty),+ $(,)?})?
                $(= $no:literal)?
            )|+ => $variant:ident($(#[$bound:meta])* $reply:ty) $(= $reply_no:literal)?,
        )+
    ) => {
        $crate::requests! {
            @enum [$($cluster)?]
            $(#[$request_meta])*
            pub enum $family {
                $($(#[$wrapper_meta])* $wrapper $wrapper_fields = $wrapper_no,)?
                $($(
                    $(#[$meta])*
                    $name
                    $(($($(#[$item_meta])* $item_type),+))?
                    $({$($(#[$field_meta])* $field: $field_type),+})?
                    $(= $no)?,
                )+)+
            }
        }

        $crate::requests! {
            @enum [$($cluster)?]
            $(#[$reply_meta])*
            pub enum $wire_reply {
                $($(#[$failure_meta])* $failure $(($($a)*))? $({$($b)*})? $(= $failure_no)?,)*
                $($variant($(#[$bound])* $reply) $(= $reply_no)?,)+
            }
        }

        impl $crate::request::Family for $family {
            type WireReply = $wire_reply;
        }

        #[doc = concat!("One type for each variant of [`", stringify!($family), "`].")]
        pub mod $module {
            use super::*;
            $($($crate::requests! {
                @struct $(#[$meta])* $name $(($($item_type),+))? $({$($field: $field_type),+})?
            })+)+
            $crate::requests! { @test $family $wire_reply $($cluster)? }
        }

        $($(
            impl From<$module::$name> for $family {
                fn from(request: $module::$name) -> Self {
                    let $module::$name $(($($item),+))? $({$($field),+})? = request;
                    Self::$name $(($($item),+))? $({$($field),+})?
                }
            }

            impl $crate::request::Request<$family> for $module::$name {
                type Reply = $reply;

                fn read_reply(
                    reply: $wire_reply,
                ) -> ::std::result::Result<$reply, $crate::request::WrongReply> {
                    match reply {
                        $wire_reply::$variant(reply) => Ok(reply),
                        _ => Err($crate::request::WrongReply),
                    }
                }
            }
        )+)+

        #[doc = concat!("A received [`", stringify!($family), "`]: its fields, then its responder.")]
        pub enum $call {
            $($wrapper,)?
            $($($name(
                $($($item_type,)+)?
                $($($field_type,)+)?
                $crate::request::Responder<$reply, $wire_reply>,
            ),)+)+
        }

        impl From<$family> for $call {
            fn from(request: $family) -> Self {
                match request {
                    $($family::$wrapper { .. } => Self::$wrapper,)?
                    $($($family::$name $(($($item),+))? $({$($field),+})? => Self::$name(
                        $($($item,)+)?
                        $($($field,)+)?
                        $crate::request::Responder::new($wire_reply::$variant),
                    ),)+)+
                }
            }
        }
    };

    (@enum [$cluster:literal] $($declaration:tt)+) => { $($declaration)+ };
    (@enum [] $($declaration:tt)+) => { ::quorate_core::numbered! { $($declaration)+ } };

    (@test $family:ident $wire_reply:ident $cluster:literal) => {};
    (@test $family:ident $wire_reply:ident) => {
        #[test]
        fn each_field_has_a_bound() {
            use ::quorate_core::types::bound::largest_encoding;
            largest_encoding::<$family>().expect("fields of requests lack a bound");
            largest_encoding::<$wire_reply>().expect("fields of replies lack a bound");
        }
    };

    (@struct $(#[$meta:meta])* $name:ident {$($field:ident: $type:ty),+}) => {
        $(#[$meta])*
        #[derive(Clone)]
        pub struct $name { $(pub $field: $type),+ }
    };
    (@struct $(#[$meta:meta])* $name:ident $(($($type:ty),+))?) => {
        $(#[$meta])*
        #[derive(Clone)]
        pub struct $name $(($(pub $type),+))?;
    };
}
