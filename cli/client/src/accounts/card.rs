//! Account cards: what another machine must know of an account to sign the next statement about it.
//!
//! A device of the account or one of its identity authorities writes the card. It needs no signature: custodians
//! refuse statements that were signed on a wrong tip.

use super::known_devices::KnownDevices;
use crate::exit::Failure;
use crate::small_file::{self, FORMAT};
use quorate_core::types::{AccountId, AuthorityId, DeploymentId, DeviceId, StatementHash};
use quorate_protocol::api::registry::Account;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

/// Number and hash of the newest statement of an account or chat. The genesis has number 0.
pub type Tip = (u64, StatementHash);

/// An account's tip and identity authorities.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountCard {
    pub(super) format: u32,
    /// The account's deployment.
    pub deployment: DeploymentId,
    /// The account.
    pub account: AccountId,
    /// Number of its newest statement.
    pub number: u64,
    /// Its hash.
    pub hash: StatementHash,
    /// The account's identity authorities.
    pub authorities: BTreeSet<AuthorityId>,
    /// The device that wrote the card. Only it can approve a request that is made from it.
    pub writer: Option<DeviceId>,
    /// What it knows of the other devices.
    pub known: KnownDevices,
}

impl AccountCard {
    /// Makes a card from a custodian's record of the account.
    pub(crate) fn of(
        account: AccountId,
        deployment: DeploymentId,
        record: &Account,
    ) -> Result<Self, Failure> {
        let (number, known) = (record.number, KnownDevices::default());
        let hash = record.hash.parse().map_err(Failure::bad_answer)?;
        let ids = record.authorities.iter().map(|a| AuthorityId::new(a));
        let authorities = ids.collect::<Result<_, _>>().map_err(Failure::bad_answer)?;
        Ok(Self {
            format: FORMAT,
            deployment,
            account,
            number,
            hash,
            authorities,
            writer: None,
            known,
        })
    }

    /// The tip that the next statement must follow.
    pub fn tip(&self) -> Tip {
        (self.number, self.hash)
    }

    /// Reads a card.
    pub fn load(path: &Path) -> Result<Self, Failure> {
        small_file::load(
            path,
            "an account card",
            "`quorate device card` or `quorate identity card`",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_card_is_read_as_it_was_written_and_nothing_else_is_one() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("card.json");
        let card = AccountCard {
            format: FORMAT,
            deployment: DeploymentId([1; 16]),
            account: AccountId([2; 32]),
            number: 7,
            hash: StatementHash([3; 32]),
            authorities: [AuthorityId::new("id-ee").unwrap()].into(),
            writer: Some(DeviceId([4; 32])),
            known: KnownDevices::default(),
        };
        small_file::save(&path, &card).unwrap();
        assert_eq!(AccountCard::load(&path).unwrap(), card);
        let good = std::fs::read_to_string(&path).unwrap();
        for (from, to) in [
            ("\"format\":3", "\"format\":4"),
            ("\"number\":7", "\"number\":7,\"more\":1"),
            ("id-ee", "ID"),
            ("0303", "03"),
        ] {
            std::fs::write(&path, good.replacen(from, to, 1)).unwrap();
            assert!(AccountCard::load(&path).is_err(), "{from}");
        }
    }
}
