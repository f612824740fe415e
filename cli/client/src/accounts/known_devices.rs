//! Remembers who added each device, so that a revocation needs no answer from the home.
//!
//! A revocation also ends the devices that its target added, except those that it lists.

use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, AccountPayload, Restrict, device_id, keeps_for};
use quorate_core::types::DeviceId;
use quorate_protocol::api::registry::Account;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What has been learned of an account's devices. It only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDevices {
    /// For each device that another one added: that other one.
    pub added_by: BTreeMap<DeviceId, DeviceId>,
    /// The devices whose revocation is in force, and keeps no device that is unknown here.
    pub revoked: BTreeSet<DeviceId>,
    /// The devices whose veto has ended.
    pub without_veto: BTreeSet<DeviceId>,
}

impl KnownDevices {
    /// Takes the prevailing answer of custodians that were asked directly.
    pub fn reported(views: &BTreeMap<String, Account>) -> Self {
        let mut reporters = BTreeMap::<(DeviceId, DeviceId), BTreeSet<&String>>::new();
        for (custodian, view) in views {
            for device in &view.devices {
                if let (Ok(id), Some(Ok(by))) =
                    (device.id.parse(), device.by.as_deref().map(str::parse))
                {
                    reporters.entry((id, by)).or_default().insert(custodian);
                }
            }
        }
        reporters.retain(|_, names| 2 * names.len() >= views.len());
        let added_by = BTreeMap::from_iter(reporters.into_keys());
        let [revoked, without_veto] = [false, true].map(|ends_veto| {
            let prevails = |id: &DeviceId| {
                let reports = views.values().filter(|view| match ends_veto {
                    true => view.restrictions.revoked.get(id) == Some(&true),
                    false => view.restrictions.has_finished(id),
                });
                reports.count() > views.len() / 2
            };
            BTreeSet::from_iter(added_by.keys().copied().filter(prevails))
        });
        Self { added_by, revoked, without_veto }
    }

    /// Records a statement that is in force, or an addition that this device signs.
    pub fn learn(&mut self, statement: &Envelope) {
        match statement.read_known("account statement") {
            Ok(AccountPayload::Statement(s)) => {
                if let AccountChange::AddDevice { public, by, .. } = s.change {
                    self.added_by.insert(device_id(&public), by);
                }
            }
            Ok(AccountPayload::Restriction(r)) => self.revoked.extend(r.change.device()),
            _ => {}
        }
    }

    /// Adds all that `other` knows.
    pub fn merge(&mut self, other: &Self) {
        self.added_by.extend(&other.added_by);
        self.revoked.extend(&other.revoked);
        self.without_veto.extend(&other.without_veto);
    }

    /// Revokes `device`, and spares those with a veto: first the `signer`, and revoked ones last.
    ///
    /// Sparing any other would also spare its additions that a home holds back.
    pub fn revocation(
        &self,
        device: DeviceId,
        signer: Option<DeviceId>,
        ends_veto: bool,
    ) -> Restrict {
        let mut spared = Vec::from_iter(self.added_by.keys().copied());
        spared.retain(|id| !self.without_veto.contains(id));
        spared.sort_by_key(|id| (Some(*id) != signer, self.revoked.contains(id)));
        Restrict::Revoke { device, keeps: keeps_for(&device, &spared, &self.added_by), ends_veto }
    }

    /// Returns the unrevoked devices that `device` added, directly or through others.
    pub fn descendants(&self, device: DeviceId) -> Vec<DeviceId> {
        let descends = |id: &DeviceId| {
            let line = std::iter::successors(self.added_by.get(id), |by| self.added_by.get(*by));
            line.take(self.added_by.len()).any(|by| *by == device)
        };
        self.added_by
            .keys()
            .copied()
            .filter(|id| !self.revoked.contains(id) && descends(id))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_additions_do_not_displace_the_signer_or_a_live_device() {
        let id = |n: u8| DeviceId([n; 32]);
        let additions = (1..=100).map(|n| (id(n), id(0))).chain([(id(200), id(100))]);
        let revoked = (1..=40).chain([100]).map(id).collect();
        let known = KnownDevices { added_by: additions.collect(), revoked, ..Default::default() };
        let Restrict::Revoke { keeps, .. } = known.revocation(id(0), Some(id(200)), true) else {
            panic!("a revocation")
        };
        assert_eq!([100, 41, 1].map(|n| keeps.contains(&id(n))), [true, true, false]);
        assert_eq!(known.descendants(id(0)).len(), 60);
    }

    #[test]
    fn a_revoked_device_is_kept_only_for_a_veto() {
        let id = |n: u8| DeviceId([n; 32]);
        let known = KnownDevices {
            added_by: [(1, 0), (2, 0), (3, 0), (4, 3)].map(|(n, by)| (id(n), id(by))).into(),
            revoked: [1, 2, 3].map(id).into(),
            without_veto: [1, 3].map(id).into(),
        };
        let (device, keeps) = (id(0), [2, 3].map(id).into());
        assert_eq!(
            known.revocation(device, None, true),
            Restrict::Revoke { device, keeps, ends_veto: true }
        );
    }
}
