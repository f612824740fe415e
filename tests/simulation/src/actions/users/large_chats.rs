//! Subscribers of public groups, and members that are added in bulk.

use super::{create_with, pick_home_for, pick_item, send_as};
use crate::actions::hostile::intrude;
use crate::actions::members::{pick_outsider, record_entry};
use crate::machine::now_ms;
use crate::model::{ChatNo, UserNo};
use crate::violation::Invariant;
use crate::world::World;

/// Picks a live chat that is certainly public.
fn pick_public(w: &World) -> Option<ChatNo> {
    w.live_chats().into_iter().find(|chat| w.model.chats[*chat].is_public)
}

fn pick_stranger(w: &mut World, chat: ChatNo) -> Option<UserNo> {
    w.pick_user(|model, user| !model.chats[chat].possible_members.contains(&user))
}

/// Allows subscribers in the public group. Without one, it first creates one with a message.
pub fn allow_subscribers(w: &mut World) -> Option<()> {
    if pick_public(w).is_none() {
        let creator = w.pick_user(|_, _| true)?;
        let home = pick_home_for(w, creator);
        create_with(w, home, creator, None, true)?;
        send_as(w, w.model.chats.len() - 1, creator);
    }
    let chat = pick_public(w)?;
    let creator = w.model.chats[chat].creator;
    let reply = w.as_user(creator, format!("chat allow-subscribers {}", w.chat_id(chat)));
    let of_chat = &mut w.model.chats[chat];
    of_chat.may_have_subscribers = true;
    of_chat.has_subscribers |= reply.is_done;
    w.tell_result(format!("{} allows subscribers in chat {chat}", w.name(creator)), &reply)
}

/// Picks a chat that may have subscribers, or makes one.
fn pick_subscribed(w: &mut World) -> Option<ChatNo> {
    if pick_public(w).is_none_or(|chat| !w.model.chats[chat].may_have_subscribers) {
        allow_subscribers(w)?;
    }
    pick_public(w)
}

/// A user who is no member reads the chat, and fails to delete in it.
pub fn subscribe(w: &mut World) -> Option<()> {
    let chat = pick_subscribed(w)?;
    let (user, id) = (pick_stranger(w, chat)?, w.chat_id(chat));
    w.as_user(user, format!("chat subscribe {id}"));
    let reply = w.read_chat(user, chat);
    if let Some((item, number)) = pick_item(w, chat, |_| true)
        && w.as_user(user, format!("{} delete {id} {number} {}", item.noun(), item.dates())).is_done
        && !w.model.chats[chat].is_forfeit
    {
        w.violate(Invariant::Permission, Some(chat), "a subscriber deletes");
    }
    w.tell_result(format!("{} reads chat {chat} as a subscriber", w.name(user)), &reply)
}

/// A subscriber sends a message, for which the SDK joins the group.
pub fn subscriber_sends(w: &mut World) -> Option<()> {
    let chat = pick_subscribed(w)?;
    let user = pick_stranger(w, chat)?;
    let (began_ms, sent) = (now_ms(), send_as(w, chat, user));
    record_entry(w, chat, user, began_ms, sent.is_some());
    sent
}

/// Makes the public group private. A former subscriber then tries to go on reading.
pub fn make_private(w: &mut World) -> Option<()> {
    let chat = pick_subscribed(w)?;
    let creator = w.model.chats[chat].creator;
    let reply = w.as_user(creator, format!("chat make-private {}", w.chat_id(chat)));
    let of_chat = &mut w.model.chats[chat];
    of_chat.has_subscribers = false;
    of_chat.may_have_subscribers &= !reply.is_done;
    // After an unknown outcome, the next public group is a new one.
    of_chat.is_public = false;
    w.tell_result(format!("{} makes chat {chat} private", w.name(creator)), &reply)?;
    if !w.model.chats[chat].is_forfeit
        && let Some(user) = pick_stranger(w, chat)
        && w.turn_hostile("a user").is_some()
    {
        intrude(w, &w.name(user), &w.model.users[user].keystore.clone(), chat);
    }
    Some(())
}

/// Adds up to two users with one statement, which also names the creator.
pub fn add_many(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let users = [pick_outsider(w, chat)?, pick_outsider(w, chat)?];
    let (creator, file) = (w.model.chats[chat].creator, w.new_name("accounts"));
    let lines = users.iter().chain([&creator]).map(|user| w.model.users[*user].account.as_str());
    std::fs::write(&file, Vec::from_iter(lines).join("\n")).unwrap();
    let reply = w.as_user(creator, format!("chat add-many {} {file}", w.chat_id(chat)));
    // The command leaves out the accounts that have blocked the creator.
    let blockers = reply.json()["blockers"].to_string();
    for user in users {
        if !blockers.contains(&w.model.users[user].account) {
            record_entry(w, chat, user, reply.began_ms, reply.is_done);
        }
    }
    let names = users.map(|user| w.name(user)).join(" and ");
    w.tell_result(format!("{} adds {names} to chat {chat}", w.name(creator)), &reply)
}
