//! Deleting messages, objects and chats.

mod commands;
mod crashes;
mod mandates;
mod old_images;
pub(crate) mod pending;
pub(crate) mod timers;
