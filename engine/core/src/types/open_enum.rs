//! Enums that travel as text, and that a later version may extend.

/// The text of a variant that this version does not name.
///
/// Only parsing makes one, so it never has the text of a named variant, and `==` is reliable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OtherText(String);

impl OtherText {
    /// Only `open_enum!` calls this.
    #[doc(hidden)]
    pub fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Declares an enum that is displayed and serialised as text.
///
/// Any other text parses as the variant `Other`, and is written back unchanged. The enum cannot be
/// compared with a string, so a value needs a variant before any code can depend on it.
///
/// A last line `Name(Inner) after "prefix"` nests another such enum behind a prefix.
#[macro_export]
macro_rules! open_enum {
    (
        $(#[$meta:meta])*
        pub enum $name:ident { $($(#[$about:meta])* $variant:ident = $text:literal,)+ }
        $($(#[$nested_about:meta])* $nested:ident($inner:ty) after $prefix:literal)?
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($(#[$about])* $variant,)+
            $($(#[$nested_about])* $nested($inner),)?
            /// A value on which no code here depends, for example one of a later version.
            Other($crate::types::open_enum::OtherText),
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                $(if let Some(rest) = text.strip_prefix($prefix) {
                    return Self::$nested(rest.into());
                })?
                match text {
                    $($text => Self::$variant,)+
                    _ => Self::Other($crate::types::open_enum::OtherText::new(text)),
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match self {
                    $(Self::$variant => f.pad($text),)+
                    $(Self::$nested(inner) => f.pad(&format!("{}{inner}", $prefix)),)?
                    Self::Other(text) => f.pad(text.as_str()),
                }
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text: String = $crate::types::bound::FreeText::deserialize(from)?;
                Ok(text.as_str().into())
            }
        }
    };
}
