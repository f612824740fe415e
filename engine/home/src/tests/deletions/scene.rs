//! A chat with real ciphertexts, a leader that works step by step, and an attacker with all disks.

use crate::command::*;
use crate::deletion::list::{Ciphertext, Opener, Survivors};
use crate::deletion::read as deleted;
use crate::deletion::rows::{DeletionId, EraseQueue, RekeyRow};
use crate::deletion::{holds, pending, plan, status};
use crate::reserve::{ReserveUse, growth};
use crate::tests::fixtures::*;
use crate::tolerance::Tolerance;
use crate::view::View;
use crate::{apply, read, rows};
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::deletion::{Deletion, DeletionScope};
use quorate_authz::identity::device_id;
use quorate_authz::membership::{ChatGenesis, ChatKind, ChatPayload};
use quorate_core::crypto::authorship::Authorship;
use quorate_core::crypto::message::record_keys::{ListBinding, ListKey};
use quorate_core::crypto::message::{self, RecordBinding, RecordKind};
use quorate_core::crypto::subkeys::Subkeys;
use quorate_core::types::machine::Position;
use quorate_core::types::*;
use quorate_log::HexBytes;
use quorate_protocol::api::{DeletionLevel, OldKey, level_of};
use quorate_protocol::erasure::{Attestation, EraseOutcome};
use quorate_protocol::peer::KeyRef;
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone)]
pub struct Scene {
    pub shard: Shard,
    pub chat: ChatId,
    pub now: WallMs,
    pub term: u64,
    /// The expiry of new keys.
    pub expires_ms: Option<WallMs>,
    /// The custodians that answer.
    pub up: BTreeSet<CustodianId>,
    /// The custodians that have a share of each key.
    pub holders: BTreeMap<KeyId, BTreeSet<CustodianId>>,
    /// The leader's memory: an intent that it has not proposed yet.
    prepared: Option<RekeyIntent>,
    /// All records and lists that were ever encrypted.
    sealed: Vec<(RecordBinding, Vec<u8>)>,
    lists: Vec<RekeyIntent>,
}

pub fn data_key(id: KeyId) -> DataKey {
    DataKey(Secret::take(&mut [id.0[0]; 32]))
}

impl Scene {
    /// A dialogue of accounts 1 and 2.
    pub fn dialogue() -> Self {
        Self::new(ChatKind::Dialogue { with: account(2) })
    }

    pub fn genesis(kind: ChatKind) -> ChatStatement {
        let Ok(ChatPayload::Genesis(group)) = genesis("a").statement.read("genesis") else {
            panic!("not a genesis")
        };
        says(1, &ChatPayload::Genesis(ChatGenesis { kind, ..group }))
    }

    /// A chat of account 1 with the profile "profile", whose epoch 0 is open.
    pub fn new(kind: ChatKind) -> Self {
        let mut scene = Self::with_profile_only(kind);
        scene.next_epoch();
        scene
    }

    pub fn with_profile_only(kind: ChatKind) -> Self {
        Self::on(Shard::new(MARGINS), kind)
    }

    /// Like [`Self::new`], in a shard that is not upgraded yet.
    pub fn at_level_3(kind: ChatKind) -> Self {
        let mut scene = Self::on(Shard::at_level_3(MARGINS), kind);
        scene.next_epoch();
        scene
    }

    fn on(mut shard: Shard, kind: ChatKind) -> Self {
        let genesis = Self::genesis(kind);
        let (chat, up) = (genesis.chat(), policy().custodians());
        shard.sessions();
        shard.apply(10, Command::CreateChat(genesis));
        let (holders, prepared, sealed, lists) = Default::default();
        let mut scene = Self {
            shard,
            chat,
            now: 1_000,
            term: 1,
            expires_ms: None,
            up,
            holders,
            prepared,
            sealed,
            lists,
        };
        scene.open_epoch(PROFILE_EPOCH);
        scene.write(1, "profile");
        scene
    }

    pub fn apply(&mut self, command: Command) -> Reply {
        self.shard.index += 1;
        let at = Position { term: self.term, index: self.shard.index };
        let proposal = self.shard.proposal(self.now, command);
        apply::apply(&mut self.shard.kv, at, proposal).unwrap()
    }

    pub fn step(&mut self, step: DeletionStep) -> Reply {
        self.apply(Command::Deletion(step))
    }

    /// Turns the admin list on.
    pub fn keep_removed(&mut self) {
        let step = ModerationStep::KeepRemoved { chat: self.chat, by: account(1), keeps: true };
        assert_eq!(self.apply(Command::Moderation(step)), Reply::Done);
    }

    /// Lets account 1 sign a timer that begins with `from_epoch`.
    pub fn sign_timer(&mut self, ttl_s: Option<u32>, from_epoch: EpochNo) -> Reply {
        use quorate_authz::membership::{ChatChange, ChatStatement};
        let tip = self.row().summary.tip;
        let statement = ChatStatement {
            chat: self.chat,
            number: tip.number + 1,
            previous: tip.hash,
            at_ms: self.now,
            account: account(1),
            device: device_id(&public(1)),
            nonce: Nonce([0; 16]),
            change: ChatChange::SetTimer { ttl_s, from_epoch },
        };
        self.apply(Command::ChatStatement(says(1, &ChatPayload::Statement(statement))))
    }

    pub fn set_timer(&mut self, ttl_s: Option<u32>) {
        let reply = self.sign_timer(ttl_s, self.row().first_unsplit_epoch());
        assert!(matches!(reply, Reply::Chained { .. }), "{reply:?}");
    }

    /// Gives epoch 0 the present date, and waits until that is old. Other keys have no date.
    pub fn age_first_epoch(&mut self) {
        let mut row = read::epoch(&self.shard.kv, &self.chat, 0).unwrap().unwrap();
        row.terms.date_ms = Some(self.now);
        rows::table::EPOCH.put(&mut self.shard.kv, (self.chat, 0), &row).unwrap();
        self.now += RECENT_MS;
    }

    pub fn crash(&mut self) {
        (self.term, self.prepared) = (self.term + 1, None);
    }

    pub fn row(&self) -> rows::ChatRow {
        read::chat(&self.shard.kv, &self.chat).unwrap().unwrap()
    }

    pub fn rekey(&self, epoch: EpochNo) -> RekeyRow {
        deleted::rekey(&self.shard.kv, &self.chat, epoch).unwrap()
    }

    fn split(&mut self, epoch: EpochNo, previous: Option<KeyId>) -> EpochIntent {
        let split = fake_intent(self.chat, epoch, previous, self.holders.len().try_into().unwrap());
        self.holders.insert(split.key_id, BTreeSet::new());
        EpochIntent { expires_ms: self.expires_ms, ..split }
    }

    /// Delivers a key's shares to the custodians that are up. Returns whether any was new.
    pub fn deliver(&mut self, key_id: KeyId) -> bool {
        let new = Vec::from_iter(&self.up - &self.holders[&key_id]);
        self.holders.entry(key_id).or_default().extend(new.clone());
        self.apply(Command::EpochAcks(vec![ack(KeyRef { chat: self.chat, key_id }, &new, true)]));
        !new.is_empty()
    }

    pub fn next_epoch(&mut self) -> KeyRef {
        self.open_epoch(self.row().last.map_or(0, |(epoch, _)| epoch + 1))
    }

    fn open_epoch(&mut self, epoch: EpochNo) -> KeyRef {
        let split = self.split(epoch, self.row().last.map(|(_, key)| key));
        let key = KeyRef { chat: self.chat, key_id: split.key_id };
        assert_eq!(self.apply(Command::EpochIntent(split)), Reply::Intent(key));
        self.deliver(key.key_id);
        key
    }

    pub fn open_key(&mut self) -> KeyRef {
        match self.row().open {
            Some(open) => KeyRef { chat: self.chat, key_id: open.key_id },
            None => self.next_epoch(),
        }
    }

    fn key_for(&mut self, message: MessageId) -> KeyRef {
        if message == 0 { self.opener(PROFILE_EPOCH).key() } else { self.open_key() }
    }

    /// Encrypts `text`, which is also its idempotency key.
    pub fn seal(
        &mut self,
        by: u8,
        (message, revision): (MessageId, Revision),
        text: &str,
    ) -> NewRecord {
        self.seal_as(rows::record_kind(message), by, (message, revision), text)
    }

    pub fn seal_as(
        &mut self,
        kind: RecordKind,
        by: u8,
        (message, revision): (MessageId, Revision),
        text: &str,
    ) -> NewRecord {
        let KeyRef { chat, key_id } = self.key_for(message);
        let at_ms = self.shard.content_time_ms(self.now);
        let new = NewRecord { account: account(by), at_ms, kind, ..record(message, text, 1) };
        let old = read::header(&self.shard.kv, &chat, message).unwrap().filter(|_| revision > 0);
        let sent_ms = old.map_or(at_ms, |old| old.sent_ms);
        let edited_ms = (revision > 0).then_some(at_ms);
        let authorship =
            Authorship { account: new.account, device: new.device, sent_ms, edited_ms };
        let at = RecordBinding {
            deployment: DEPLOYMENT,
            chat,
            message,
            revision,
            key_id,
            kind,
            authorship,
        };
        let nonce =
            *blake3::hash(&self.sealed.len().to_be_bytes()).as_bytes().first_chunk().unwrap();
        let sealed =
            message::seal(&Subkeys::derive(&data_key(key_id)), &at, nonce, text.as_bytes());
        self.sealed.push((at, sealed.clone()));
        NewRecord { sealed, ..new }
    }

    pub fn write_command(&mut self, by: u8, text: &str) -> Command {
        let id = self.row().next;
        write(self.key_for(id), id, vec![self.seal(by, (id, 0), text)])
    }

    pub fn write(&mut self, by: u8, text: &str) -> MessageId {
        let command = self.write_command(by, text);
        match self.apply(command) {
            Reply::Written(results) => results[0].id,
            other => panic!("{other:?}"),
        }
    }

    pub fn statement(&self, by: u8, what: DeletionScope, messages: &[MessageId]) -> Deletion {
        Deletion { at_ms: self.now, ..statement(&self.shard, self.chat, by, what, messages) }
    }

    pub fn planned(&self, d: Deletion) -> Deletion {
        planned(&self.shard, d)
    }

    pub fn submit(&mut self, d: &Deletion, now: bool) -> Result<DeletionId, String> {
        let command = signed(d, d.account.0[0], now);
        outcome(&command.clone(), self.step(DeletionStep::Record(command)))
    }

    /// Deletes without a collection window. If the deletion is pending, its day passes.
    pub fn delete(&mut self, by: u8, what: DeletionScope, messages: &[MessageId]) -> DeletionId {
        let id = self.submit(&self.statement(by, what, messages), true).unwrap();
        self.end_pending();
        id
    }

    /// Lets time pass until no deletion is pending.
    pub fn end_pending(&mut self) {
        for _ in 0..1_000 {
            let Some(due_ms) = pending::next_due_ms(&self.shard.kv, &self.chat).unwrap() else {
                return;
            };
            assert!(due_ms <= self.now + PENDING_MS);
            self.now = self.now.max(due_ms);
            self.apply(Command::Sweep);
        }
        panic!("a deletion stays pending");
    }

    /// Edits one of account 1's messages.
    pub fn edit(
        &mut self,
        former: &Deletion,
        (message, revision): (MessageId, Revision),
        text: &str,
    ) -> Result<DeletionId, String> {
        let (key, record) = (self.key_for(message), self.seal(1, (message, revision + 1), text));
        let (edit, former) =
            (EditMessage { key, message, revision, record }, signed(former, 1, true));
        outcome(&former.clone(), self.step(DeletionStep::Edit(Box::new(edit), former)))
    }

    /// Does the leader's next step up to the switch. Returns whether there was one.
    pub fn work_on_keys(&mut self) -> bool {
        if let Some(intent) = self.prepared.take() {
            self.step(DeletionStep::Intent(intent));
            return true;
        }
        let Some((_, chat, epoch)) = deleted::due(&self.shard.kv, self.now, None, 1).unwrap().pop()
        else {
            return false;
        };
        if let Some(next) = self.rekey(epoch).successor {
            return self.step(DeletionStep::Switch { chat, epoch }) == Reply::Done
                || self.deliver(next.split.key_id);
        }
        self.prepare_successor(epoch)
    }

    /// Pauses an epoch, or if that is done, makes the key that the leader's next step proposes.
    pub fn prepare_successor(&mut self, epoch: EpochNo) -> bool {
        let mut opener = self.opener(epoch);
        let Some(survivors) = Survivors::collect(&self.shard.kv, &mut opener).unwrap() else {
            return self.step(DeletionStep::Pause(opener.key())) == Reply::Done;
        };
        let (split, mut rng) =
            (self.split(epoch, None), ChaCha20Rng::seed_from_u64(self.shard.index));
        let key = data_key(split.key_id);
        let expires_ms =
            read::epoch(&self.shard.kv, &self.chat, epoch).unwrap().unwrap().expires_ms;
        let split = EpochIntent { terms: survivors.terms, expires_ms, ..split };
        self.lists.push(survivors.seal(split, key, &mut rng));
        self.prepared = self.lists.last().cloned();
        true
    }

    /// Has one custodian destroy one share. Returns whether there was one.
    pub fn erase_one(&mut self) -> bool {
        let first = |c: &CustodianId| {
            let (kv, queue) = (&self.shard.kv, Some((EraseQueue::Unanswered, c)));
            let next = |after: Option<&RetiredKeyId>| {
                deleted::retired_ids(kv, queue, after, 1).unwrap().pop()
            };
            let mut ids = std::iter::successors(next(None), |id| next(Some(id)));
            Some((c.clone(), ids.find(|id| !holds::delays_erasure(kv, id, c).unwrap())?))
        };
        let Some((custodian, id)) = self.up.iter().find_map(first) else { return false };
        let RetiredKeyId { chat, epoch, key_id, .. } = id;
        let had_share = self.holders.entry(key_id).or_default().remove(&custodian);
        let attested = Attestation {
            earlier: Vec::new(),
            dealt_into: Vec::new(),
            custodian: custodian.clone(),
            chat,
            epoch,
            key_id,
            policy: had_share.then(|| policy().id()),
            entry: 0,
            time_ms: self.now,
            purged: true,
            remaining: Default::default(),
            signature: HexBytes([0; 64]),
        };
        let answers = vec![(id, EraseOutcome::Destroyed(attested))];
        self.step(DeletionStep::Erased { custodian, answers }) == Reply::Done
    }

    /// Does the leader's next step. Returns whether there was one.
    pub fn work(&mut self) -> bool {
        if self.work_on_keys() || self.erase_one() {
            return true;
        }
        if !deleted::unreplicated(&self.shard.kv, 1).unwrap().is_empty() {
            return self.step(DeletionStep::Replicated { index: self.shard.index }) == Reply::Done;
        }
        deleted::has_garbage(&self.shard.kv).unwrap()
            && self.step(DeletionStep::DropGarbage) == Reply::Done
    }

    pub fn finish(&mut self) {
        assert!((0..10_000).any(|_| !self.work()), "the leader never comes to rest");
        let epochs = rows::table::EPOCH.all().values(&self.shard.kv, usize::MAX).unwrap();
        let in_use = epochs.iter().filter(|row| row.opened_ms.is_some() && !row.ended);
        let counts = rows::table::HOLDER_COUNT.all().values(&self.shard.kv, usize::MAX).unwrap();
        assert_eq!(counts.iter().sum::<u64>(), in_use.count() as u64, "each key is counted once");
    }

    /// Returns the fault tolerance with these custodians. The first was rolled back at `rollback_ms`.
    pub fn tolerance(&self, available: &[&str], rollback_ms: WallMs) -> Tolerance {
        let times = std::iter::once(rollback_ms).chain(std::iter::repeat(0));
        let available = available.iter().map(|name| id(name)).zip(times).collect();
        let mut tolerance = Tolerance::default();
        tolerance.add_shard(&self.shard.kv, &available).unwrap();
        tolerance
    }

    pub fn opener(&self, epoch: EpochNo) -> Opener {
        let key_id = read::current_key(&self.shard.kv, &self.chat, epoch).unwrap().unwrap();
        assert!(policy().satisfied_by(&self.holders[&key_id]), "epoch {epoch} is lost");
        Opener::new(DEPLOYMENT, KeyRef { chat: self.chat, key_id }, &data_key(key_id))
    }

    pub fn view(&self, reader: u8) -> View<'_> {
        View::of(&self.shard.kv, &self.chat, &account(reader)).unwrap()
    }

    /// Decrypts the profile and the messages that an account sees.
    pub fn texts(&self, reader: u8) -> Vec<String> {
        let (kv, mut openers) = (&self.shard.kv, BTreeMap::new());
        let open = |(id, row): (MessageId, rows::RecordRow)| {
            let opener = openers.entry(row.epoch).or_insert_with(|| self.opener(row.epoch));
            let key = opener.record_key(kv, Ciphertext::record(id, &row)).unwrap().unwrap();
            let text = key.open(&row.binding(DEPLOYMENT, self.chat, id), &row.sealed).unwrap();
            String::from_utf8(text.to_vec()).unwrap()
        };
        self.view(reader)
            .page(0..u64::MAX, 9_999, read::records)
            .unwrap()
            .into_iter()
            .map(open)
            .collect()
    }

    /// Decrypts all that was ever encrypted, with every key whose shares still suffice.
    pub fn exposed(&self) -> BTreeSet<String> {
        let (policy, mut listed) = (policy(), Vec::new());
        let has = |key_id: &KeyId| policy.satisfied_by(&self.holders[key_id]);
        for intent in self.lists.iter().filter(|intent| has(&intent.split.key_id)) {
            let EpochIntent { chat, epoch, key_id, .. } = intent.split;
            let (parts, removals) = (intent.list.len() as u32, intent.removals);
            for (part, one) in (0..).zip(&intent.list) {
                let at = ListBinding {
                    deployment: DEPLOYMENT,
                    chat,
                    epoch,
                    key_id,
                    part,
                    parts,
                    removals,
                };
                listed.extend(ListKey::derive(&data_key(key_id)).open(&at, &one.sealed).unwrap());
            }
        }
        let open = |(at, sealed): &(RecordBinding, Vec<u8>)| match has(&at.key_id) {
            true => message::open(&Subkeys::derive(&data_key(at.key_id)), at, sealed).ok(),
            false => listed.iter().find_map(|(_, key)| key.open(at, sealed).ok()),
        };
        self.sealed
            .iter()
            .filter_map(open)
            .map(|text| String::from_utf8(text.to_vec()).unwrap())
            .collect()
    }

    pub fn old_keys(&self, id: &DeletionId) -> Vec<OldKey> {
        let row = deleted::deletion(&self.shard.kv, &self.chat, id).unwrap().unwrap();
        let keys = status::KeyReport::read(&self.shard.kv, &row, self.now).unwrap().content_keys;
        keys.into_iter().map(|(key, _)| key).collect()
    }

    pub fn level(&self, id: &DeletionId) -> DeletionLevel {
        level_of(&self.old_keys(id))
    }
}

pub fn signed(d: &Deletion, by: u8, now: bool) -> RecordDeletion {
    let (home, statement) = (HomeId::new("ae").unwrap(), d.sign(&signer(by)).unwrap());
    RecordDeletion {
        deployment: DEPLOYMENT,
        home,
        statement,
        account: account(by),
        device: public(by),
        now,
        is_announced: true,
    }
}

/// Returns the deletion's id, or the code of its refusal.
pub fn outcome(command: &RecordDeletion, reply: Reply) -> Result<DeletionId, String> {
    match reply {
        Reply::DeletionRecorded { .. } | Reply::Written(_) => Ok(DeletionId {
            account: command.account,
            hash: StatementHash(command.statement.hash()),
        }),
        Reply::Refused(why) => Err(why.code.to_string()),
        other => Err(format!("{other:?}")),
    }
}

/// Builds a statement with the epochs that the home plans.
fn statement(
    shard: &Shard,
    chat: ChatId,
    by: u8,
    what: DeletionScope,
    messages: &[MessageId],
) -> Deletion {
    let d = Deletion {
        deployment: DEPLOYMENT,
        home: HomeId::new("ae").unwrap(),
        chat,
        account: account(by),
        device: device_id(&public(by)),
        what,
        messages: messages.to_vec(),
        range: None,
        pending: false,
        objects: Vec::new(),
        epochs: vec![(0, 1)],
        old: None,
        at_ms: read::meta(&shard.kv).unwrap().time_ms,
        nonce: Nonce(u128::from(shard.index).to_be_bytes()),
        retry: false,
        restores: Default::default(),
    };
    planned(shard, d)
}

fn planned(shard: &Shard, mut d: Deletion) -> Deletion {
    if d.ranges().next().is_some() {
        d.restores = read::restores(&shard.kv, &d.chat).unwrap();
    }
    match plan::plan(&shard.kv, &(&d).into()).unwrap() {
        Ok(plan) => {
            let pending = pending::must_wait(&shard.kv, &(&d).into(), &plan, d.at_ms).unwrap();
            Deletion { epochs: plan.rounds, pending, ..d }
        }
        Err(_) => d,
    }
}

impl Shard {
    /// Adds the statement that deletes an edit's former content.
    pub fn edit_command(&self, edit: EditMessage) -> Command {
        let by = edit.record.account.0[0];
        let former = statement(self, edit.key.chat, by, DeletionScope::Former, &[edit.message]);
        Command::Deletion(DeletionStep::Edit(Box::new(edit), signed(&former, by, false)))
    }
}

/// Decides like a leader whose disks are nearly full.
pub fn fits(s: &Scene, used: &mut ReserveUse, command: &Command) -> bool {
    match command.footprint().space {
        SpaceUse::NewData => false,
        SpaceUse::Reserve => true,
        SpaceUse::Allowance(by) => growth(&s.shard.kv, s.shard.proposal(s.now, command.clone()))
            .unwrap()
            .is_some_and(|bytes| used.charge(by, bytes)),
    }
}
