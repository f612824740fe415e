//! Gives every custodian the newest statement of each chat and account.
//!
//! A client can end its request between the commit and the relay. Without the worker, it could
//! leave a chat at the home and still get keys. Custodians that do not sign then get the statement
//! from a queue of their own, because they believe no single peer.

use crate::context::LedShard;
use crate::data_keys::DataKeys;
use crate::error::{Result, not_done};
use crate::queue::{Page, Queue, Recipient, Sent};
use crate::relay::{Purpose, Relayed, ask_in_order, is_held, relay_tip, stored};
use futures::future::join_all;
use quorate_core::types::{ChatId, StatementHash};
use quorate_home::rows::table;
use quorate_home::{Command, read};
use quorate_net::workers::{Next, WorkResult, Workers};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{ChainId, Vouched};
use std::collections::BTreeSet;

/// Most requests have relayed their statement within this time.
const REQUEST_MS: u64 = 1_000;
/// Pause while custodians neither accept nor refuse a statement.
const RETRY_MS: u64 = 10_000;
/// For this long after a custodian's rollback, each new leader checks all chats there.
const ROLLBACK_MS: u64 = 30 * 86_400_000;
/// Chats that are handled at once.
const CHATS_MAX: usize = 256;

pub fn start(led: &LedShard<DataKeys>, workers: &Workers) {
    let committed = led.1.group.signals().tables(&[table::UNRELAYED.id], REQUEST_MS);
    workers.add("relay-statements").woken_by(committed).spawn_fn(led, relay_all);
}

async fn relay_all((data_keys, shard): LedShard<DataKeys>) -> WorkResult {
    let (mut after, mut is_any_left) = (ChatId::default(), false);
    loop {
        let rows = shard.view(|kv| table::UNRELAYED.all().after(after).rows(kv, CHATS_MAX))?;
        let Some(&(last, _)) = rows.last() else { return Ok(Next::poll_if(is_any_left, RETRY_MS)) };
        after = last;
        let results = join_all(rows.iter().map(|(chat, _)| relay(&data_keys, *chat))).await;
        let mut relayed = Vec::new();
        for ((chat, _), result) in rows.into_iter().zip(results) {
            match result {
                Ok(done) => relayed
                    .extend(done.map(|(hash, unsigned)| (ChainId::Chat(chat), hash, unsigned))),
                // Backing off would let one chat delay all others.
                Err(e) => {
                    quorate_net::warn_throttled!(%chat, "cannot relay a statement: {e}");
                    is_any_left = true;
                }
            }
        }
        if !relayed.is_empty() {
            shard.propose(Command::StatementsRelayed(relayed)).await?;
        }
    }
}

async fn relay(data_keys: &DataKeys, chat: ChatId) -> Result<Option<Relayed>> {
    let mut relayed = data_keys.chains.get(chat).lock_owned().await;
    relay_tip(&data_keys.access, chat, &mut relayed).await?;
    Ok(Option::clone(&relayed))
}

/// The chains whose newest statement a custodian has not signed.
pub struct Undelivered;

impl Queue for Undelivered {
    type Item = (ChainId, StatementHash);
    type Cursor = Option<ChainId>;
    const PAGE: usize = 32;

    /// Each refusal can cost the custodian a log entry.
    fn repeat_ms(&self) -> (u64, u64) {
        (1_000, 600_000)
    }

    fn read(&mut self, to: &Recipient, after: &mut Self::Cursor) -> Result<Page<Self::Item>> {
        let active = to.cx.active_policy();
        if !active.all().any(|p| (&p.custodians() - &active.lost).contains(&to.custodian)) {
            return Ok(Page::last(Vec::new()));
        }
        let rest =
            table::UNDELIVERED.under(&to.custodian).resume(after.map(|id| (&to.custodian, id)));
        let rows = to.shard.view(|kv| rest.rows(kv, Self::PAGE))?;
        let page = Vec::from_iter(rows.into_iter().map(|((_, chain), hash)| (chain, hash)));
        *after = page.last().map(|(chain, _)| *chain).or(*after);
        Ok(Page::up_to(Self::PAGE, page))
    }

    async fn send(&mut self, to: &Recipient, page: Vec<Self::Item>) -> Result<Sent> {
        let results = join_all(Vec::from_iter(page.iter().map(|(chain, _)| deliver(to, *chain))));
        let (mut sent, mut done) = (Sent::default(), Vec::new());
        for (item, result) in page.into_iter().zip(results.await) {
            match result {
                Ok(()) => done.push(item),
                Err(e) => sent = Sent { left: sent.left + 1, error: Some(e) },
            }
        }
        if !done.is_empty() {
            to.shard.propose(Command::StatementsDelivered(to.custodian.clone(), done)).await?;
        }
        Ok(sent)
    }
}

async fn deliver(to: &Recipient, chain: ChainId) -> Result<()> {
    let Recipient { cx, shard, custodian } = to;
    let number = shard.view(|kv| match chain {
        ChainId::Chat(id) => Ok(read::chat(kv, &id)?.map(|row| row.summary.tip.number)),
        ChainId::Account(id) => Ok(read::account_statement(kv, &id)?.map(|(number, _)| number)),
    })?;
    let Some(number) = number else { return Ok(()) };
    let newest = stored(cx, chain, number).await?.pop();
    let newest = newest.ok_or_else(|| not_done("no custodian that has a statement answers"))?;
    if is_held(cx, custodian, chain, &newest).await {
        return Ok(());
    }
    match ask_in_order(cx, custodian, Purpose::Store, chain, &newest).await {
        Some(Ok(_)) => Ok(()),
        // Its peers or its officers end a fork.
        Some(Err(why)) if matches!(why.code, StatementCode::Fork | StatementCode::Forked) => Ok(()),
        Some(Err(why)) => {
            Err(not_done(format!("custodian {custodian} refuses a statement ({})", why.code)))
        }
        None => Err(not_done(format!("custodian {custodian} did not sign a statement"))),
    }
}

/// All chats, after a custodian's rollback. Those that it lacks become [`Undelivered`].
#[derive(Default)]
pub struct ChatsAfterRollback {
    is_due: bool,
}

impl Queue for ChatsAfterRollback {
    type Item = (ChainId, Vouched);
    type Cursor = Option<ChatId>;
    const PAGE: usize = 32;

    fn read(&mut self, to: &Recipient, after: &mut Self::Cursor) -> Result<Page<Self::Item>> {
        let until_ms = to.cx.standing(&to.custodian).rolled_back_ms.saturating_add(ROLLBACK_MS);
        if !self.is_due || until_ms < to.cx.clock.wall() {
            return Ok(Page::last(Vec::new()));
        }
        let (rest, mut items) = (table::CHAT.all().resume(*after), Vec::new());
        let rows = to.shard.view(|kv| rest.rows(kv, Self::PAGE))?;
        for (chat, row) in &rows {
            // Otherwise the relay of its newest statement queues it.
            if !to.shard.view(|kv| table::UNRELAYED.contains(kv, *chat))? {
                let tip = (*chat, row.summary.tip.number);
                let newest = to.shard.view(|kv| table::STATEMENT.get(kv, tip))?;
                items.extend(newest.map(|newest| (ChainId::Chat(*chat), newest)));
            }
            *after = Some(*chat);
        }
        Ok(Page { items, has_more: rows.len() == Self::PAGE })
    }

    async fn send(&mut self, to: &Recipient, page: Vec<Self::Item>) -> Result<Sent> {
        let (mut asked, mut lacking) = (Vec::new(), Vec::new());
        for (chain, newest) in &page {
            asked.push(is_held(&to.cx, &to.custodian, *chain, newest));
        }
        let answers = join_all(asked).await;
        for ((chain, newest), has_it) in page.into_iter().zip(answers) {
            if !has_it {
                let hash = StatementHash(newest.envelope.hash());
                lacking.push((chain, hash, BTreeSet::from([to.custodian.clone()])));
            }
        }
        if !lacking.is_empty() {
            to.shard.propose(Command::StatementsRelayed(lacking)).await?;
        }
        Ok(Sent::default())
    }

    fn rolled_back(&mut self) {
        self.is_due = true;
    }

    fn finished(&mut self) {
        self.is_due = false;
    }
}
