//! Searches, and the comparison of their hits with what the same user can read.

use super::inbox::client_of;
use crate::deployment::{ALL_DATES, CLIENT};
use crate::model::{ChatNo, UserNo};
use crate::violation::Invariant;
use crate::world::World;
use quorate_client::{Client, SearchOptions};
use quorate_core::types::content::ContentView;
use quorate_core::types::{ChatId, Dates, KeyEpoch, PROFILE_EPOCH};
use quorate_log::{Entry, KeyOutcome};
use std::collections::BTreeSet;

/// The text of each item that is a message begins with it.
const WORD: &str = "text";

/// The id and revision of messages.
type Revisions = BTreeSet<(u64, u32)>;

/// A member searches a chat for a word that is absent, and then for one that all messages have.
pub fn search(w: &mut World) -> Option<()> {
    let chat = w.pick_chat().filter(|chat| !w.model.chats[*chat].is_forfeit)?;
    let user = w.pick_member_or_creator(chat)?;
    let (id, name, log_sizes) = (w.chat_id(chat), w.name(user), log_sizes(w));
    let absent = w.as_user(user, format!("search absent --chat {id} {ALL_DATES}"));
    w.tell_result(format!("{name} searches chat {chat}"), &absent)?;
    let shown = w.as_user(user, format!("search {WORD} --chat {id} --limit 1000 {ALL_DATES}"));
    w.check_deleted_is_hidden(&format!("a search of {name}"), &shown.text, shown.began_ms);
    w.check_shows_nothing_earlier("a search", user, &shown.text);
    let history = w.read_chat(user, chat);
    if !history.is_done {
        return Some(());
    }
    let mut kept =
        w.model.chats[chat].items.iter().filter(|i| i.is_kept_since(shown.began_ms) && !i.is_file);
    let missed = kept.find(|i| history.text.contains(&i.text) && !shown.text.contains(&i.text));
    if let Some(item) = missed.filter(|_| shown.is_whole && shown.json()["complete"] == true) {
        let what = format!("{name} can read {} of chat {chat}, but a search misses it", item.text);
        w.violate(Invariant::Search, Some(chat), what);
    }
    // A deletion or a timer may end an epoch, or lease its new key, between search and read.
    let of_chat = &w.model.chats[chat];
    let is_settled =
        of_chat.deleters.is_empty() && of_chat.items.iter().all(|i| i.expires_ms[0].is_none());
    if is_settled
        && absent.json()["complete"] == true
        && absent.json()["keys_fetched"].as_u64() > Some(0)
        && log_sizes.and_then(|sizes| has_released_for_reading(w, &sizes)) == Some(false)
    {
        let what = format!("{name} reads chat {chat} with keys that were released for a search");
        w.violate(Invariant::Search, Some(chat), what);
    }
    check_hits(w, user, chat);
    // Random steps rarely delete and search again while the home still has this search's index.
    if w.nemesis.is_on() && w.chance(0.5) {
        super::delete(w);
        check_hits(w, user, chat);
    }
    Some(())
}

/// A user searches all chats, at all homes.
pub fn search_everywhere(w: &mut World) -> Option<()> {
    let user = w.pick_user(|_, _| true)?;
    let (name, reply) =
        (w.name(user), w.as_user(user, format!("search {WORD} --limit 1000 {ALL_DATES}")));
    let result = w.tell_result(format!("{name} searches all chats"), &reply);
    w.check_deleted_is_hidden(&format!("a search of {name}"), &reply.text, reply.began_ms);
    w.check_shows_nothing_earlier("a search", user, &reply.text);
    if reply.is_whole && reply.json()["complete"] == true {
        w.check_has_messages("a search", user, &reply.text, reply.began_ms);
    }
    result
}

fn log_sizes(w: &World) -> Option<Vec<(&'static str, u64)>> {
    let size = |custodian| {
        let size =
            w.custodian_state(custodian, |kv| quorate_custody::overview(kv).unwrap().log_size);
        Some((custodian, size?))
    };
    w.custodians().into_iter().map(size).collect()
}

/// Looks at the log entries that follow `sizes`. Returns `None` if a custodian has no leader.
fn has_released_for_reading(w: &World, sizes: &[(&str, u64)]) -> Option<bool> {
    // A search never fetches these, so reading a title needs a release in any case.
    let of_profiles = w.openable_keys(|_, row| row.epoch == KeyEpoch::Content(PROFILE_EPOCH));
    let is_read = |entry: Entry| {
        entry.reason.as_deref() != Some(quorate_log::SEARCH)
            && entry.keys.iter().any(|line| {
                line.outcome == KeyOutcome::Released && !of_profiles.contains(&line.key)
            })
    };
    sizes.iter().try_fold(false, |found, &(custodian, size)| {
        (crate::actions::archive::archived(w, custodian)? <= size).then_some(())?;
        w.custodian_state(custodian, |kv| {
            let mut entries = (size..).map_while(|n| quorate_log::entry_bytes(kv, n).unwrap());
            found || entries.any(|bytes| is_read(Entry::from_json(&bytes).unwrap()))
        })
    })
}

/// Compares the home's own hits, because the command drops those that it cannot read.
///
/// A timer or a late request may change the chat meanwhile, so it is read before and after.
fn check_hits(w: &mut World, user: UserNo, chat: ChatNo) -> Option<()> {
    let (keystore, id) = (w.model.users[user].keystore.clone(), w.chat_id(chat).parse().unwrap());
    let home = w.home_of(chat);
    let (before, hits, after) = w.run_process(CLIENT, async move {
        let client = client_of(&keystore, home)?.with_old(&[id], Dates::ALL);
        let before = readable(&client, id).await?;
        let options = SearchOptions { limit: 1_000, ..SearchOptions::new(WORD) };
        let hits = client.search(&[id], options).finish().await.ok()?;
        Some((before, hits, readable(&client, id).await?))
    })??;
    let mut hits = hits.iter().map(|(_, hit)| (hit.id, hit.revision));
    let (id, revision) = hits.find(|hit| !before.contains(hit) && !after.contains(hit))?;
    let message = format!("revision {revision} of message {id} of chat {chat}");
    let what = format!("{} finds {message}, but cannot read it", w.name(user));
    // Two late requests may have written and removed it between the reads.
    (before == after).then(|| w.violate(Invariant::Search, Some(chat), what))
}

/// Lists the messages that have [`WORD`]. Returns `None` unless one page has them all.
async fn readable(client: &Client, chat: ChatId) -> Option<Revisions> {
    let page = client.page(&chat.to_string(), 1, 256).await.ok().filter(|p| p.next.is_none())?;
    let has_word = |content| ContentView::new(content).text().to_lowercase().contains(WORD);
    let matching = page.messages.iter().filter(|message| has_word(&message.content));
    Some(matching.map(|message| (message.id, message.revision)).collect())
}
