//! Chats, their members and their messages.

mod attachment;
pub(crate) mod bans;
pub(crate) mod bot;
pub(crate) mod chat;
pub(crate) mod contact;
pub(crate) mod deletion;
pub(crate) mod draft;
mod forward;
pub(crate) mod history;
pub(crate) mod inbox;
pub(crate) mod members;
pub(crate) mod message;
pub(crate) mod search;
pub(crate) mod timers;
pub(crate) mod watch;
pub(crate) mod watch_all;
use quorate_client::exit::Failure;
use quorate_protocol::api::{CONTENT_BYTES_MAX, Content, ContentText};
use std::io::Read;

/// Parses content from the command line: JSON itself, `@FILE`, or `-` for standard input.
fn content(given: &str) -> Result<Content, Failure> {
    let mut text = Vec::new();
    let mut read =
        |from: &mut dyn Read| from.take(CONTENT_BYTES_MAX as u64 + 1).read_to_end(&mut text);
    let (name, length) = match given.strip_prefix('@') {
        Some(path) => (path, std::fs::File::open(path).and_then(|mut file| read(&mut file))),
        None if given == "-" => ("standard input", read(&mut std::io::stdin())),
        None => ("the content", read(&mut given.as_bytes())),
    };
    if length.map_err(|e| Failure::file("read", name.as_ref(), &e))? > CONTENT_BYTES_MAX {
        let what = format!("{name} is over the limit of 1 MiB for one message");
        return Err(Failure::usage(what, "split it over several messages"));
    }
    // `ContentText` refuses what a home refuses, such as a repeated key. `Content` would silently keep one value.
    let checked = serde_json::from_slice::<ContentText>(&text).map_err(|e| {
        let next = "give an object such as '{\"text\": \"hello\"}', @FILE, or - for standard input";
        Failure::usage(format!("the content is not valid: {e}"), next)
    })?;
    Ok(checked.to_content())
}
