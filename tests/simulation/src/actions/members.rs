//! Changes of a chat's members, and what only its admins may do.

use super::users::inbox::client_of;
use crate::deployment::{CLIENT, DAY_MS, HOUR_MS};
use crate::machine::now_ms;
use crate::model::{ChatNo, Fate, PendingDeletion, UserNo};
use crate::planted;
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::UNANNOUNCED;
use quorate_protocol::api::timers::{RemovedSetting, SetRemovedSetting};

/// Admins can read a removed text for 48 hours. The rest covers wrong clocks.
const ADMIN_LIST_MS: u64 = 51 * HOUR_MS;

pub(super) fn pick_outsider(w: &mut World, chat: ChatNo) -> Option<UserNo> {
    w.pick_user(|m, user| user != m.chats[chat].creator && !m.chats[chat].members.contains(&user))
}

/// Records an attempt to make `user` a member. Only a public chat gives a new member its history.
pub(super) fn record_entry(
    w: &mut World,
    chat: ChatNo,
    user: UserNo,
    began_ms: u64,
    is_done: bool,
) {
    let chat = &mut w.model.chats[chat];
    // A user who may be a member already keeps the earlier start.
    if chat.possible_members.insert(user) && !chat.may_be_public() {
        chat.starts_ms.insert(user, began_ms);
    }
    chat.members.extend(is_done.then_some(user));
}

fn record_exit(w: &mut World, chat: ChatNo, user: UserNo, is_done: bool) {
    let chat = &mut w.model.chats[chat];
    chat.members.remove(&user);
    chat.may_have_lost_mark.insert(user);
    chat.may_have_lost_rights.insert(user);
    chat.admins.remove(&user);
    chat.possible_members.retain(|member| *member != user || !is_done);
}

pub fn add(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let user = pick_outsider(w, chat)?;
    add_to(w, chat, user)?;
    w.read_chat(user, chat);
    Some(())
}

pub fn add_to(w: &mut World, chat: ChatNo, user: UserNo) -> Option<()> {
    let (creator, account) = (w.model.chats[chat].creator, w.model.users[user].account.clone());
    let line = format!("chat add {} {account}{}", w.chat_id(chat), planted::history_option());
    let reply = w.as_user(creator, line);
    record_entry(w, chat, user, reply.began_ms, reply.is_done);
    w.tell_result(format!("{} adds {} to chat {chat}", w.name(creator), w.name(user)), &reply)
}

/// The creator removes a member, who sometimes tries to return with an earlier invite.
pub fn remove(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let user = w.pick_member(chat)?;
    let (creator, account) = (w.model.chats[chat].creator, w.model.users[user].account.clone());
    let has_link = !w.model.chats[chat].may_be_public() && w.chance(0.5);
    let link = has_link.then(|| invite(w, chat)).flatten();
    let reply = w.as_user(creator, format!("chat remove {} {account}", w.chat_id(chat)));
    w.check_removal(&reply, w.chat_id(chat).parse().unwrap(), account.parse().unwrap());
    record_exit(w, chat, user, reply.is_done);
    w.tell_result(
        format!("{} removes {} from chat {chat}", w.name(creator), w.name(user)),
        &reply,
    )?;
    if let Some(link) = link
        && w.as_user(user, format!("chat join {link}")).is_done
    {
        let what = format!("{} returns with an invite from before the removal", w.name(user));
        w.violate(Invariant::Permission, Some(chat), what);
    }
    Some(())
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
    record_entry(w, chat, user, reply.began_ms, reply.is_done);
    w.tell_result(format!("{} joins chat {chat}", w.name(user)), &reply)?;
    w.read_chat(user, chat);
    Some(())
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

/// A member leaves, and then hides all that it has written.
pub fn hide_after_leaving(w: &mut World) -> Option<()> {
    w.act_alone();
    let chat = w.pick_group()?;
    let user = w.pick_user(|model, user| {
        let of_chat = &model.chats[chat];
        of_chat.members.contains(&user) && of_chat.items.iter().any(|item| item.author == user)
    })?;
    leave_as(w, chat, user)?;
    let reply = w.as_user(user, format!("chat hide-own {} --yes", w.chat_id(chat)));
    w.model.chats[chat].delete(user, reply.is_done, |item| item.author == user);
    w.tell_result(format!("{} hides their messages in chat {chat}", w.name(user)), &reply)
}

pub fn change_role(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let user = w.pick_member(chat)?;
    let role = if w.model.chats[chat].admins.remove(&user) { "member" } else { "admin" };
    w.model.chats[chat].may_have_admins = true;
    w.model.chats[chat].may_have_lost_rights.extend((role == "member").then_some(user));
    let (creator, account) = (w.model.chats[chat].creator, w.model.users[user].account.clone());
    let reply = w.as_user(creator, format!("chat role {} {account} {role}", w.chat_id(chat)));
    w.model.chats[chat].admins.extend((reply.is_done && role == "admin").then_some(user));
    w.tell_result(format!("{} gets the role {role} in chat {chat}", w.name(user)), &reply)
}

pub fn set_timer(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let days = w.pick([None, Some(1), Some(7), Some(90), Some(365)])?;
    change_timer(w, chat, days)
}

pub(super) fn change_timer(w: &mut World, chat: ChatNo, days: Option<u64>) -> Option<()> {
    w.act_alone();
    let time = days.map_or("off".into(), |days| format!("{days}d"));
    let reply =
        w.as_user(w.model.chats[chat].creator, format!("chat ttl {} {time}", w.chat_id(chat)));
    let (of_chat, ttl_ms) = (&mut w.model.chats[chat], days.map(|days| days * DAY_MS));
    of_chat.ttl_ms = ttl_ms.filter(|_| reply.is_done);
    of_chat.shortest_ttl_ms = of_chat.shortest_ttl_ms.into_iter().chain(ttl_ms).min();
    w.tell_result(format!("the timer of chat {chat} is set to {time}"), &reply)
}

/// The creator turns a group's admin list on or off.
pub(super) fn keep_removed(w: &mut World, chat: ChatNo, keeps_removed: bool) -> Option<()> {
    let of_chat = &mut w.model.chats[chat];
    of_chat.may_keep_removed |= keeps_removed;
    let (keystore, home) = (w.model.users[of_chat.creator].keystore.clone(), of_chat.home);
    let set = SetRemovedSetting {
        chat: of_chat.id.parse().unwrap(),
        body: RemovedSetting { keeps_removed },
    };
    let done =
        w.run_process(CLIENT, async move { client_of(&keystore, home)?.call(&set).await.ok() });
    let done = done.flatten().map(drop);
    let state = if keeps_removed { "on" } else { "off" };
    let end = if done.is_some() { "" } else { ", which fails" };
    w.tell(format!("the creator turns the admin list of chat {chat} {state}{end}"));
    done
}

/// The creator reads the admin list, and sometimes changes its setting afterwards.
pub fn read_removed(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let reply = w.as_user(w.model.chats[chat].creator, format!("chat removed {}", w.chat_id(chat)));
    let result = w.tell_result(format!("the creator reads the admin list of chat {chat}"), &reply);
    let listed_ms = if w.model.chats[chat].may_keep_removed { ADMIN_LIST_MS } else { 0 };
    w.check_deleted_is_hidden("an admin", &reply.text, now_ms() - listed_ms);
    if let Some(keeps_removed) = w.pick([None, Some(true), Some(false)]).flatten() {
        keep_removed(w, chat, keeps_removed);
    }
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
    w.act_alone();
    let creator = w.model.chats[chat].creator;
    let line = format!("chat {verb} {} --yes", w.chat_id(chat));
    let mut reply = w.as_user(creator, &line);
    if reply.text.contains(UNANNOUNCED) {
        w.with_code(creator, format!("chat announce {}", w.chat_id(chat)));
        reply = w.as_user(creator, &line);
    }
    let of_chat = &mut w.model.chats[chat];
    let (items, is_shared) = (of_chat.items.clone(), !of_chat.members.is_empty());
    of_chat.delete(creator, reply.is_done, |_| true);
    if reply.json()["level"] == "pending" {
        let ends_chat = verb == "delete";
        of_chat.pending = reply.field("id").map(|id| PendingDeletion { id, ends_chat, items });
    } else if reply.is_done && is_shared && !of_chat.is_forfeit && of_chat.incidents.is_empty() {
        w.violate(Invariant::Durability, Some(chat), format!("`chat {verb}` is not pending"));
    }
    w.model.chats[chat].may_be_cleared |= !reply.is_done;
    w.tell_result(format!("{} {verb}s chat {chat}", w.name(creator)), &reply)
}

/// An admin cancels the latest pending deletion of a chat. Often, one begins just before.
pub fn cancel_deletion(w: &mut World) -> Option<()> {
    w.act_alone();
    let candidates = |w: &World| {
        let chats = w.model.chats.iter().enumerate();
        let is_open = |chat: &crate::model::Chat| w.model.users[chat.creator].is_active;
        let found = chats.filter(|(_, c)| c.pending.is_some() && !c.is_forfeit && is_open(c));
        Vec::from_iter(found.map(|(chat, _)| chat))
    };
    if candidates(w).is_empty() {
        let action = if w.chance(0.5) { clear_chat } else { delete_chat };
        action(w)?;
    }
    let chat = w.pick(candidates(w))?;
    let user = w.pick_user(|model, user| {
        let of_chat = &model.chats[chat];
        let is_partner = !of_chat.is_group && of_chat.members.contains(&user);
        user == of_chat.creator || of_chat.admins.contains(&user) || is_partner
    })?;
    let PendingDeletion { id, ends_chat, items } = w.model.chats[chat].pending.take()?;
    let reply = w.as_user(user, format!("deletion cancel {} {id}", w.chat_id(chat)));
    let is_too_late = reply.text.contains("not_pending");
    let of_chat = &mut w.model.chats[chat];
    for (item, mut before) in of_chat.items.iter_mut().zip(items).filter(|_| !is_too_late) {
        if !reply.is_done && before.fate == Fate::Kept {
            (before.id, before.fate) = (None, Fate::Unsure);
        }
        *item = before;
    }
    if ends_chat && !is_too_late {
        (of_chat.is_live, of_chat.deleted_ms) = (reply.is_done, None);
    }
    w.tell_result(format!("{} cancels the deletion in chat {chat}", w.name(user)), &reply)
}
