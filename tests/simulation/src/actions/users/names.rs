//! Naming a chat by its title, and forwarding.

use super::{download_file, file_content, record};
use crate::violation::Invariant;
use crate::world::World;
use quorate_core::types::content::FILES;
use serde_json::json;

/// Sends to a title. Sometimes another user has given that title to a dialogue with the sender.
pub fn send_by_title(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let (user, title) = (w.model.chats[chat].creator, w.model.chats[chat].title.clone());
    if w.chance(0.25)
        && let Some(other) = w.pick_user(|_, other| other != user)
    {
        let line = format!("chat create {title} --with {}", w.model.users[user].account);
        let reply = w.as_user(other, line);
        w.tell_result(format!("{} copies the title of chat {chat}", w.name(other)), &reply);
    }
    let text = w.new_name("text");
    let reply = w.as_user(user, format!("message send {title} {text}"));
    // If another chat got the message, the check of durability misses it in this one.
    record(w, chat, user, text.clone(), reply.field("id"));
    w.tell_result(format!("{} sends {text} to the title of chat {chat}", w.name(user)), &reply)
}

/// Forwards a new message with a file, deletes the original, and downloads the copy.
pub fn forward(w: &mut World) -> Option<()> {
    let from = w.pick_chat()?;
    let user = w.model.chats[from].creator;
    let mut targets = w.live_chats();
    targets.retain(|chat| w.model.chats[*chat].creator == user);
    let (to, name) = (w.pick(targets)?, w.new_name("copied"));
    let (source, target, who) = (w.chat_id(from), w.chat_id(to), w.name(user));
    std::fs::write(&name, file_content(&name)).unwrap();
    // The model knows each text in one place only, so it gets no promise about these two.
    for chat in [from, to] {
        let unused = w.new_name("text");
        record(w, chat, user, unused, None);
    }
    // `message send --file` would derive the upload's key from the file's real path and time,
    // which no seed repeats.
    let reply = w.as_user(user, format!("object put {source} {name} --key {name} --quiet"));
    w.tell_result(format!("{who} uploads {name} to chat {from}"), &reply)?;
    let files = json!({"file": reply.field("id")?});
    let content = json!({"type": "message", "text": name, "file": name, FILES: files});
    let reply = w.as_user(user, format!("message send {source} --content {content}"));
    w.tell_result(format!("{who} sends {name} with a file to chat {from}"), &reply)?;
    let id = reply.field("id")?;
    let reply = w.as_user(user, format!("message forward {source} {id} {target}"));
    w.tell_result(format!("{who} forwards it to chat {to}"), &reply)?;
    let copy = w.as_user(user, format!("message get {target} {}", reply.field("id")?)).json();
    let object = copy["content"][FILES]["file"].as_str()?;

    let reply = w.as_user(user, format!("message delete {source} {id} --now"));
    w.model.chats[from].deleters.insert(user);
    w.tell_result(format!("{who} deletes the original"), &reply);
    let reply = download_file(w, to, &name, object);
    let of_chat = &w.model.chats[to];
    let may_end = of_chat.shortest_ttl_ms.is_some() || of_chat.may_be_cleared || of_chat.is_forfeit;
    if !may_end && reply.last_line().starts_with("not_found") {
        w.violate(Invariant::Durability, Some(to), format!("the forwarded file {name} is gone"));
    }
    w.tell_result(format!("{who} downloads the copy"), &reply)
}
