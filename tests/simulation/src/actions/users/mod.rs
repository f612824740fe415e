//! What users do with messages, files, devices and accounts.

pub mod annotations;
pub mod inbox;
pub mod large_chats;
pub mod moderation;
pub mod names;
pub mod recovery_code;
pub mod search;
pub mod settings;

use crate::deployment::{ALL_DATES, DAY_MS, DIR, files_in};
use crate::machine::now_ms;
use crate::model::{Chat, ChatNo, Fate, Item, LostDevice, User, UserNo};
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::UNANNOUNCED;
use quorate_client::Keystore;
use std::fs;
use std::path::Path;

const USERS_MAX: usize = 6;
const LIVE_CHATS_MAX: usize = 4;
const RECOVERY_WAIT_MS: u64 = 8 * DAY_MS;

pub fn sign_up(w: &mut World) -> Option<()> {
    let name = w.new_name("user");
    let home = w.pick_any_home();
    (w.model.users.len() < USERS_MAX).then(|| sign_up_as(w, &name, home))?
}

pub fn sign_up_as(w: &mut World, name: &str, home: &'static str) -> Option<()> {
    let reply = w.at_home(home, format!("login --name {name}"));
    w.tell_result(format!("{name} signs up at {home}"), &reply)?;
    let (account, keystore) = (reply.field("account")?, format!("{DIR}/keystores/{name}"));
    let code_file = format!("{name}.code");
    fs::write(&code_file, reply.field("recovery_code")?).unwrap();
    w.model.users.push(User {
        name: name.into(),
        account,
        home,
        keystore,
        code_file,
        is_active: true,
        recovery: None,
    });
    Some(())
}

pub fn create_chat(w: &mut World) -> Option<()> {
    (w.live_chats().len() < LIVE_CHATS_MAX).then_some(())?;
    let creator = w.pick_user(|_, _| true)?;
    let partner = if w.chance(0.25) { w.pick_user(|_, user| user != creator) } else { None };
    let home = pick_home_for(w, creator);
    create_with(w, home, creator, partner, false)?;
    if partner.is_none()
        && let Some(member) = w.pick_user(|_, user| user != creator)
    {
        super::members::add_to(w, w.model.chats.len() - 1, member);
    }
    Some(())
}

/// Checks that a home can still split a new key.
pub fn check_takes_chat(w: &mut World, home: &str) {
    if !w.model.homes[home].has_lost_move {
        let reply = w.insist(|w| w.as_user(0, format!("chat create empty --home {home}")));
        w.require_done(format!("{home} takes no new chat"), &reply);
    }
}

/// Picks the home of a new chat, which is usually that of its creator's region.
pub(super) fn pick_home_for(w: &mut World, creator: UserNo) -> &'static str {
    let own = w.model.users[creator].home;
    w.other_home(own).filter(|_| w.chance(0.3)).unwrap_or(own)
}

/// Creates a dialogue with `partner`, or else a group.
pub(super) fn create_with(
    w: &mut World,
    home: &'static str,
    creator: UserNo,
    partner: Option<UserNo>,
    is_public: bool,
) -> Option<()> {
    let with = partner.map(|user| format!("--with {}", w.model.users[user].account));
    let with = with.or(is_public.then(|| "--public".into()));
    // A command that fails may still create its chat, so no title is used twice.
    let title = format!("title-{}", now_ms());
    let mut line = format!("chat create {title} {}", with.unwrap_or_default());
    if home != w.model.users[creator].home {
        line += &format!(" --home {home}");
    }
    let reply = w.as_user(creator, line);
    let kind = partner.map_or("a group".into(), |user| format!("a dialogue with {}", w.name(user)));
    w.tell_result(
        format!("{} creates chat {} at {home}, {kind}", w.name(creator), w.model.chats.len()),
        &reply,
    )?;
    let id = reply.field("id").filter(|id| w.model.chats.iter().all(|chat| chat.id != *id))?;
    w.model.chats.push(Chat {
        id,
        title,
        home,
        creator,
        is_group: partner.is_none(),
        is_public,
        created_ms: now_ms(),
        is_live: true,
        members: partner.into_iter().collect(),
        possible_members: partner.into_iter().chain([creator]).collect(),
        ..Chat::default()
    });
    Some(())
}

/// Records an attempt to write `text`. `id` is what the home answered.
pub(super) fn record(
    w: &mut World,
    chat: ChatNo,
    author: UserNo,
    text: String,
    id: Option<String>,
) {
    let chat = &mut w.model.chats[chat];
    let is_promised = id.is_some() && !chat.may_be_cleared && !chat.is_forfeit;
    let ttls_ms = [chat.shortest_ttl_ms, chat.ttl_ms.filter(|_| id.is_some())];
    chat.items.push(Item {
        is_file: text.starts_with("file"),
        text,
        stored_ms: id.is_some().then(now_ms),
        id,
        author,
        written_ms: now_ms(),
        fate: if is_promised { Fate::Kept } else { Fate::Unsure },
        expires_ms: ttls_ms.map(|ttl_ms| Some(now_ms() + ttl_ms?)),
    });
}

pub fn send(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let user = w.pick_member_or_creator(chat)?;
    send_as(w, chat, user)
}

pub(super) fn send_as(w: &mut World, chat: ChatNo, user: UserNo) -> Option<()> {
    let text = w.new_name("text");
    let reply = w.as_user(user, format!("message send {} {text}", w.chat_id(chat)));
    record(w, chat, user, text.clone(), reply.field("id"));
    w.tell_result(format!("{} sends {text} to chat {chat}", w.name(user)), &reply)
}

pub(super) fn file_content(name: &str) -> String {
    name.repeat(5_000)
}

pub fn upload(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let (user, name) = (w.pick_member_or_creator(chat)?, w.new_name("file"));
    fs::write(&name, file_content(&name)).unwrap();
    let reply =
        w.as_user(user, format!("object put {} {name} --key {name} --quiet", w.chat_id(chat)));
    record(w, chat, user, name.clone(), reply.field("id"));
    w.tell_result(format!("{} uploads {name} to chat {chat}", w.name(user)), &reply)
}

/// Picks an item whose id is known and for which `fits` holds. Newer ones are more likely.
pub fn pick_item(
    w: &mut World,
    chat: ChatNo,
    fits: impl Fn(&Item) -> bool,
) -> Option<(Item, String)> {
    let among = if w.chance(0.5) { 2 } else { usize::MAX };
    let items = w.model.chats[chat].items.iter().rev().filter(|item| fits(item));
    let items = items.filter_map(|item| Some((item.clone(), item.id.clone()?)));
    let items = items.filter(|(_, id)| !w.picked_items.contains(id));
    let (item, id) = w.pick(Vec::from_iter(items.take(among)))?;
    w.picked_items.push(id.clone());
    Some((item, id))
}

pub fn download(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let (item, id) = pick_item(w, chat, |item| item.is_file)?;
    let reply = download_file(w, chat, &item.text, &id);
    w.tell_result(format!("the creator of chat {chat} downloads {}", item.text), &reply)
}

pub fn download_file(
    w: &mut World,
    chat: ChatNo,
    name: &str,
    id: &str,
) -> crate::world::commands::Reply {
    let (out, creator) = (w.new_name("download"), w.model.chats[chat].creator);
    let reply = w.as_user(
        creator,
        format!("object get {} {id} --out {out} --quiet {ALL_DATES}", w.chat_id(chat)),
    );
    if reply.is_done && fs::read_to_string(out).ok() != Some(file_content(name)) {
        w.violate(Invariant::Durability, Some(chat), format!("{name} has another content"));
    }
    reply
}

pub fn read(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let user = w.pick_member_or_creator(chat)?;
    let reply = w.read_chat(user, chat);
    w.tell_result(format!("{} reads chat {chat}", w.name(user)), &reply)
}

pub fn edit(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let (old, id) = pick_item(w, chat, |item| !item.is_file)?;
    let user = w.pick_user(|_, user| user == old.author)?;
    let text = w.new_name("text");
    let reply =
        w.as_user(user, format!("message edit {} {id} {text} {}", w.chat_id(chat), old.dates()));
    let of_chat = &mut w.model.chats[chat];
    of_chat.delete(user, reply.is_done, |item| item.id == old.id);
    let fate = if reply.is_done { old.fate } else { Fate::Unsure };
    of_chat.items.push(Item { text: text.clone(), written_ms: now_ms(), fate, ..old.clone() });
    w.tell_result(
        format!("{} replaces {} with {text} in chat {chat}", w.name(user), old.text),
        &reply,
    )
}

pub fn delete(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let (item, id) = pick_item(w, chat, |_| true)?;
    let is_by_author = w.model.chats[chat].members.contains(&item.author) && w.chance(0.75);
    let user = w.pick_user(|model, user| match is_by_author {
        true => user == item.author,
        false => user == model.chats[chat].creator || model.chats[chat].admins.contains(&user),
    })?;
    let (noun, now) = (item.noun(), if w.chance(0.25) { " --now" } else { "" });
    let reply =
        w.as_user(user, format!("{noun} delete {} {id}{now} {}", w.chat_id(chat), item.dates()));
    w.model.chats[chat].delete(user, reply.is_done, |other| other.id == item.id);
    w.tell_result(format!("{} deletes {} in chat {chat}{now}", w.name(user), item.text), &reply)
}

/// Only the user's own view changes, so the creator must still see the message.
pub fn delete_for_me(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let user = w.pick_member(chat)?;
    let (item, id) = pick_item(w, chat, |item| !item.is_file)?;
    let reply = w.as_user(user, format!("message delete {} {id} --for-me", w.chat_id(chat)));
    // In a dialogue, the command then has the epoch's key replaced.
    let of_chat = &mut w.model.chats[chat];
    of_chat.deleters.extend((!of_chat.is_group).then_some(user));
    w.tell_result(
        format!("{} hides {} in chat {chat} from their own view", w.name(user), item.text),
        &reply,
    )
}

pub fn export(w: &mut World) -> Option<()> {
    let user = w.pick_user(|_, _| true)?;
    export_of(w, user)
}

pub(super) fn export_of(w: &mut World, user: UserNo) -> Option<()> {
    let dir = w.new_name("export");
    let reply = w.as_user(user, format!("account export {dir}"));
    let result = w.tell_result(format!("{} exports the account", w.name(user)), &reply);
    let exported = String::from_utf8_lossy(&read_all_files(Path::new(&dir))).into_owned();
    w.check_deleted_is_hidden("an export", &exported, reply.began_ms);
    w.check_shows_nothing_earlier("an export", user, &exported);
    if reply.is_whole {
        w.check_has_messages("an export", user, &exported, reply.began_ms);
    }
    for chat in 0..w.model.chats.len() {
        if !w.model.chats[chat].may_be_read_by(user) {
            w.check_shows_nothing(&format!("the export of {}", w.name(user)), chat, &exported);
        }
    }
    result
}

/// Joins the contents of all files below a directory.
pub fn read_all_files(dir: &Path) -> Vec<u8> {
    Vec::from_iter(files_in(dir).iter().map(|path| fs::read(path).unwrap_or_default())).concat()
}

pub fn lose_device(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    lose_device_to(w, chat, &mut |_, _| {})
}

/// A thief with a phone and its login tries all that cannot be undone, also after announcing it.
///
/// It takes effect only if the missing wait is what stops the thief.
pub fn steal_phone(w: &mut World) -> Option<()> {
    let chat = w.pick_group()?;
    let (of_chat, id) = (&w.model.chats[chat], w.chat_id(chat));
    // A chat is guarded from its second day on, and a clock may be a day behind.
    (of_chat.created_ms + 3 * DAY_MS < now_ms() && !of_chat.is_forfeit).then_some(())?;
    let mut forbidden = vec![format!("chat leave {id}")];
    if !of_chat.may_have_admins {
        forbidden.extend(["clear", "delete"].map(|verb| format!("chat {verb} {id} --yes")));
    }
    w.turn_hostile("a user")?;
    let mut had_to_wait = false;
    lose_device_to(w, chat, &mut |w, phone| {
        w.tell(format!("the thief of {phone} tries to destroy chat {chat} and the account"));
        let run = |w: &mut World, line: &str| w.quorate(format!("--keystore {phone} {line}"));
        run(w, &format!("chat announce {id} --without-code"));
        for line in &forbidden {
            let reply = run(w, line);
            had_to_wait |= reply.text.contains(UNANNOUNCED);
            if reply.is_done {
                w.violate(Invariant::Permission, Some(chat), format!("a thief runs `{line}`"));
            }
        }
        // The first attempt announces it.
        if (0..2).any(|_| run(w, "account close --yes --without-code").json()["done"] == true) {
            w.violate(Invariant::Permission, None, "a thief closes an account");
        }
    })?;
    had_to_wait.then_some(())
}

/// Adds a device of a chat's creator. `thief` uses it, and its owner or an authority revokes it.
fn lose_device_to(
    w: &mut World,
    chat: ChatNo,
    thief: &mut dyn FnMut(&mut World, &str),
) -> Option<()> {
    let (owner, keystore) = (w.model.chats[chat].creator, w.new_name("phone"));
    let reply = w.as_user(owner, format!("device add --to {keystore}"));
    w.tell_result(format!("{} adds {keystore}", w.name(owner)), &reply)?;
    let added_ms = now_ms();
    w.run_for(2_000);
    thief(w, &keystore);
    let stolen = Keystore::load(Path::new(&keystore)).unwrap();
    let device = stolen.device().unwrap();
    let by_owner = w.chance(0.7);
    let (revoker, reply) = if by_owner {
        (w.name(owner), w.as_user(owner, format!("device revoke {device}")))
    } else {
        let who = format!("--account {} --device {device}", w.model.users[owner].account);
        ("an authority".into(), w.quorate(format!("identity revoke --authority {DIR}/id-ee {who}")))
    };
    w.tell_result(format!("{revoker} revokes {keystore}"), &reply)?;
    w.check_confirmed(&reply, &|kv| {
        let state = quorate_custody::account(kv, &stolen.account).unwrap();
        state.is_some_and(|state| state.revoked.contains_key(&device))
    });
    if !by_owner {
        w.check_revoked_by(&device, "id-ee");
    }
    w.model.lost_devices.push(LostDevice { owner, keystore, added_ms, revoked_ms: now_ms() });
    Some(())
}

/// Begins a recovery, or finishes one whose waiting period is over.
pub fn recover_account(w: &mut World) -> Option<()> {
    let Some(user) = w.pick_user(|model, user| model.users[user].recovery.is_some()) else {
        let (user, name) = (w.pick_user(|_, _| true)?, w.new_name("recovered"));
        let reply = w.quorate(format!(
            "recover begin --name {name} --account {}",
            w.model.users[user].account
        ));
        w.model.users[user].recovery = Some((format!("{DIR}/keystores/{name}"), now_ms()));
        w.tell_result(format!("{} begins to recover the account", w.name(user)), &reply);
        return None;
    };
    let is_due = |(_, began_ms): &mut (_, u64)| *began_ms + RECOVERY_WAIT_MS < now_ms();
    let (keystore, _) = w.model.users[user].recovery.take_if(is_due)?;
    // After an unknown outcome, the model would not know which device works.
    super::waiting::end_incidents(w);
    let finish = |w: &mut World| w.quorate(format!("--keystore {keystore} recover finish"));
    let reply = w.outlast_faults(finish, |reply| reply.is_done);
    w.tell_result(format!("{} finishes the recovery", w.name(user)), &reply)?;
    w.model.users[user].keystore = keystore;
    w.model.chats.iter_mut().for_each(|chat| _ = chat.may_have_lost_rights.insert(user));
    Some(())
}

/// Messages of the account in the chats of others must stay. Its private chats end at every home.
pub fn close_account(w: &mut World) -> Option<()> {
    let (user, first_private) = (w.pick_user(|_, user| user > 1)?, w.model.chats.len());
    for home in w.homes() {
        if !w.model.is_rolled_back(home) {
            create_with(w, home, user, None, false);
        }
    }
    let reply = w.with_code(user, "account close --yes");
    give_up_account(w, user);
    let deleted_ms = reply.is_done.then(now_ms);
    w.model.chats[first_private..].iter_mut().for_each(|chat| chat.deleted_ms = deleted_ms);
    w.tell_result(format!("{} closes the account", w.name(user)), &reply)
}

/// The only member of a new group leaves it, which must destroy its keys.
pub fn leave_last(w: &mut World) -> Option<()> {
    w.act_alone();
    let (user, chat) = (w.pick_user(|_, _| true)?, w.model.chats.len());
    let home = Some(w.model.users[user].home).filter(|home| !w.model.is_rolled_back(home))?;
    create_with(w, home, user, None, false)?;
    w.model.chats[chat].is_live = false;
    let reply = w.as_user(user, format!("chat leave {}", w.chat_id(chat)));
    w.model.chats[chat].deleted_ms = reply.is_done.then(now_ms);
    w.tell_result(format!("{} leaves chat {chat} as its last member", w.name(user)), &reply)
}

pub fn give_up_account(w: &mut World, user: UserNo) {
    w.model.users[user].is_active = false;
    w.model.chats.iter_mut().for_each(|chat| chat.is_live &= chat.creator != user);
}
