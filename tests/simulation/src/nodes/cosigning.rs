//! Cosigning between custodians, which permissions and confirmations wait for.

use crate::nodes::custodian::CustodianTicket;
use crate::world::{DEPLOYMENT, Event, World};
use quorate_core::types::CustodianId;
use quorate_custody::{Command, Cosigned, cosigned};
use quorate_log::Log;
use quorate_log::publish::{Checkpoint, log_name};
use rand::RngExt;
use std::collections::BTreeMap;

impl World {
    /// Sends a custodian's newest checkpoint to its peers, some of which do not answer.
    ///
    /// After a rollback, the peers accept the remaining log immediately.
    pub fn cosign(&mut self, number: usize) {
        let delay = self.rng.random_range(300..1_500);
        self.later(delay, Event::Cosign { custodian: number });
        if self.custodians[number].stopped {
            return;
        }
        let c = &self.custodians[number];
        let (id, fine) = (c.place.custodian.clone(), "memory does not fail");
        let log = Log::load(c.cluster.kv()).expect(fine);
        let known = cosigned(c.cluster.kv()).expect(fine);
        let all = self.custodians.len() - 1;
        let by = known.map(|row| row.by).unwrap_or_default();
        if by.len() == all && by.values().all(|b| b.size == log.size()) {
            return;
        }
        let name = log_name(&DEPLOYMENT, &id);
        let head = Checkpoint::new(&name, log.size(), log.root());
        let mut note = head.to_note().expect("a checkpoint is a note");
        let line = note.sign(&name, &c.log_key);
        note.add(line).expect("a first signature");
        let others: Vec<CustodianId> = self
            .custodians
            .iter()
            .filter(|o| o.place.custodian != id && !o.stopped)
            .map(|o| o.place.custodian.clone())
            .collect();
        let time_s = self.wall(0) / 1000;
        let mut by = BTreeMap::new();
        for other in others {
            if !self.lossy || self.chance(80) {
                by.insert(other, time_s);
            }
        }
        if !by.is_empty() {
            let note = note.to_string();
            let command = Command::Cosigned(Cosigned { note, by });
            self.custodian_propose(number, vec![command], 0, 0, CustodianTicket::Nobody);
        }
    }
}
