//! Deleting messages, objects and chats.

mod commands;
mod crashes;
mod old_images;
mod pending;
mod timers;
