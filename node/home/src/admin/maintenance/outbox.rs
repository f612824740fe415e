//! The queues of shares and of abandoned keys that a custodian has not confirmed.

use crate::data_keys::DataKeys;
use crate::error::{Result, not_done};
use crate::queue::{Page, Queue, Recipient, Sent};
use futures::future::join_all;
use quorate_core::types::{KeyId, SessionId};
use quorate_home::command::{DeletionStep, EpochAck};
use quorate_home::read::OutboxItem;
use quorate_home::{Command, read};
use quorate_protocol::peer::{
    AbandonOutcome, AbandonRequest, KEYS_PER_REQUEST_MAX, KeyRef, SHARES_PER_REQUEST_MAX,
    StoreOutcome, to_custodian,
};
use std::sync::Arc;

/// Timeout for an `Abandon` request.
const ABANDON_MS_MAX: u64 = 2_000;

pub struct Shares(pub Arc<DataKeys>);

impl Queue for Shares {
    type Item = OutboxItem;
    type Cursor = Option<(SessionId, KeyId)>;
    const PAGE: usize = SHARES_PER_REQUEST_MAX;

    fn read(&mut self, to: &Recipient, after: &mut Self::Cursor) -> Result<Page<OutboxItem>> {
        let page = to.shard.view(|kv| read::outbox(kv, &to.custodian, *after, Self::PAGE))?;
        *after = page.last().map(|last| (last.session, last.item.key_id)).or(*after);
        Ok(Page::up_to(Self::PAGE, page))
    }

    async fn send(&mut self, to: &Recipient, page: Vec<OutboxItem>) -> Result<Sent> {
        let data_keys = &self.0;
        let Recipient { cx, shard, custodian } = to;
        let (mut sent, mut sends) = (Sent::leaving(page.len()), Vec::new());
        for OutboxItem { session, item, .. } in page {
            if !data_keys.openings.is_running(&item.key_id)
                && let Some(session) = shard.view(|kv| read::session(kv, &session))?
            {
                let key = KeyRef { chat: item.chat, key_id: item.key_id };
                sends.push(async move {
                    (key, data_keys.stores.send(cx, shard.number, Arc::new(session), item).await)
                });
            }
        }
        let (count, mut acks) = (sends.len(), Vec::new());
        for (key, outcome) in join_all(sends).await {
            let Some(outcome) = outcome else { continue };
            match outcome {
                StoreOutcome::Stored | StoreOutcome::AlreadyStored => sent.left -= 1,
                _ => sent.error = Some(not_done(format!("custodian {custodian} refuses shares"))),
            }
            let mut ack = EpochAck::new(key);
            ack.add(custodian.clone(), outcome);
            acks.push(ack);
        }
        let is_answered = acks.len() == count;
        if !acks.is_empty() {
            shard.propose(Command::EpochAcks(acks)).await?;
        }
        let silent = || not_done(format!("custodian {custodian} did not confirm its shares"));
        is_answered.then_some(sent).ok_or_else(silent)
    }
}

pub struct Abandonments;

impl Queue for Abandonments {
    type Item = KeyRef;
    /// Each answer removes its page, so the next one is at the start.
    type Cursor = ();
    const PAGE: usize = KEYS_PER_REQUEST_MAX;

    fn read(&mut self, to: &Recipient, (): &mut ()) -> Result<Page<KeyRef>> {
        let keys = to.shard.view(|kv| read::abandoned(kv, &to.custodian, Self::PAGE))?;
        Ok(Page::up_to(Self::PAGE, keys))
    }

    async fn send(&mut self, to: &Recipient, keys: Vec<KeyRef>) -> Result<Sent> {
        let Recipient { cx, shard, custodian } = to;
        let acks = Vec::from_iter(keys.iter().map(|key| (custodian.clone(), key.key_id)));
        let (home, deployment) = (cx.config.home.clone(), cx.config.deployment);
        let request = to_custodian::Abandon(AbandonRequest { home, deployment, keys });
        let outcomes =
            cx.custodians.ask(custodian, request, ABANDON_MS_MAX).await.map_err(not_done)?;
        if outcomes.len() != acks.len() {
            return Err(not_done("the reply has the wrong number of outcomes"));
        }
        let mut answers = Vec::from_iter(acks.into_iter().zip(outcomes));
        let count = answers.len();
        answers.retain(|(_, outcome)| *outcome != AbandonOutcome::Unrecognised);
        let is_answered = answers.len() == count;
        // A permanent refusal also ends delivery: only a deletion or a shred removes that share.
        let kept = answers.iter().filter(|(_, o)| *o == AbandonOutcome::Refused);
        let kept = Vec::from_iter(kept.map(|((_, key_id), _)| *key_id));
        if !kept.is_empty() {
            shard.propose(Command::Deletion(DeletionStep::NotAbandoned(kept))).await?;
        }
        let acks = Vec::from_iter(answers.into_iter().map(|(ack, _)| ack));
        if !acks.is_empty() {
            shard.propose(Command::AbandonAcks(acks)).await?;
        }
        let why =
            || format!("custodian {custodian} gave an answer that this version does not know");
        is_answered.then(Sent::default).ok_or_else(|| not_done(why()))
    }
}
