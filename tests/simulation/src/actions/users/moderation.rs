//! Blocks, bans, takedowns and bots.
//!
//! Bans and takedowns get chats of their own, because the other invariants expect members to read.

use crate::machine::now_ms;
use crate::model::{Restriction, UserNo};
use crate::violation::Invariant;
use crate::world::World;

/// Each inspection tries what the restrictions in force forbid.
const IN_FORCE_MAX: usize = 3;

fn pick_pair(w: &mut World) -> Option<(UserNo, UserNo)> {
    (w.model.restrictions.iter().filter(|r| r.is_in_force).count() < IN_FORCE_MAX).then_some(())?;
    let first = w.pick_user(|_, _| true)?;
    Some((first, w.pick_user(|_, user| user != first)?))
}

fn create_chat(w: &mut World, creator: UserNo, options: &str) -> Option<String> {
    let reply = w.as_user(creator, format!("chat create moderated {options}"));
    w.tell_result(format!("{} creates a chat to moderate", w.name(creator)), &reply)?;
    reply.field("id")
}

/// Runs a command as `by`, or as the home's operator.
fn run_as(w: &mut World, by: Option<UserNo>, line: &str, what: &str) -> Option<()> {
    let reply = match by {
        Some(user) => w.as_user(user, line),
        None => w.quorate(line),
    };
    w.tell_result(what, &reply)
}

fn impose(w: &mut World, line: &str, restriction: Restriction) -> Option<()> {
    let result = run_as(w, restriction.by, line, &format!("{} begins", restriction.name));
    let (is_in_force, since_ms) = (result.is_some(), now_ms());
    w.model.restrictions.push(Restriction { is_in_force, since_ms, ..restriction });
    check(w);
    result
}

pub fn block(w: &mut World) -> Option<()> {
    let (by, target) = pick_pair(w)?;
    let name = format!("the block of {} by {}", w.name(target), w.name(by));
    // A delayed request could lift a second block of the same account.
    w.model.restrictions.iter().all(|r| r.name != name).then_some(())?;
    let [blocker, blocked] = [by, target].map(|user| w.model.users[user].account.clone());
    let dialogue = create_chat(w, by, &format!("--with {blocked}"))?;
    let mut forbidden = vec![format!("message send {dialogue} spam")];
    let create_at = |home| format!("chat create spam --with {blocker} --home {home}");
    forbidden.extend(w.homes().into_iter().map(create_at));
    let (by, lift) = (Some(by), format!("account unblock {blocked}"));
    let restriction = Restriction { name, by, target, forbidden, lift, ..Restriction::default() };
    let restriction = Restriction { homes: w.homes(), is_block: true, ..restriction };
    impose(w, &format!("account block {blocked}"), restriction)
}

pub fn ban(w: &mut World) -> Option<()> {
    let (by, target) = pick_pair(w)?;
    let (chat, banned) = (create_chat(w, by, "--public")?, w.model.users[target].account.clone());
    let mut forbidden = vec![format!("chat join {chat}")];
    if w.chance(0.5) {
        run_as(w, Some(target), &forbidden[0], &format!("{} joins it", w.name(target)))?;
        forbidden = vec![format!("message send {chat} spam")];
    }
    let name = format!("the ban of {}", w.name(target));
    let homes = vec![w.model.users[by].home];
    let (by, lift) = (Some(by), format!("chat unban {chat} {banned}"));
    let restriction =
        Restriction { name, homes, by, target, forbidden, lift, ..Restriction::default() };
    impose(w, &format!("chat ban {chat} {banned}"), restriction)
}

pub fn take_down(w: &mut World) -> Option<()> {
    let (target, _) = pick_pair(w)?;
    let chat = create_chat(w, target, "--public")?;
    let forbidden = vec![format!("message get {chat} 0"), format!("message send {chat} spam")];
    let name = format!("the takedown of a chat of {}", w.name(target));
    let home = w.model.users[target].home;
    let (homes, lift) = (vec![home], format!("--home {home} home takedown lift {chat}"));
    let restriction =
        Restriction { name, homes, target, forbidden, lift, ..Restriction::default() };
    let line = format!("--home {home} home takedown add {chat} --reason simulation");
    impose(w, &line, restriction)?;
    if w.chance(0.5) {
        let line = format!("chat make-private {chat}");
        run_as(w, Some(target), &line, "its creator makes the chat private");
    }
    Some(())
}

pub fn lift(w: &mut World) -> Option<()> {
    let in_force = w.model.restrictions.iter().enumerate().filter(|(_, r)| r.is_in_force);
    let at = w.pick(Vec::from_iter(in_force.map(|(at, _)| at)))?;
    w.model.restrictions[at].is_in_force = false;
    let Restriction { name, by, lift, .. } = w.model.restrictions[at].clone();
    run_as(w, by, &lift, &format!("{name} ends"))
}

/// Checks that each restriction in force still refuses what it forbids.
pub fn check(w: &mut World) {
    for at in 0..w.model.restrictions.len() {
        let restriction = w.model.restrictions[at].clone();
        let mut users = restriction.by.into_iter().chain([restriction.target]);
        // Closing an account drops its blocks and bans.
        if !restriction.is_in_force || users.any(|user| !w.model.users[user].is_active) {
            w.model.restrictions[at].is_in_force = false;
            continue;
        }
        for line in &restriction.forbidden {
            if w.as_user(restriction.target, line).is_done {
                let what = format!("`{line}` works despite {}", restriction.name);
                w.violate(Invariant::Moderation, None, what);
            }
        }
    }
}

/// Adds an outsider to a group as a bot, which tries to read it, and is removed again.
pub fn add_bot(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let bot = w.pick_user(|model, user| !model.chats[chat].possible_members.contains(&user))?;
    let (creator, id) = (Some(w.model.chats[chat].creator), w.chat_id(chat));
    let (name, account) = (w.name(bot), w.model.users[bot].account.clone());
    w.model.chats[chat].possible_members.insert(bot);
    let what = format!("{name} becomes a bot in chat {chat}");
    run_as(w, creator, &format!("bot add {id} {account}"), &what)?;
    let reply = w.read_chat(bot, chat);
    w.check_shows_nothing(&format!("the bot {name}"), chat, &reply.text);
    let what = format!("the bot {name} is removed from chat {chat}");
    run_as(w, creator, &format!("chat remove {id} {account}"), &what)?;
    w.model.chats[chat].possible_members.remove(&bot);
    Some(())
}
