//! Deleting messages, objects and chats.

mod commands;
mod crashes;
mod old_images;
pub(crate) mod pending;
pub(crate) mod timers;
