//! What the people in a run know from the answers that they got. Invariants compare it with facts.
//!
//! A command that failed may still have had its effect. The model then promises neither outcome.

use crate::deployment::{ALL_DATES, DAY_MS, HOUR_MS, MINUTE_MS};
use quorate_authz::officers::DocumentHash;
use quorate_client::Inbox;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, KeyId, OfficerId, RequestId};
use quorate_deployment::pki::charter::Charter;
use quorate_node::embedded::FalseShares;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// An index into [`Model::users`].
pub type UserNo = usize;
/// An index into [`Model::chats`].
pub type ChatNo = usize;

pub struct User {
    pub name: String,
    pub account: String,
    /// The home of the account's region, which has its drafts and contacts.
    pub home: &'static str,
    /// The directory with the key of the device in use.
    pub keystore: String,
    /// The file with the recovery code.
    pub code_file: String,
    /// Whether the account can still act.
    pub is_active: bool,
    /// The keystore of a recovery that waits, and when it began.
    pub recovery: Option<(String, u64)>,
}

/// What has happened to one home.
#[derive(Default)]
pub struct Home {
    /// When the newest complete backup began.
    pub backup_ms: Option<u64>,
    /// Whether custodians may know of a takeover.
    pub has_takeover: bool,
    /// When it last got old disks.
    pub rolled_back_ms: Option<u64>,
    /// When the latest restore ended, unless an audit has listed it.
    pub restore_ms: Option<u64>,
    /// The commands that entered disclosures of metadata.
    pub disclosures: Vec<String>,
    /// The periods whose receipts it has lost by going back to old disks.
    pub lost_uptimes_ms: Vec<Range<u64>>,
    /// Whether its old disks are from before the end of a move or a refresh.
    pub has_lost_move: bool,
    /// Whether nodes were added or removed. With empty disks, they would not form a cluster.
    pub has_other_nodes: bool,
}

impl Home {
    /// Whether it has a backup, and has not gone back to old disks.
    pub fn is_restorable(&self) -> bool {
        self.backup_ms.is_some() && self.rolled_back_ms.is_none()
    }
}

/// An account with a recovery code. It has no chats, and its device is never renewed.
pub struct DormantAccount {
    pub account: AccountId,
    pub device: SigningKey,
    pub code: SigningKey,
    pub used_code: Option<SigningKey>,
    pub seen_ms: u64,
}

/// A device that its owner has revoked, and whose key somebody else now has.
#[derive(Clone)]
pub struct LostDevice {
    pub owner: UserNo,
    pub keystore: String,
    pub added_ms: u64,
    pub revoked_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It was acknowledged, and must be readable.
    Kept,
    /// It may or may not be readable.
    Unsure,
    /// Its deletion was acknowledged.
    Deleted { at_ms: u64 },
}

/// One revision of a message, or a file.
#[derive(Clone)]
pub struct Item {
    /// Its content and, for a file, its name. No other item contains this text.
    pub text: String,
    /// `None` if the home has not named it, or may have given its id to another item.
    pub id: Option<String>,
    pub is_file: bool,
    pub author: UserNo,
    pub written_ms: u64,
    /// When the home acknowledged its first revision, if it did.
    pub stored_ms: Option<u64>,
    pub fate: Fate,
    /// The earliest and the latest time at which a timer ends it.
    pub expires_ms: [Option<u64>; 2],
}

impl Item {
    /// Whether it must be readable, and no timer can end it.
    pub fn is_kept_for_good(&self) -> bool {
        self.fate == Fate::Kept && self.expires_ms[0].is_none()
    }

    /// Whether a command that began at `began_ms` must show it, unless a timer has ended it.
    pub fn is_kept_since(&self, began_ms: u64) -> bool {
        self.fate == Fate::Kept && self.written_ms <= began_ms
    }

    /// Returns the option that opens its key. The last three weeks need none.
    pub fn dates(&self) -> &'static str {
        if self.written_ms + 21 * DAY_MS < crate::machine::now_ms() { ALL_DATES } else { "" }
    }

    /// Returns the command of `quorate` for items of this kind.
    pub fn noun(&self) -> &'static str {
        if self.is_file { "object" } else { "message" }
    }
}

/// One value of a draft or a contact.
#[derive(Clone)]
pub struct Setting {
    pub user: UserNo,
    /// The draft's chat, or the contact's account.
    pub key: String,
    /// The draft's text, or the contact's name. No other value contains it.
    pub value: String,
    pub written_ms: u64,
    pub fate: Fate,
}

/// An acknowledged `chat clear` or `chat delete` that an admin may still be able to cancel.
pub struct PendingDeletion {
    pub id: String,
    pub ends_chat: bool,
    /// The chat's items as they would be without it. They are a prefix of [`Chat::items`].
    pub items: Vec<Item>,
}

#[derive(Default)]
pub struct Chat {
    pub id: String,
    pub title: String,
    pub home: &'static str,
    /// Never leaves and hides nothing, and so must be able to read everything.
    pub creator: UserNo,
    pub is_group: bool,
    pub created_ms: u64,
    /// Whether users still use the chat, and expect their messages to stay.
    pub is_live: bool,
    /// The users who are certainly members, without the creator.
    pub members: BTreeSet<UserNo>,
    /// The users who may be members, with the creator.
    pub possible_members: BTreeSet<UserNo>,
    /// For users who came without history, a time before their latest membership began.
    pub starts_ms: BTreeMap<UserNo, u64>,
    pub admins: BTreeSet<UserNo>,
    /// Whether the creator has ever tried to appoint an admin.
    pub may_have_admins: bool,
    /// Whether the creator has ever tried to turn the admin list on.
    pub may_keep_removed: bool,
    /// Users whose membership may have ended since their inbox was last synced as a member.
    pub may_have_lost_mark: BTreeSet<UserNo>,
    /// It was created as a public group, and nobody has tried to make it private.
    pub is_public: bool,
    /// Whether it certainly allows subscribers.
    pub has_subscribers: bool,
    pub may_have_subscribers: bool,
    pub items: Vec<Item>,
    /// The timer that is certainly set.
    pub ttl_ms: Option<u64>,
    /// The shortest timer that may be set.
    pub shortest_ttl_ms: Option<u64>,
    /// A request to clear the chat may still arrive.
    pub may_be_cleared: bool,
    /// A hostile home has put the chat's state beyond any promise.
    pub is_forfeit: bool,
    pub held_until_ms: u64,
    /// The custodians that were ever asked to hold it.
    pub holders: BTreeSet<&'static str>,
    /// A time after all custodians had decided on a hold, and the texts that it had then.
    pub preserved: Option<(u64, Vec<String>)>,
    /// Users who may have a deletion that is not yet unreadable.
    pub deleters: BTreeSet<UserNo>,
    /// Users whose mandates may have ended with a membership, a role or a device.
    pub may_have_lost_rights: BTreeSet<UserNo>,
    /// When the deletion of the whole chat was acknowledged.
    pub deleted_ms: Option<u64>,
    /// Its latest pending deletion.
    pub pending: Option<PendingDeletion>,
    /// Unreadable deletions whose keys were looked for at the custodians.
    pub compared_deletions: BTreeSet<String>,
    /// For each deletion or ended key, at how many inspections it has been found waiting.
    pub waiting_deletions: BTreeMap<String, u32>,
    /// Unusual events, which a violation names to help find its cause.
    pub incidents: BTreeSet<&'static str>,
}

impl Chat {
    /// Whether `user` may have the right to read, as a member or as a subscriber.
    pub fn may_be_read_by(&self, user: UserNo) -> bool {
        self.may_have_subscribers || self.possible_members.contains(&user)
    }

    /// Whether anybody may be able to join, and so to read the history.
    pub fn may_be_public(&self) -> bool {
        self.is_public || self.may_have_subscribers
    }

    /// Withdraws the promise that the items which match `is_affected` are readable.
    pub fn doubt(&mut self, is_affected: impl Fn(&Item) -> bool) {
        for item in self.all_items().filter(|i| i.fate == Fate::Kept && is_affected(i)) {
            item.fate = Fate::Unsure;
        }
    }

    pub fn forfeit(&mut self) {
        self.is_forfeit = true;
        self.doubt(|_| true);
    }

    /// Returns the items, and what a cancellation would make of them.
    fn all_items(&mut self) -> impl Iterator<Item = &mut Item> {
        self.items.iter_mut().chain(self.pending.iter_mut().flat_map(|p| &mut p.items))
    }

    /// Records a request to delete the items that match `is_named`, and whether it succeeded.
    pub fn delete(&mut self, by: UserNo, is_done: bool, is_named: impl Fn(&Item) -> bool) {
        self.deleters.insert(by);
        self.doubt(&is_named);
        for item in self.items.iter_mut().filter(|i| is_done && i.id.is_some() && is_named(i)) {
            (item.id, item.fate) = (None, Fate::Deleted { at_ms: crate::machine::now_ms() });
        }
    }

    /// Records that the home has gone back to its state at `state_ms`.
    pub fn rewind_to(&mut self, state_ms: u64) {
        self.is_live &= self.created_ms <= state_ms;
        self.ttl_ms = None;
        self.doubt(|item| item.written_ms > state_ms);
        self.all_items().filter(|i| i.fate != Fate::Kept).for_each(|item| item.id = None);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MoveStage {
    Started,
    Finished,
    /// The old custodian has also left the deployment.
    Left,
}

/// The replacement of a custodian by the spare one.
pub struct Replacement {
    pub old: &'static str,
    pub is_lost: bool,
    /// Its officers have decided to leave, and an audit has fetched its log since.
    pub has_ended_log: bool,
    pub stage: MoveStage,
    /// The homes whose move has not been seen to finish.
    pub moving: BTreeSet<&'static str>,
    /// At how many inspections the move has been found waiting.
    pub waits: u32,
}

#[derive(Clone)]
pub struct Order {
    pub id: String,
    pub file: String,
    pub chats: Vec<ChatNo>,
    /// Whether the officers of enough custodians may have approved it.
    pub may_be_approved: bool,
    /// Whether the officers of all custodians have.
    pub is_approved: bool,
    /// The end of its dates.
    pub to_ms: u64,
    pub opened_ms: u64,
}

/// A copy of the disks of all nodes of a cluster.
#[derive(Clone)]
pub struct DiskImage {
    pub cluster: &'static str,
    pub dir: String,
    pub taken_ms: u64,
    pub taken_uptime_ms: u64,
    /// Whether the home had moved its shares away from a replaced custodian.
    pub has_moved: bool,
    /// The entries in a custodian's log then. `None` for a home.
    pub log_size: Option<u64>,
}

/// What the operator of a custodian has last asked of its archive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ArchiveState {
    On,
    Off,
    /// The command failed, or the custodian has got old disks since.
    Unsure,
}

/// A share that the hostile home received, and the log entry that its receipt names.
pub struct Release {
    pub custodian: &'static str,
    pub key: KeyId,
    pub request: RequestId,
    pub entry: u64,
}

/// What a finding must cite to be about a certain event.
#[derive(Clone)]
pub enum Citation {
    /// An entry for this request, in any log.
    Request(RequestId),
    /// One of these entries of a custodian.
    Entries(&'static str, Range<u64>),
    /// An entry for which this program has made up a receipt, in a custodian's name.
    FalseReceipt(&'static str, Rc<OnceCell<Arc<FalseShares>>>),
    /// One of these keys.
    Keys(Vec<KeyId>),
    /// A key at this custodian that one of these has replaced.
    Successors(&'static str, Vec<KeyId>),
    /// One of these deletion statements.
    Deletions(Vec<quorate_core::types::StatementHash>),
    /// This party, and a time in this period.
    Time(&'static str, Range<u64>),
    /// This home, and the date that it gave to a disclosure.
    Disclosure(&'static str, u64),
    /// This home, and the policy that the replacement of a custodian has ended.
    FirstPolicy(&'static str),
    /// This custodian, and an earlier checkpoint of its log with one of these sizes.
    Checkpoint(&'static str, Range<u64>),
    /// Another custodian's acceptance of a rollback of this custodian's log.
    Acceptance(&'static str),
}

/// A breach of the rules that an audit must report.
pub struct Misdeed {
    pub what: String,
    /// One of these findings must report it.
    pub codes: &'static [&'static str],
    pub citation: Citation,
    /// The party whose disks have the proof.
    pub witness: &'static str,
    /// Audits before this time need not report it.
    pub due_ms: u64,
}

impl Misdeed {
    pub fn hidden_release(home: &str) -> String {
        format!("{home} hid a release")
    }
}

/// A block, a ban or a takedown.
#[derive(Clone, Default)]
pub struct Restriction {
    pub name: String,
    /// The homes that must keep it.
    pub homes: Vec<&'static str>,
    /// The user who imposed it, or `None` for the home's operator.
    pub by: Option<UserNo>,
    pub target: UserNo,
    pub is_block: bool,
    /// Commands of `target` that must fail.
    pub forbidden: Vec<String>,
    /// The command of `by` that ends it.
    pub lift: String,
    /// Whether it was acknowledged, and nothing can have ended it.
    pub is_in_force: bool,
    pub since_ms: u64,
}

/// The honest revisions of the charter, and how far each company has followed them.
#[derive(Default)]
pub struct Charters {
    /// Oldest first.
    pub revisions: Vec<Charter>,
    /// The home that wrote the newest one.
    pub author: &'static str,
    /// Each custodian, with each honest revision that a quorum of its officers has signed.
    pub signed: BTreeSet<(&'static str, DocumentHash)>,
    /// The companies that have yet to accept the newest revision.
    pub behind: BTreeSet<&'static str>,
    /// The number of the revision that was last seen in effect at each custodian.
    pub in_effect: BTreeMap<&'static str, u64>,
    /// The officers that each custodian had first. No action changes them.
    pub officers: BTreeMap<&'static str, Vec<OfficerId>>,
}

impl Charters {
    pub fn newest(&self) -> &Charter {
        self.revisions.last().unwrap()
    }
}

#[derive(Default)]
pub struct Model {
    pub charters: Charters,
    pub homes: BTreeMap<&'static str, Home>,
    pub users: Vec<User>,
    pub dormant: Option<DormantAccount>,
    pub lost_devices: Vec<LostDevice>,
    pub chats: Vec<Chat>,
    /// The rows of each home that one device of a user keeps between syncs.
    pub inboxes: BTreeMap<(UserNo, &'static str), Inbox>,
    pub settings: Vec<Setting>,
    /// Freezes that were confirmed, and that nobody has tried to end. `None` means all chats.
    pub freezes: BTreeSet<(&'static str, Option<ChatNo>)>,
    pub may_be_frozen: bool,
    pub orders: Vec<Order>,
    pub restrictions: Vec<Restriction>,
    /// The directories that `order execute` wrote.
    pub order_results: Vec<String>,
    /// The home and the order's id of each execution that failed. It may have opened some keys.
    pub failed_executions: Vec<(&'static str, String)>,
    pub replacement: Option<Replacement>,
    /// The one custodian that may have lost shares. A second one would lose data by design.
    pub damaged_custodian: Option<&'static str>,
    /// When a restore drill decrypted messages, unless an audit has followed.
    pub drill_ms: Option<u64>,
    pub images: Vec<DiskImage>,
    /// The custodians that have ever tried to archive.
    pub archives: BTreeMap<&'static str, ArchiveState>,
    /// How many entries were archived when each log was last read as a whole, and the time.
    pub checked_archives: BTreeMap<&'static str, (Option<u64>, u64)>,
    /// The buckets that are down until the incidents end.
    pub failed_buckets: Vec<std::path::PathBuf>,
    /// The home that the nodes of its restored copy belong to.
    pub copied_home: &'static str,
    /// The party that is hostile until the incidents end.
    pub hostile: Option<&'static str>,
    /// Grants that the hostile home has seen, with their chats and the time.
    pub seen_grants: Vec<(String, ChatNo, u64)>,
    pub releases: Vec<Release>,
    pub misdeeds: Vec<Misdeed>,
    /// The codes of the findings that an event explains, and what they must cite.
    pub excuses: Vec<(&'static [&'static str], Citation)>,
    /// The keys of which officers have tried to shred a share.
    pub shredded_keys: Vec<KeyId>,
    /// The name of each report, proof and result, and the command that verifies it.
    pub evidence: Vec<(String, String)>,
    /// The custodians have heard of all deletions before this time.
    pub settled_ms: u64,
    pub is_changing_nodes: bool,
    /// The deletions that the home has not finished, each with the keys that still open it.
    pub waiting_deletions:
        BTreeMap<quorate_core::types::StatementHash, Vec<quorate_core::types::KeyId>>,
    /// The keys that the custodians could open before the latest audit.
    pub openable_keys: Vec<KeyId>,
    /// The statements that only the hostile home has used.
    pub misused_deletions: BTreeSet<quorate_core::types::StatementHash>,
    /// For the text of each misdeed that undid a deletion, the keys that its chat had then.
    pub undone_deletions: BTreeMap<String, Vec<quorate_core::types::KeyId>>,
    /// Unusual events of the whole deployment.
    pub incidents: BTreeSet<&'static str>,
    pub devices_renewed_ms: u64,
    pub operators_renewed_ms: u64,
    pub statement_keys_renewed_ms: u64,
    pub issuing_keys_renewed_ms: u64,
    pub auditor_admitted_ms: u64,
}

impl Model {
    pub fn home_mut(&mut self, home: &str) -> &mut Home {
        self.homes.get_mut(home).unwrap()
    }

    pub fn is_rolled_back(&self, home: &str) -> bool {
        self.homes[home].rolled_back_ms.is_some()
    }

    pub fn has_rolled_back_home(&self) -> bool {
        self.homes.keys().any(|home| self.is_rolled_back(home))
    }

    /// Whether a home has yet to finish the move. After a restore, that can outlast the old custodian.
    pub fn is_moving(&self) -> bool {
        self.replacement.as_ref().is_some_and(|replacement| !replacement.moving.is_empty())
    }

    pub fn chats_of(&mut self, home: &'static str) -> impl Iterator<Item = &mut Chat> {
        self.chats.iter_mut().filter(move |chat| chat.home == home)
    }

    /// Ends the restrictions that `home` has lost by going back to its state at `state_ms`.
    pub fn doubt_restrictions(&mut self, home: &'static str, state_ms: u64) {
        let of_home = self.restrictions.iter_mut().filter(|r| r.homes.contains(&home));
        of_home.for_each(|r| r.is_in_force &= r.since_ms < state_ms);
    }

    /// Withdraws the promise that `home` still has the drafts and contacts from after `state_ms`.
    pub fn doubt_settings(&mut self, home: &str, state_ms: u64) {
        let is_affected = |s: &&mut Setting| {
            s.fate == Fate::Kept && s.written_ms > state_ms && self.users[s.user].home == home
        };
        self.settings.iter_mut().filter(is_affected).for_each(|s| s.fate = Fate::Unsure);
    }

    /// Withdraws the promise that the deletions which custodians may not know yet survive `home`.
    pub fn doubt_recent_deletions(&mut self, home: &'static str) {
        let is_recent = |at_ms: u64| at_ms > self.settled_ms;
        let doubt = |fate: &mut Fate| {
            if matches!(*fate, Fate::Deleted { at_ms } if is_recent(at_ms)) {
                *fate = Fate::Unsure;
            }
        };
        for chat in self.chats.iter_mut().filter(|chat| chat.home == home) {
            chat.deleted_ms.take_if(|ms| is_recent(*ms));
            chat.all_items().for_each(|item| doubt(&mut item.fate));
        }
        let settings = self.settings.iter_mut().filter(|s| self.users[s.user].home == home);
        settings.for_each(|setting| doubt(&mut setting.fate));
    }

    /// Stops expecting the findings that need entries of this custodian's log, which it has lost.
    pub fn forget_misdeeds_of(&mut self, custodian: &'static str) {
        self.misdeeds.retain(|misdeed| misdeed.witness != custodian);
    }

    /// Adapts what audits must say about earlier rollbacks, now that `home` has disks from `state_ms`.
    ///
    /// These disks may bring back what was lost. Otherwise one finding can cover both losses.
    pub fn merge_rollbacks(&mut self, home: &str, state_ms: u64, until_ms: u64) {
        self.misdeeds.retain_mut(|misdeed| match &mut misdeed.citation {
            _ if misdeed.witness != home => true,
            Citation::Time(_, lost) if !(lost.start + MINUTE_MS..lost.end).contains(&state_ms) => {
                lost.end = until_ms;
                true
            }
            _ => false,
        });
    }

    /// Stops expecting a finding for hidden releases whose receipts would be lost anyway.
    pub fn forget_hidden_releases(&mut self, home: &str, lost_from_ms: u64) {
        // They are due after a day, and the audit allows for clocks that differ.
        let due_ms = lost_from_ms + DAY_MS - 3 * HOUR_MS;
        self.misdeeds.retain(|m| m.what != Misdeed::hidden_release(home) || m.due_ms < due_ms);
    }
}
