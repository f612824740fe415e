//! Drafts and contacts, and the check that exactly the saved ones are listed.

use crate::machine::now_ms;
use crate::model::{Fate, Setting, UserNo};
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;

const KINDS: [&str; 2] = ["contact", "draft"];

/// Runs a command that ends the former values for `key`, and may save a new `value`.
fn change(w: &mut World, user: UserNo, key: &str, line: &str, value: Option<String>) -> Option<()> {
    let reply = w.as_user(user, line);
    let is_former = |s: &&mut Setting| s.user == user && s.key == key && s.fate == Fate::Kept;
    for former in w.model.settings.iter_mut().filter(is_former) {
        former.fate = if reply.is_done { Fate::Deleted { at_ms: now_ms() } } else { Fate::Unsure };
    }
    let fate = if reply.is_done { Fate::Kept } else { Fate::Unsure };
    let new = |value| Setting { user, key: key.into(), value, written_ms: now_ms(), fate };
    w.model.settings.extend(value.map(new));
    w.tell_result(format!("{} runs `{line}`", w.name(user)), &reply)
}

pub fn save_contact(w: &mut World) -> Option<()> {
    let user = w.pick_user(|_, _| true)?;
    let other = w.pick_user(|_, other| other != user)?;
    let (account, name) = (w.model.users[other].account.clone(), w.new_name("contact"));
    change(w, user, &account, &format!("contact add {account} {name}"), Some(name))
}

pub fn save_draft(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let (user, id, text) = (w.pick_member_or_creator(chat)?, w.chat_id(chat), w.new_name("draft"));
    change(w, user, &id, &format!("draft save {id} {text}"), Some(text))
}

/// Deletes a contact, or sends or deletes a draft.
pub fn end_setting(w: &mut World) -> Option<()> {
    let is_kept = |s: &&Setting| s.fate == Fate::Kept && w.model.users[s.user].is_active;
    let kept = Vec::from_iter(w.model.settings.iter().filter(is_kept).cloned());
    let Setting { user, key, value, .. } = w.pick(kept)?;
    // Sending would make a subscriber a member.
    let is_member = w.model.chats.iter().any(|chat| {
        chat.id == key && chat.is_live && (chat.creator == user || chat.members.contains(&user))
    });
    let command = match value.starts_with("contact") {
        true => "contact delete",
        false if is_member && w.chance(0.7) => "draft send",
        false => "draft delete",
    };
    change(w, user, &key, &format!("{command} {key}"), None)
}

/// Checks that each user has all saved drafts and contacts, and no deleted one.
pub fn check_settings(w: &mut World) {
    for user in 0..w.model.users.len() {
        let own = Vec::from_iter(w.model.settings.iter().filter(|s| s.user == user).cloned());
        let of_user = &w.model.users[user];
        let is_promised = of_user.is_active && !w.model.is_rolled_back(of_user.home);
        for kind in KINDS.into_iter().filter(|_| is_promised) {
            let own = Vec::from_iter(own.iter().filter(|s| s.value.starts_with(kind)));
            if own.is_empty() {
                continue;
            }
            let list = |w: &mut World| w.as_user(user, format!("{kind} list"));
            let has_kept = own.iter().any(|s| s.fate == Fate::Kept);
            let reply = if has_kept { w.insist(list) } else { list(w) };
            if let Some(what) = own.iter().find_map(|setting| fault_of(setting, &own, &reply)) {
                w.model.settings.retain(|s| s.user != user);
                w.violate(Invariant::Sync, None, format!("for {}, {what}", w.name(user)));
            }
        }
    }
}

fn fault_of(setting: &Setting, all: &[&Setting], listed: &Reply) -> Option<String> {
    let is_listed = |setting: &Setting| listed.text.contains(&setting.value);
    // A request that failed may have arrived after a later one.
    let is_replaced =
        all.iter().any(|s| s.key == setting.key && s.fate == Fate::Unsure && is_listed(s));
    match setting.fate {
        Fate::Kept if !is_listed(setting) && !is_replaced => {
            Some(format!("{} is missing: {:.200}", setting.value, listed.last_line()))
        }
        Fate::Deleted { .. } if is_listed(setting) => {
            Some(format!("{} is listed, but was deleted", setting.value))
        }
        _ => None,
    }
}
