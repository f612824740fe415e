//! Deleting messages, objects and chats.

pub(crate) mod commands;
mod crashes;
mod mandates;
mod old_images;
pub(crate) mod pending;
mod reports;
pub(crate) mod timers;
