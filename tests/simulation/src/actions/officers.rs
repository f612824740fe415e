//! Freezes, legal holds, shreds and disclosure orders.

use super::repair::{let_hours_pass, repair};
use crate::deployment::{DAY_MS, DIR, HOUR_MS, THRESHOLD};
use crate::machine::now_ms;
use crate::model::{ChatNo, Order, User};
use crate::violation::Invariant;
use crate::world::World;
use quorate_client::Keystore;
use std::path::Path;

/// A hold lasts 90 days, and its proposal may wait a week for cosignatures.
const HOLD_MS: u64 = 98 * DAY_MS;
const COOL_OFF_MS: u64 = HOUR_MS;
const ORDER_LIFE_MS: u64 = 30 * DAY_MS;
/// The directory with the documents that courts served.
pub const DOCUMENTS: &str = "documents";

/// Returns the option that names `chat`, and its description.
fn scope(w: &World, chat: Option<ChatNo>) -> (String, String) {
    let of_chat = |chat| (format!("--chat {}", w.chat_id(chat)), format!("chat {chat}"));
    chat.map_or((String::new(), "all chats".into()), of_chat)
}

fn freeze_at(w: &mut World, custodian: &'static str, chat: Option<ChatNo>) -> Option<()> {
    let (option, what) = scope(w, chat);
    let reply = w.quorate(format!("custodian freeze {custodian} --reason simulation {option}"));
    w.tell_result(format!("{custodian} freezes {what}"), &reply)?;
    w.model.freezes.insert((custodian, chat));
    Some(())
}

pub fn freeze(w: &mut World) -> Option<()> {
    let (custodian, chat) = (w.pick_custodian()?, w.pick_chat().filter(|_| w.chance(0.5)));
    freeze_at(w, custodian, chat)
}

/// Follows the runbook for a breached home.
pub fn freeze_everywhere(w: &mut World) -> Option<()> {
    let chat = w.pick_chat().filter(|_| w.chance(0.3));
    Vec::from_iter(w.custodians().into_iter().map(|name| freeze_at(w, name, chat)))
        .into_iter()
        .collect()
}

pub fn thaw(w: &mut World) -> Option<()> {
    let (custodian, chat) = w.pick(w.model.freezes.clone())?;
    w.model.freezes.remove(&(custodian, chat));
    let (option, what) = scope(w, chat);
    let reply = w.decide(custodian, format!("thaw {option}"));
    w.tell_result(format!("the officers of {custodian} thaw {what}"), &reply)
}

pub fn hold(w: &mut World) -> Option<()> {
    let (custodian, chat) = (w.pick_custodian()?, w.pick_chat()?);
    let reply = w.quorate(format!(
        "custodian hold {custodian} --reason simulation --chat {}",
        w.chat_id(chat)
    ));
    w.model.chats[chat].held_until_ms = now_ms() + HOLD_MS;
    w.model.chats[chat].incidents.insert("a legal hold");
    w.tell_result(format!("{custodian} puts a legal hold on chat {chat}"), &reply)
}

/// Destroys one custodian's share of a key. The other shares must still open it.
pub fn shred(w: &mut World) -> Option<()> {
    let custodian = w.model.damaged_custodian.or_else(|| w.pick_custodian())?;
    w.model.replacement.is_none().then_some(())?;
    repair(w);
    let shares = w.stored_shares(custodian);
    let (key, row) = w.pick(shares.clone())?;
    // The key may be about to replace the other one, whose share then has no successor here.
    if shares
        .iter()
        .any(|(id, other)| *id != key && (other.chat, other.epoch) == (row.chat, row.epoch))
    {
        w.model.expected_findings.insert("destroyed_without_successor");
    }
    w.model.damaged_custodian = Some(custodian);
    w.model.incidents.insert("a shred");
    w.model.expected_findings.insert("margin_lost");
    let reply = w.decide(custodian, format!("shred --share {}:{key} --yes", row.chat));
    w.tell_result(format!("the officers of {custodian} shred a share"), &reply)
}

/// Submits an order to all custodians, of which only some may approve it.
pub fn open_order(w: &mut World) -> Option<()> {
    let (chat, file, custodians) = (w.pick_chat()?, w.new_name("order"), w.custodians());
    let elsewhere = w.other_home(w.home_of(chat)).and_then(|home| w.live_chats_at(home).pop());
    let chats = Vec::from_iter([chat].into_iter().chain(elsewhere));
    std::fs::write(format!("{DOCUMENTS}/{file}"), &file).unwrap();
    let reply = w.quorate(format!(
        "order open {} --key {DIR}/officers/anna.key --issuer court --legal-basis law --reason simulation \
         --document {DOCUMENTS}/{file}{} --from 2029-01-01 --to {} --recipient court.key.pub --out {file}",
        custodians.join(" "),
        String::from_iter(chats.iter().map(|chat| format!(" --chat {}", w.chat_id(*chat)))),
        now_ms(),
    ));
    w.tell_result(format!("a court serves {file} for the chats {chats:?}"), &reply)?;
    let (id, approvers) = (reply.field("order")?, w.pick([0, 1, 4, 4])?);
    for custodian in custodians.into_iter().take(approvers) {
        for officer in ["bo", "cy"] {
            let key = format!("--key {DIR}/officers/{officer}.key");
            let reply = w
                .quorate(format!("order approve {custodian} {id} {key} --reason simulation --yes"));
            w.tell_result(format!("officer {officer} of {custodian} approves {file}"), &reply);
        }
    }
    w.model.orders.push(Order {
        file,
        chats,
        may_be_approved: approvers >= THRESHOLD,
        opened_ms: now_ms(),
    });
    Some(())
}

/// Checks that the results have only what the order covers and nobody has deleted.
///
/// Each home delivers its own chats, and the court must learn of those that it still lacks.
pub fn execute_order(w: &mut World) -> Option<()> {
    let order = w.pick(w.model.orders.last().cloned())?;
    if now_ms() < order.opened_ms + COOL_OFF_MS && w.chance(0.7) {
        let_hours_pass(w, 2);
    }
    let is_in_force = order.may_be_approved && now_ms() < order.opened_ms + ORDER_LIFE_MS + DAY_MS;
    let mut waiting = Vec::from_iter(order.chats.iter().map(|chat| w.home_of(*chat)));
    let mut dirs = Vec::new();
    while let Some(home) = waiting.pop() {
        let dir = w.new_name("result");
        let reply = w.at_home(home, format!("order execute {} --out {dir}", order.file));
        let result = w.tell_result(format!("{home} executes {}", order.file), &reply);
        w.model.order_results.extend(result.map(|()| dir.clone()));
        let out = format!("{dir}.json");
        dirs.push(dir);
        let opened =
            w.quorate(format!("order open-result {} --key court.key --out {out}", dirs.join(" ")));
        let disclosed = std::fs::read_to_string(out).ok()?;
        w.check_deleted_is_hidden("a court", &disclosed, now_ms());
        let all = 0..w.model.chats.len();
        for chat in all.filter(|chat| !order.chats.contains(chat) || !is_in_force) {
            w.check_shows_nothing(&format!("the court, under {},", order.file), chat, &disclosed);
        }
        result?;
        let is_named = |home: &str| opened.json()["missing"].get(home).is_some();
        let is_live = |home: &str| w.live_chats_at(home).iter().any(|c| order.chats.contains(c));
        if let Some(home) = waiting.iter().find(|home| is_live(home) && !is_named(home)) {
            let what = format!("the court does not learn that {home} has yet to deliver");
            w.violate(Invariant::Coverage, None, what);
        }
    }
    Some(())
}

/// Takes one of the officers' decisions about release budgets. No run comes near a budget's end.
pub fn decide_budget(w: &mut World) -> Option<()> {
    let (custodian, user) = (w.pick_custodian()?, w.pick_user(|_, _| true)?);
    let User { account, keystore, .. } = &w.model.users[user];
    let device = Keystore::load(Path::new(keystore)).unwrap().device().unwrap();
    let decisions = [
        "set-release-budget --keys-per-hour 100000000".into(),
        format!("raise-account-budget {account} --keys-per-hour 100000 --for-days 30"),
        format!("allow-export {account} --device {device} --keys 50000"),
        format!("withdraw-budget --account {account}"),
        "withdraw-budget".into(),
    ];
    let decision = w.pick(decisions)?;
    let reply = w.decide(custodian, &decision);
    w.tell_result(format!("the officers of {custodian} decide {decision}"), &reply)?;
    // The audit checks the releases that follow against the budget then in force.
    super::users::export_of(w, user)
}
