//! Changes of a chat's members, and what only its admins may do.

use crate::deployment::{DAY_MS, HOUR_MS};
use crate::machine::now_ms;
use crate::model::{ChatNo, UserNo};
use crate::world::World;

/// Admins can read a removed text for 48 hours. The rest covers wrong clocks.
const ADMIN_LIST_MS: u64 = 51 * HOUR_MS;

fn pick_outsider(w: &mut World, chat: ChatNo) -> Option<UserNo> {
    w.pick_user(|m, user| user != m.chats[chat].creator && !m.chats[chat].members.contains(&user))
}

fn record_entry(w: &mut World, chat: ChatNo, user: UserNo, is_done: bool) {
    let chat = &mut w.model.chats[chat];
    chat.possible_members.insert(user);
    chat.members.extend(is_done.then_some(user));
}

fn record_exit(w: &mut World, chat: ChatNo, user: UserNo, is_done: bool) {
    let chat = &mut w.model.chats[chat];
    chat.members.remove(&user);
    chat.admins.remove(&user);
    chat.possible_members.retain(|member| *member != user || !is_done);
}

pub fn add(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let user = pick_outsider(w, chat)?;
    add_to(w, chat, user)
}

pub fn add_to(w: &mut World, chat: ChatNo, user: UserNo) -> Option<()> {
    let (creator, account) = (w.model.chats[chat].creator, w.model.users[user].account.clone());
    let reply = w.as_user(creator, format!("chat add {} {account}", w.chat_id(chat)));
    record_entry(w, chat, user, reply.is_done);
    w.tell_result(format!("{} adds {} to chat {chat}", w.name(creator), w.name(user)), &reply)
}

pub fn remove(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let user = w.pick_member(chat)?;
    let (creator, account) = (w.model.chats[chat].creator, w.model.users[user].account.clone());
    let reply = w.as_user(creator, format!("chat remove {} {account}", w.chat_id(chat)));
    record_exit(w, chat, user, reply.is_done);
    w.tell_result(format!("{} removes {} from chat {chat}", w.name(creator), w.name(user)), &reply)
}

pub fn join(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let (user, link) = (pick_outsider(w, chat)?, invite(w, chat)?);
    join_with(w, chat, user, &link)
}

/// Returns a new invite's link.
pub fn invite(w: &mut World, chat: ChatNo) -> Option<String> {
    let creator = w.model.chats[chat].creator;
    let reply = w.as_user(creator, format!("chat invite {}", w.chat_id(chat)));
    w.tell_result(format!("{} creates an invite to chat {chat}", w.name(creator)), &reply)?;
    reply.field("link")
}

pub fn join_with(w: &mut World, chat: ChatNo, user: UserNo, link: &str) -> Option<()> {
    let reply = w.as_user(user, format!("chat join {link}"));
    record_entry(w, chat, user, reply.is_done);
    w.tell_result(format!("{} joins chat {chat}", w.name(user)), &reply)
}

pub fn leave(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let user = w.pick_member(chat)?;
    leave_as(w, chat, user)
}

pub fn leave_as(w: &mut World, chat: ChatNo, user: UserNo) -> Option<()> {
    let reply = w.as_user(user, format!("chat leave {}", w.chat_id(chat)));
    record_exit(w, chat, user, reply.is_done);
    w.tell_result(format!("{} leaves chat {chat}", w.name(user)), &reply)
}

pub fn change_role(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let user = w.pick_member(chat)?;
    let role = if w.model.chats[chat].admins.remove(&user) { "member" } else { "admin" };
    let (creator, account) = (w.model.chats[chat].creator, w.model.users[user].account.clone());
    let reply = w.as_user(creator, format!("chat role {} {account} {role}", w.chat_id(chat)));
    w.model.chats[chat].admins.extend((reply.is_done && role == "admin").then_some(user));
    w.tell_result(format!("{} gets the role {role} in chat {chat}", w.name(user)), &reply)
}

pub fn set_timer(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let days = w.pick([None, Some(1), Some(7), Some(90), Some(365)])?;
    let time = days.map_or("off".into(), |days| format!("{days}d"));
    let reply =
        w.as_user(w.model.chats[chat].creator, format!("chat ttl {} {time}", w.chat_id(chat)));
    let (of_chat, ttl_ms) = (&mut w.model.chats[chat], days.map(|days| days * DAY_MS));
    of_chat.ttl_ms = ttl_ms.filter(|_| reply.is_done);
    of_chat.shortest_ttl_ms = of_chat.shortest_ttl_ms.into_iter().chain(ttl_ms).min();
    w.tell_result(format!("the timer of chat {chat} is set to {time}"), &reply)
}

pub fn read_removed(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let reply = w.as_user(w.model.chats[chat].creator, format!("chat removed {}", w.chat_id(chat)));
    let result = w.tell_result(format!("the creator reads the admin list of chat {chat}"), &reply);
    w.check_deleted_is_hidden("an admin", &reply.text, now_ms() - ADMIN_LIST_MS);
    result
}

pub fn clear_chat(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    delete_everything(w, chat, "clear")
}

pub fn delete_chat(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    w.model.chats[chat].is_live = false;
    let result = delete_everything(w, chat, "delete");
    w.model.chats[chat].deleted_ms = result.map(|()| now_ms());
    w.read_chat(w.model.chats[chat].creator, chat);
    result
}

fn delete_everything(w: &mut World, chat: ChatNo, verb: &str) -> Option<()> {
    let creator = w.model.chats[chat].creator;
    let reply = w.as_user(creator, format!("chat {verb} {} --yes", w.chat_id(chat)));
    w.model.chats[chat].delete(creator, reply.is_done, |_| true);
    w.model.chats[chat].may_be_cleared |= !reply.is_done;
    w.tell_result(format!("{} {verb}s chat {chat}", w.name(creator)), &reply)
}
