//! The rows of the budgets. A custodian lists these tables among its own, and describes them there.

use quorate_core::types::table::Table;
use quorate_core::types::{AccountId, DeviceId, HomeId, NodeId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const BUDGET: Table<(u8, Spender), BucketRow> = Table::new(0x1a, "budget");
pub const ACCOUNT_BUCKET: Table<(AccountId, u8), BucketRow> = Table::new(0x1c, "account-budget");
pub const READER_BUCKET: Table<(AccountId, HomeId, u8), BucketRow> =
    Table::new(0x2f, "reader-budget");
pub const RELEASE_BUDGET: Table<(), u32> = Table::new(0x1d, "release-budget");
pub const EXTRA_BUDGET: Table<AccountId, ExtraBudgets> =
    Table::new(0x1e, "extra-budget").up_to(64 << 10);

/// Whose bucket of a [`Budget`](super::Budget) pays.
#[derive(Clone, Debug)]
pub enum Spender {
    /// All who have no bucket of their own.
    Anybody,
    Account(AccountId),
    Home(HomeId),
    HomeNode(HomeId, NodeId),
    /// A home's restore drills.
    Drills(HomeId),
    /// A home's moves of shares.
    Moves(HomeId),
    /// A home's checkpoints of its register.
    Register(HomeId),
    /// The releases for an account at one home.
    Reader(AccountId, HomeId),
    /// A home's requests to erase shares.
    Erasures(HomeId),
}

impl std::fmt::Display for Spender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Anybody => write!(f, "all callers"),
            Self::Account(account) => write!(f, "account {account}"),
            Self::Home(home) => write!(f, "home {home}"),
            Self::HomeNode(home, node) => write!(f, "node {node} of home {home}"),
            Self::Drills(home) => write!(f, "the drills of home {home}"),
            Self::Moves(home) => write!(f, "the moves of home {home}"),
            Self::Register(home) => write!(f, "the register of home {home}"),
            Self::Reader(account, home) => write!(f, "account {account} at home {home}"),
            Self::Erasures(home) => write!(f, "the erasures of home {home}"),
        }
    }
}

quorate_core::key_part! {
    enum Spender {
        Anybody = 0,
        Account(account) = 1,
        Home(home) = 2,
        HomeNode(home, node) = 3,
        Drills(home) = 4,
        Moves(home) = 5,
        Register(home) = 6,
        Reader(account, home) = 7,
        Erasures(home) = 8,
    }
}

#[derive(Serialize, Deserialize)]
pub struct BucketRow {
    /// Tokens times [`HOUR_MS`](super::HOUR_MS), so that refilling by the millisecond loses nothing.
    pub level: u64,
    pub time_ms: WallMs,
}

/// A token bucket that pays for an account's releases before its ordinary budget does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtraBudget {
    /// The entry in which the officers decided it.
    pub entry: u64,
    /// The device whose export it is for. Such a bucket never refills.
    pub exporter: Option<DeviceId>,
    /// The capacity, and for a raised budget also the hourly refill.
    pub keys: u32,
    pub until_ms: WallMs,
    pub level: u64,
    pub time_ms: WallMs,
}

/// An account's extra budgets, in the order in which they pay: that for an export, the raised one.
///
/// Each home has its own copy, so that it can neither see nor use up what the account has at others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtraBudgets {
    pub decided: [Option<ExtraBudget>; 2],
    /// The copies that have paid for a release.
    pub used: BTreeMap<HomeId, [Option<ExtraBudget>; 2]>,
}

impl ExtraBudgets {
    /// Lets the buckets refill from `max_ms` on, if they were last used later.
    pub fn cap_dates(&mut self, max_ms: WallMs) {
        for extra in self.used.values_mut().flatten().chain(&mut self.decided).flatten() {
            extra.time_ms = extra.time_ms.min(max_ms);
        }
    }
}
