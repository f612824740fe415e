//! Inboxes, read marks and views, and the comparison of a device's rows with a new client's.

use crate::deployment::{CLIENT, DIR};
use crate::model::UserNo;
use crate::violation::Invariant;
use crate::world::World;
use quorate_client::api::sync::InboxRow;
use quorate_client::api::{Content, NewMessage};
use quorate_client::{
    ChatKind, Client, Deployment, Inbox, InboxStream, Keystore, NewChat, idempotency_key,
};
use quorate_core::types::ChatId;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

/// Longer than the pause between two events of a chat.
const QUIET: Duration = Duration::from_secs(1);
/// Longer than a client needs to notice that its node is silent, and to reach another one.
const DELIVERY_MAX: Duration = Duration::from_secs(90);

pub fn client_of(keystore: &str, home: &str) -> Option<Client> {
    let deployment = Deployment::find(Some(Path::new(DIR))).unwrap().at(home).unwrap();
    let signer = deployment.signer(&Keystore::load(Path::new(keystore)).unwrap()).ok()?;
    deployment.client(Some(signer)).ok()
}

/// A device of a user catches up from the rows that it has kept, and the user looks at the inbox.
pub fn open_inbox(w: &mut World) -> Option<()> {
    let user = w.pick_user(|_, _| true)?;
    let mut is_synced = true;
    for home in w.homes() {
        let inbox = sync_device(w, user, home);
        is_synced &= inbox.is_some();
        note_finisher(w, user, home, inbox.as_ref());
    }
    let reply = w.as_user(user, "inbox --limit 1000");
    w.tell_result(format!("{} opens the inbox", w.name(user)), &reply)?;
    w.check_has_chats("inbox", user, &reply);
    w.check_shows_nothing_earlier("the inbox", user, &reply.text);
    is_synced.then_some(())
}

/// Records the chats in which `quorate inbox` may finish a deletion. Without rows, any may have one.
fn note_finisher(w: &mut World, user: UserNo, home: &'static str, inbox: Option<&Inbox>) {
    for chat in w.model.chats_of(home).filter(|chat| chat.possible_members.contains(&user)) {
        let id: ChatId = chat.id.parse().unwrap();
        if inbox.is_none_or(|inbox| inbox.row(&id).is_some_and(|row| row.unfinished_deletion)) {
            chat.deleters.insert(user);
        }
    }
}

/// A member marks some message as read, which may be before the present mark.
pub fn mark_read(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let (user, id) = (w.pick_member_or_creator(chat)?, w.chat_id(chat));
    let row = sync_device(w, user, w.home_of(chat))?.row(&id.parse().unwrap())?.clone();
    let until = w.pick([0, row.last / 2, row.last])?;
    let reply = w.as_user(user, format!("inbox read {id} --until {until}"));
    let what = format!("{} marks chat {chat} as read up to message {until}", w.name(user));
    w.tell_result(what, &reply)?;
    let mark = sync_device(w, user, w.home_of(chat))?.row(&row.chat)?.mark;
    if mark < Some(until) {
        let what = format!("the inbox of {} lacks an acknowledged mark", w.name(user));
        w.violate(Invariant::Sync, Some(chat), what);
    }
    Some(())
}

/// Checks the inbox of each user who has opened it.
pub fn check_inboxes(w: &mut World) {
    for (user, home) in Vec::from_iter(w.model.inboxes.keys().copied()) {
        if w.model.users[user].is_active {
            sync_device(w, user, home);
        }
    }
}

/// Brings a user's kept rows of one home up to date, and compares them with the former and with new ones.
///
/// Returns `None` if that failed, or if the home has had old disks.
fn sync_device(w: &mut World, user: UserNo, home: &'static str) -> Option<Inbox> {
    (!w.model.is_rolled_back(home)).then_some(())?;
    let former = w.model.inboxes.get(&(user, home)).cloned().unwrap_or_default();
    let (keystore, kept) = (w.model.users[user].keystore.clone(), former.clone());
    let (before, kept, after) = w.run_process(CLIENT, async move {
        let client = client_of(&keystore, home)?;
        let (before, mut stream) = (client.inbox().await.ok()?, client.sync(kept));
        stream.until_synced().await.ok()?;
        Some((before, stream.inbox().clone(), client.inbox().await.ok()?))
    })??;
    // A timer or a late request may change the rows meanwhile.
    if before == after && kept != after {
        let what = format!("a device of {} keeps other rows than a new client gets", w.name(user));
        w.violate(Invariant::Sync, None, what);
    }
    for chat in w.live_chats_at(home) {
        let of_chat = &mut w.model.chats[chat];
        let id: ChatId = of_chat.id.parse().unwrap();
        let is_member = of_chat.creator == user || of_chat.members.contains(&user);
        let has_stayed = is_member && !of_chat.may_have_lost_mark.remove(&user);
        let (Some(old), Some(new)) = (former.row(&id), kept.row(&id)) else { continue };
        let is_comparable = former.restored_ms() == kept.restored_ms() && !of_chat.is_forfeit;
        let has_gone_back = has_stayed && new.mark < old.mark || written(new) < written(old);
        if is_comparable && has_gone_back {
            let what = format!("{} sees chat {chat} go back without a restore", w.name(user));
            w.violate(Invariant::Sync, Some(chat), what);
        }
    }
    w.model.inboxes.insert((user, home), kept.clone());
    Some(kept)
}

/// Returns how many messages were ever written to a chat.
fn written(row: &InboxRow) -> u64 {
    row.position.split('.').next().unwrap().parse().unwrap()
}

/// A user follows all chats, is added to a new channel, and reads its two messages in turn.
pub fn follow_channel(w: &mut World) -> Option<()> {
    let home = w.pick_home(|home| home.rolled_back_ms.is_none())?;
    let admin = w.pick_user(|_, _| true)?;
    let reader = w.pick_user(|_, user| user != admin)?;
    let [of_admin, of_reader] = [admin, reader].map(|user| w.model.users[user].keystore.clone());
    let found = w.run_process(CLIENT, async move {
        follow(&client_of(&of_admin, home)?, &client_of(&of_reader, home)?).await
    });
    let (found, name) = (found.flatten(), w.name(reader));
    let end = if found.is_some() { "" } else { ", which fails" };
    w.tell(format!("{name} follows a new channel of {}{end}", w.name(admin)));
    if let Err(what) = found? {
        w.violate(Invariant::Sync, None, format!("{name} {what}"));
    }
    Some(())
}

/// Returns `None` if a request failed, and an error for a broken promise.
async fn follow(admin: &Client, reader: &Client) -> Option<Result<(), &'static str>> {
    let mut stream = reader.sync(Inbox::default());
    stream.until_synced().await.ok()?;
    let new =
        NewChat { kind: ChatKind::Channel, ..NewChat::new(idempotency_key(), Content::new()) };
    let id = admin.create_chat(&new).await.ok()?.id;
    let chat = id.parse().unwrap();
    admin.add_members(chat, &[reader.signer()?.account()], 0, false).await.ok()?;
    let post = || NewMessage { idempotency_key: idempotency_key(), content: Content::new().into() };
    admin.append(&id, vec![post(), post()]).await.ok()?;
    receive(&mut stream, QUIET, |_| false).await?;
    let mut mark = 0;
    for read in [1, 2, 1] {
        mark = reader.mark_read(chat, read).await.ok()?;
    }
    if mark != 2 {
        return Some(Err("lowers a read mark"));
    }
    let page = admin.page(&id, 1, 2).await.ok()?;
    if page.messages.iter().any(|message| message.views != Some(1)) {
        return Some(Err("does not count as one view of each message"));
    }
    let current = reader.inbox().await.ok()?;
    let is_current = |inbox: &Inbox| inbox.row(&chat) == current.row(&chat);
    receive(&mut stream, DELIVERY_MAX, is_current).await?;
    let has_missed = stream.is_open() && !is_current(stream.inbox());
    Some(if has_missed { Err("has an open stream that misses a change") } else { Ok(()) })
}

/// Reads the stream until its inbox `is_reached`, for at most `limit`. Returns `None` if it fails.
async fn receive(
    stream: &mut InboxStream,
    limit: Duration,
    is_reached: impl Fn(&Inbox) -> bool,
) -> Option<()> {
    let read = async {
        while !is_reached(stream.inbox()) {
            stream.next().await.ok()?;
        }
        Some(())
    };
    timeout(limit, read).await.unwrap_or(Some(()))
}
