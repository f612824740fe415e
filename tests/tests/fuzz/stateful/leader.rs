//! The work of an honest home's leader: new keys, erasures, sweeps and restores.

use super::world::{CA, DAY_MS, World, home};
use crate::codec::empty_shard;
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::types::{
    ChatId, EpochNo, KeyEpoch, KeyId, KeyTerms, PROFILE_EPOCH, RequestId, SessionId,
};
use quorate_custody::{self as custody, Effect};
use quorate_home::backup::parts;
use quorate_home::command::{
    BackupStep, DeletionStep, EpochAck, EpochIntent, ListPart, RekeyIntent, RestoreStep,
    RetiredKeyId, SealedLeaf, SplitLeaf,
};
use quorate_home::deletion::rows::EraseQueue;
use quorate_home::deletion::{hand_over, pending, read as deleted};
use quorate_home::rows::table;
use quorate_home::{Command, Reply, read};
use quorate_protocol::backup::BACKUP_FILE_BYTES_MAX;
use quorate_protocol::binary::Binary;
use quorate_protocol::erasure::EraseOutcome;
use quorate_protocol::peer::{KeyRef, StoreOutcome};
use rand::RngExt;

impl World {
    pub fn step(&mut self, step: DeletionStep) -> Reply {
        self.at_home(Command::Deletion(step))
    }

    /// Returns a share of a new key.
    pub fn share(&mut self, chat: ChatId, epoch: EpochNo) -> custody::StoreItem {
        custody::StoreItem {
            chat,
            epoch: KeyEpoch::Content(epoch),
            key_id: KeyId::generate(self.now_ms, &mut self.rng).tagged(home().tag()),
            policy: self.policy.id(),
            commitment: [1; 32],
            wrapped: custody::Wrapped(vec![1; 72]),
            origin: [1; 16],
            expires_ms: None,
            exemption: None,
            terms: KeyTerms::first((epoch != PROFILE_EPOCH).then_some(self.now_ms)),
        }
    }

    pub fn store(&mut self, items: Vec<custody::StoreItem>) {
        let stored = Effect::Stored(vec![StoreOutcome::Stored; items.len()]);
        let shares = custody::StoreShares { home: home(), ca: CA, version: 1, items };
        assert_eq!(self.at_custodian(custody::Command::StoreShares(shares)), stored);
    }

    /// Splits a new key, records it with `intent`, and delivers its shares.
    fn split(
        &mut self,
        (chat, epoch): (ChatId, EpochNo),
        previous: Option<KeyId>,
        intent: impl FnOnce(EpochIntent) -> Command,
    ) -> KeyRef {
        let mut share = self.share(chat, epoch);
        share.terms =
            self.read(|kv| deleted::rekey(kv, &chat, epoch)).next_terms.unwrap_or(share.terms);
        let custody::StoreItem { epoch, key_id, policy, commitment, terms, .. } = share;
        let leaves = (0..).zip(self.policy.custodians()).map(|(n, custodian)| {
            let sealed = Some(SealedLeaf { session: SessionId([n; 16]), bytes: vec![1; 72] });
            SplitLeaf { custodian, commitment, sealed }
        });
        let (leaves, key) = (leaves.collect(), KeyRef { chat, key_id });
        let split = EpochIntent {
            chat,
            epoch,
            previous,
            key_id,
            policy,
            check: [1; 32],
            leaves,
            terms,
            expires_ms: None,
            exemption: None,
            payer: None,
        };
        assert_eq!(self.at_home(intent(split)), Reply::Intent(key));
        self.store(vec![share]);
        let acked = Vec::from_iter(self.policy.custodians());
        self.at_home(Command::EpochAcks(vec![EpochAck { acked, ..EpochAck::new(key) }]));
        key
    }

    /// Returns the key of an epoch with room for `records`.
    pub fn writable_key(&mut self, chat: ChatId, records: u32) -> KeyRef {
        let row = self.chat(chat);
        if row.next == 0 {
            return self.split((chat, PROFILE_EPOCH), None, Command::EpochIntent);
        }
        match row
            .open
            .as_ref()
            .filter(|open| open.records + records <= quorate_home::EPOCH_RECORDS_MAX)
        {
            Some(open) => KeyRef { chat, key_id: open.key_id },
            None => self.split(
                (chat, row.next_epoch()),
                row.last.map(|last| last.1),
                Command::EpochIntent,
            ),
        }
    }

    fn replace_key(&mut self, chat: ChatId, epoch: EpochNo) {
        let row = self.read(|kv| deleted::rekey(kv, &chat, epoch));
        let cause = row.pending.unwrap().causes[0];
        let key_id = self.read(|kv| read::current_key(kv, &chat, epoch)).unwrap();
        let release = custody::MandateRelease {
            statement: self.read(|kv| deleted::deletion(kv, &chat, &cause)).unwrap().statement,
            request: RequestId(self.rng.random()),
            home: home(),
            ca: CA,
            node: 1,
            lease_key: self.rng.random(),
            keys: vec![KeyRef { chat, key_id }],
        };
        self.at_custodian(custody::Command::MandateRelease(release));
        self.step(DeletionStep::Pause(KeyRef { chat, key_id }));
        let list = vec![ListPart { last: ListItem::Record(0, 0), sealed: vec![1; 100] }];
        self.split((chat, epoch), Some(key_id), |split| {
            Command::Deletion(DeletionStep::Intent(RekeyIntent {
                split,
                removals: row.removals,
                list,
            }))
        });
        self.step(DeletionStep::Switch { chat, epoch });
    }

    fn erase(&mut self, id: RetiredKeyId) -> EraseOutcome {
        let (key, deletions) = self.read(|kv| deleted::erasure(kv, &id)).unwrap();
        let cause = self.read(|kv| deleted::erase_causes(kv, &id.chat, &deletions)).remove(0);
        let erase = custody::Erase { home: home(), ca: CA, chat: id.chat, cause, keys: vec![key] };
        match self.at_custodian(custody::Command::Erase(erase)) {
            Effect::SharesErased(mut outcomes) => outcomes.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// Gives the custodian all new deletions and cancellations, which it must keep.
    pub fn hand_over(&mut self) {
        for (n, source) in [pending::announced, hand_over::recent_deletions].into_iter().enumerate()
        {
            while let page @ [_, ..] = &source(&self.shard, &mut self.handed_over[n]).unwrap()[..] {
                let statements =
                    page.iter().map(|s| self.read(|kv| hand_over::with_keys(kv, s))).collect();
                let command = custody::Command::KeepDeletions(custody::KeepDeletions {
                    home: home(),
                    statements,
                });
                assert_eq!(
                    self.at_custodian(command),
                    Effect::DeletionsKept(vec![true; page.len()])
                );
            }
        }
    }

    /// Finishes all deletions. It skips their collection windows, so that each costs the most.
    pub fn work(&mut self) -> Vec<(RetiredKeyId, EraseOutcome)> {
        self.hand_over();
        while self.read(deleted::has_garbage) {
            self.step(DeletionStep::DropGarbage);
        }
        while let Some(((_, chat, epoch), _)) = self.read(|kv| table::REKEY_DUE.all().first(kv)) {
            self.replace_key(chat, epoch);
        }
        self.step(DeletionStep::Replicated { index: self.index });
        let custodians = self.policy.custodians();
        let queue = custodians.first().map(|first| (EraseQueue::Unanswered, first));
        let ids = self.read(|kv| deleted::retired_ids(kv, queue, None, 1024));
        let answers = Vec::from_iter(ids.into_iter().map(|id| (id, self.erase(id))));
        for custodian in custodians {
            self.step(DeletionStep::Erased { custodian, answers: answers.clone() });
        }
        answers
    }

    /// Lets time pass, and ends all timers.
    pub fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        while self.read(|kv| table::TIMER.all().through(self.now_ms).any(kv)) {
            self.at_home(Command::Sweep);
        }
    }

    /// Lets all metadata expire at once, as after a long outage.
    pub fn forget_after_a_year(&mut self) {
        self.wait(400 * DAY_MS);
        while custody::kept_deletions_are_due(&self.custodian, self.now_ms).unwrap() {
            self.at_custodian(custody::Command::ForgetDeletions);
        }
        while custody::fields_are_due(&self.custodian, self.now_ms).unwrap() {
            self.at_custodian(custody::Command::Audits(custody::Audits::ExpireFields));
        }
    }

    /// Loads a backup into an empty shard, and compares the rows.
    pub fn check_restore(&mut self) {
        let saved = std::mem::replace(&mut self.shard, empty_shard(self.level));
        let restore = |step| Command::Backup(BackupStep::Restore(1, step));
        self.at_home(restore(RestoreStep::Begin));
        let (mut after, mut number) = (Vec::new(), 0);
        while let page @ [_, ..] = &parts::index(&saved, &after).unwrap()[..] {
            for info in page {
                let file = Binary(parts::part(&saved, &after).unwrap());
                assert!(file.0.len() / 3 * 4 < BACKUP_FILE_BYTES_MAX, "no request fits this part");
                self.at_home(restore(RestoreStep::Part { number, rows: Ok(file) }));
                (after, number) = (info.last_key.0.clone(), number + 1);
            }
        }
        let restored = std::mem::replace(&mut self.shard, saved);
        let [saved, restored] = [&self.shard, &restored].map(|kv| {
            kv.0.iter().filter(|(key, _)| parts::is_backed_up(key) && !table::META.holds(key))
        });
        assert!(saved.eq(restored), "the restored rows differ");
    }
}
