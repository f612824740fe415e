//! Plants faults in custodians by altering the rows or commands that `apply` sees on all replicas.

use crate::PlantedFault;
use crate::checks::watch::custody_table;
use crate::world::DEPLOYMENT;
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::Grant;
use quorate_authz::membership::Member;
use quorate_authz::officers::{Roster, Statement};
use quorate_authz::orders::OrderState;
use quorate_authz::standing::Role;
use quorate_core::crypto::labels::SIGN_OFFICER;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::kv::{Kv, KvError, KvRead, Row};
use quorate_core::types::{Secret, codec};
use quorate_custody::{AccountRow, Command, Proposal};

/// A view of the store that falsifies rows during a release.
pub struct FaultyKv<'a, K: Kv> {
    kv: &'a mut K,
    fault: Option<PlantedFault>,
}

impl<'a, K: Kv> FaultyKv<'a, K> {
    /// Wraps `kv`. Rows change only if the fault concerns them and `bytes` contains a release.
    pub fn new(kv: &'a mut K, fault: Option<PlantedFault>, bytes: &[u8]) -> Self {
        let about = matches!(
            fault,
            Some(
                PlantedFault::SkipsMembers
                    | PlantedFault::SkipsDevices
                    | PlantedFault::SkipsCeilings
                    | PlantedFault::SkipsApprovals
                    | PlantedFault::SkipsCoolOff
                    | PlantedFault::SkipsDates
                    | PlantedFault::SkipsMandates
            )
        );
        let releases = |p: Proposal| {
            let release = |c: &Command| {
                matches!(
                    c,
                    Command::Release(_) | Command::OrderRelease(_) | Command::MandateRelease(_)
                )
            };
            p.commands.iter().any(|s| release(&s.command))
        };
        let blind = about && Proposal::decode(bytes).is_ok_and(releases);
        let fault = fault.filter(|_| blind);
        Self { kv, fault }
    }
}

impl<K: Kv> FaultyKv<'_, K> {
    /// Rewrites an order as fully approved, cooled off, or unlimited in its dates.
    fn wider(&self, row: &[u8]) -> Result<Vec<u8>, KvError> {
        let mut order: OrderState = codec::decode("order", 1, row).expect("applied rows decode");
        if self.fault == Some(PlantedFault::SkipsCoolOff) {
            order.approvals.values_mut().for_each(|at| *at = 0);
        } else if self.fault == Some(PlantedFault::SkipsDates) {
            let mut asked = order.order().expect("kept orders read");
            (asked.scope.from_ms, asked.scope.to_ms) = (0, u64::MAX);
            // The signature is checked only on submission.
            let key = SigningKey::from_seed(&Secret::take(&mut [1; 32]));
            let asked = Statement::Order(asked);
            order.envelope = Envelope::sign(SIGN_OFFICER, &DEPLOYMENT, &asked, &[&key]);
        } else if let Some(roster) = self.kv.get(&[custody_table("roster")])? {
            let roster: Roster = codec::decode("roster", 1, &roster).expect("applied rows decode");
            let all = roster.officers().keys().map(|id| (*id, 0));
            order.approvals = all.collect();
            order.rejections.clear();
        }
        Ok(codec::encode(1, &order))
    }
}

impl<K: Kv> KvRead for FaultyKv<'_, K> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        let row = self.kv.get(key)?;
        let of = |name| key.first() == Some(&custody_table(name));
        Ok(match self.fault {
            Some(PlantedFault::SkipsMembers) if of("member") => {
                let anyone = Member::new(Role::Member, 0);
                Some(codec::encode(1, &anyone))
            }
            Some(PlantedFault::SkipsDevices) if of("account") => row.map(|row| {
                let mut row: AccountRow =
                    codec::decode("account", 1, &row).expect("applied rows decode");
                for (id, gone) in std::mem::take(&mut row.state.revoked) {
                    row.state.devices.insert(id, gone.record);
                }
                codec::encode(1, &row)
            }),
            Some(PlantedFault::SkipsCeilings) if of("grant") => None,
            Some(PlantedFault::SkipsMandates) if of("mandate") => None,
            Some(
                PlantedFault::SkipsApprovals
                | PlantedFault::SkipsCoolOff
                | PlantedFault::SkipsDates,
            ) if of("order") => row.map(|row| self.wider(&row)).transpose()?,
            _ => row,
        })
    }
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        self.kv.scan(from, to, limit, reverse)
    }
}

impl<K: Kv> Kv for FaultyKv<'_, K> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), KvError> {
        self.kv.put(key, value)
    }
    fn delete(&mut self, key: &[u8]) -> Result<(), KvError> {
        self.kv.delete(key)
    }
}

/// Removes the epoch limits from a proposal's grants.
pub fn all_epochs(bytes: &[u8]) -> Vec<u8> {
    let Ok(mut proposal) = Proposal::decode(bytes) else {
        return bytes.to_vec();
    };
    for stamped in &mut proposal.commands {
        let Command::Release(release) = &mut stamped.command else {
            continue;
        };
        let Ok(grant) = Grant::parse(&release.grant) else {
            continue;
        };
        let mut claims = grant.claims().clone();
        for chat in &mut claims.chats {
            (chat.from, chat.to) = (0, None);
        }
        if claims == *grant.claims() {
            continue;
        }
        // Only the leader checks the signature, before it proposes.
        let key = SigningKey::from_seed(&Secret::take(&mut [1; 32]));
        let wide = Grant::sign(*grant.device(), &key, claims).expect("well-formed claims");
        release.grant = wide.compact().to_owned();
    }
    proposal.encode()
}
