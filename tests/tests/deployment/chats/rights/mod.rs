//! Who may do what in a chat.

mod attacks;
mod matrix;
pub(crate) mod person;
