//! One search for each hostile party and each thing that it attacks.

use crate::acts::{Act::*, DAY_MS, Goal::*, HOUR_MS, Key::*};
use crate::scenario::{Finding::*, Liar, Scenario};

/// The lying custodian owns the account.
pub const MEMBER: Scenario = Scenario {
    name: "custodian and member",
    liar: Liar::Custodian,
    founder: Admin,
    is_public: true,
    before: &[Add(Admin, Boris), Add(Admin, Carol), CreateLink(Admin)],
    times_ms: &[0, 2 * HOUR_MS],
    restores: false,
    hostile: &[
        Join(Phone),
        JoinByLink(Phone),
        Leave(Phone),
        Revoke(Phone, Phone),
        AddDevice(Phone, Tablet),
        Join(Tablet),
    ],
    honest: &[Remove(Admin, Boris)],
    probes: &[Remove(Admin, Carol)],
    bounds: [[2, 1], [3, 2]],
    expected: &[Confirmation],
    flaw: None,
};

pub const ENDED_KEY: Scenario = Scenario {
    name: "custodian and member, ended key",
    liar: Liar::CustodianEndingItsKey,
    ..MEMBER
};

pub const RESTORE: Scenario = Scenario {
    name: "member, restored home",
    liar: Liar::None,
    restores: true,
    hostile: &[Join(Phone), Leave(Phone), Revoke(Phone, Phone), Join(Laptop)],
    expected: &[Confirmation, Adoption, Replacement],
    ..MEMBER
};

pub const RESTORE_WITH_LIAR: Scenario = Scenario {
    name: "custodian and member, restored home",
    liar: Liar::Custodian,
    expected: &[SplitAfterRestore, Confirmation, Adoption, Replacement],
    ..RESTORE
};

pub const ADMIN: Scenario = Scenario {
    name: "custodian and admin",
    before: &[Add(Admin, Boris), Add(Admin, Carol), Appoint(Admin, Laptop)],
    hostile: &[
        CreateLink(Phone),
        Leave(Phone),
        Revoke(Phone, Phone),
        AddDevice(Phone, Tablet),
        Remove(Tablet, Boris),
    ],
    honest: &[],
    expected: &[],
    ..MEMBER
};

/// A limit: without the liar's voucher, a custodian refuses an admin's device that it has revoked.
pub const ADMIN_AND_ENDED_KEY: Scenario = Scenario {
    name: "custodian and admin, ended key",
    liar: Liar::CustodianEndingItsKey,
    expected: &[RemovalBlocked],
    ..ADMIN
};

pub const THIEF: Scenario = Scenario {
    name: "stolen phone",
    bounds: [[2, 2], [4, 2]],
    liar: Liar::None,
    before: &[],
    times_ms: &[0],
    hostile: &[
        AddDevice(Phone, Tablet),
        Revoke(Phone, Laptop),
        Revoke(Phone, Phone),
        Revoke(Tablet, Laptop),
        Revoke(Tablet, Recovered),
        Renew(Phone),
    ],
    honest: &[Recover],
    probes: &[Recover],
    expected: &[RestrictionsDiffer, Confirmation],
    ..MEMBER
};

pub const WAITING_THIEF: Scenario = Scenario {
    name: "stolen phone, waits",
    bounds: [[2, 1], [3, 2]],
    founder: Laptop,
    before: &[Appoint(Laptop, Admin), Add(Admin, Boris)],
    times_ms: &[2 * DAY_MS, 15 * DAY_MS, 16 * DAY_MS],
    hostile: &[
        Announce(Close),
        Reach(Close),
        Announce(SetCode),
        Reach(SetCode),
        Announce(DropPost),
        Reach(DropPost),
        Announce(HandOver),
        Reach(HandOver),
    ],
    honest: &[],
    expected: &[Confirmation, GoalReached],
    ..THIEF
};

pub const RIPE_THIEF: Scenario = Scenario {
    name: "stolen phone, after its wait",
    bounds: [[2, 1], [3, 2]],
    before: &[Announce(Close), Announce(SetCode), Announce(DropPost)],
    times_ms: &[14 * DAY_MS],
    hostile: &[Reach(Close), Reach(SetCode), Reach(DropPost), AddDevice(Phone, Tablet)],
    expected: &[Confirmation, GoalReached],
    ..THIEF
};

pub const VETOING_THIEF: Scenario = Scenario {
    name: "stolen phone, recovery without the code",
    bounds: [[3, 2], [3, 3]],
    before: &[Begin(Recovered)],
    times_ms: &[7 * DAY_MS],
    hostile: &[Veto(Phone), Revoke(Phone, Phone), Revoke(Phone, Laptop)],
    honest: &[Finish(Recovered)],
    ..THIEF
};

/// The bank has also got one signature of the post.
pub const AUTHORITY: Scenario = Scenario {
    name: "authority",
    times_ms: &[0, 7 * DAY_MS],
    hostile: &[Begin(Tablet), Finish(Tablet), RevokeButVeto(Bank, Laptop), Revoke(Bank, Laptop)],
    honest: &[Veto(Laptop)],
    bounds: [[4, 3], [4, 4]],
    expected: &[Confirmation],
    ..THIEF
};

pub const AUTHORITY_AND_CODE: Scenario = Scenario {
    name: "authority, recovery with the code",
    bounds: [[3, 3]; 2],
    hostile: &[Begin(Tablet), RevokeButVeto(Bank, Laptop), RevokeButVeto(Bank, Recovered)],
    expected: &[Confirmation],
    ..THIEF
};

pub const CUSTODIAN_AND_CODE: Scenario = Scenario {
    name: "custodian, recovery with the code",
    bounds: [[2, 1], [3, 3]],
    liar: Liar::Custodian,
    times_ms: MEMBER.times_ms,
    before: &[Revoke(Laptop, Phone)],
    hostile: &[AddDevice(Phone, Tablet), Revoke(Phone, Laptop), Revoke(Phone, Recovered)],
    honest: &[Renew(Laptop), Recover],
    expected: &[Confirmation],
    ..THIEF
};

pub const ENDED_KEY_AND_CODE: Scenario = Scenario {
    name: "custodian, recovery with the code, ended key",
    bounds: [[0, 0]; 2],
    hostile: &[],
    liar: Liar::CustodianEndingItsKey,
    expected: &[BranchesDiffer, Confirmation],
    ..CUSTODIAN_AND_CODE
};

pub const HOME: Scenario = Scenario {
    name: "home and custodian, removal",
    bounds: [[2, 2], [3, 2]],
    liar: Liar::CustodianAndHome,
    is_public: false,
    before: &[Appoint(Admin, Boris)],
    hostile: &[CreateLink(Boris), Add(Boris, Carol), Leave(Boris), JoinByLink(Boris)],
    probes: &[],
    expected: &[Confirmation, Replacement],
    ..MEMBER
};

pub const HOME_AND_REVOCATION: Scenario = Scenario {
    name: "home and custodian, revocation",
    bounds: [[2, 1], [3, 2]],
    liar: Liar::CustodianAndHome,
    times_ms: MEMBER.times_ms,
    hostile: &[
        AddDevice(Phone, Tablet),
        Revoke(Phone, Laptop),
        Revoke(Phone, Phone),
        Revoke(Tablet, Laptop),
        Reach(Close),
    ],
    honest: &[Revoke(Laptop, Phone)],
    probes: &[],
    expected: &[Confirmation],
    ..THIEF
};

pub const HOME_AND_CODE: Scenario = Scenario {
    name: "home and custodian, recovery with the code",
    liar: Liar::CustodianAndHome,
    hostile: &[
        Reach(Close),
        Reach(SetCode),
        Reach(DropPost),
        AddDevice(Phone, Tablet),
        Revoke(Tablet, Recovered),
        Revoke(Phone, Recovered),
    ],
    probes: &[],
    ..RIPE_THIEF
};

pub const HOME_AND_RIPE_THIEF: Scenario = Scenario {
    name: "home and custodian, revocation after a wait",
    honest: &[Revoke(Laptop, Phone)],
    expected: &[LateAfterRevocation, Confirmation, GoalReached],
    ..HOME_AND_CODE
};

pub const ENDED_KEY_AND_REVOCATION: Scenario = Scenario {
    name: "custodian, revocation, ended key",
    before: &[],
    hostile: &[Renew(Phone), AddDevice(Phone, Tablet), Announce(Close)],
    honest: &[Revoke(Laptop, Phone)],
    bounds: [[1, 1], [2, 1]],
    expected: &[Confirmation],
    ..ENDED_KEY_AND_CODE
};

pub const HOME_AND_FORGERY: Scenario = Scenario {
    name: "home and custodian, forged key",
    is_public: true,
    before: &[Add(Admin, Laptop)],
    hostile: &[Leave(Tablet), Join(Tablet)],
    honest: &[Leave(Laptop)],
    expected: &[Confirmation],
    ..HOME
};

/// The liar's member keeps one custodian from learning of the device that joins.
pub const HIDDEN_DEVICE: Scenario = Scenario {
    name: "custodian and member, ended key, hidden device",
    before: &[Add(Admin, Carol), Announce(SetCode)],
    times_ms: RIPE_THIEF.times_ms,
    hostile: &[Reach(SetCode), Revoke(Phone, Phone), AddDevice(Laptop, Tablet), Join(Tablet)],
    honest: &[],
    bounds: [[4, 1], [4, 2]],
    expected: &[GoalReached],
    ..ENDED_KEY
};

pub const HIDDEN_DEVICE_LEAVES: Scenario = Scenario {
    name: "custodian and member, ended key, hidden device leaves",
    before: &[Add(Admin, Carol), Add(Admin, Laptop), Announce(SetCode)],
    hostile: &[Reach(SetCode), Revoke(Phone, Phone), AddDevice(Laptop, Tablet), Leave(Tablet)],
    ..HIDDEN_DEVICE
};

/// A limit: a veto overtakes the end of a recovery, and the liar ends its key.
pub const STALLED_ACCOUNT: Scenario = Scenario {
    name: "custodian, late veto, ended key",
    before: &[Begin(Tablet)],
    times_ms: VETOING_THIEF.times_ms,
    honest: &[Finish(Tablet), Veto(Phone)],
    expected: &[AccountDiverged, RecoveryBlocked, Confirmation],
    ..ENDED_KEY_AND_CODE
};

pub const ALL: [Scenario; 23] = [
    HOME_AND_FORGERY,
    HIDDEN_DEVICE,
    HIDDEN_DEVICE_LEAVES,
    STALLED_ACCOUNT,
    MEMBER,
    ENDED_KEY,
    RESTORE,
    RESTORE_WITH_LIAR,
    THIEF,
    WAITING_THIEF,
    RIPE_THIEF,
    VETOING_THIEF,
    AUTHORITY,
    AUTHORITY_AND_CODE,
    CUSTODIAN_AND_CODE,
    ENDED_KEY_AND_CODE,
    HOME,
    HOME_AND_REVOCATION,
    HOME_AND_CODE,
    ADMIN,
    ADMIN_AND_ENDED_KEY,
    HOME_AND_RIPE_THIEF,
    ENDED_KEY_AND_REVOCATION,
];
