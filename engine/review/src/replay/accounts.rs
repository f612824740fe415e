//! Rebuilds devices and chat memberships from the statements in one log.
//!
//! The log contains every statement that a custodian bases its decisions on. A release to a device
//! or member that the log does not know means that the custodian runs modified software.

use super::disclosed_fields::DisclosedFields;
use quorate_authz::identity::{INACTIVITY_MONTHS, absence_ms};
use quorate_core::types::{AccountId, ChatId, DeviceId, WallMs};
use quorate_log::{ChainLink, Entry, EntryKind, LoggedName, OfficersStatement};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Accounts {
    /// The account statements seen so far. Repeated statements are logged but have no effect.
    accounts: BTreeSet<(AccountId, u64, LoggedName, Option<DeviceId>)>,
    /// The last statement number of each chat.
    chats: BTreeMap<ChatId, u64>,
    /// The state before each chat's newest statement, which a custodian can still replace.
    before_tip: BTreeMap<ChatId, BeforeTip>,
    /// `false` means revoked.
    devices: BTreeMap<(AccountId, DeviceId), bool>,
    /// The devices that only the closing of their account has revoked.
    ended_by_closing: BTreeSet<(AccountId, DeviceId)>,
    members: BTreeSet<(ChatId, AccountId)>,
    /// Members that left or were removed. A settlement can discard that statement.
    former: BTreeSet<(ChatId, AccountId)>,
    /// Accounts that left by themselves, and were not removed since.
    left: BTreeSet<(ChatId, AccountId)>,
    /// Accounts that were added as bots, and whether they still are. They are not in `members`.
    bots: BTreeMap<(ChatId, AccountId), bool>,
    /// Chats that have allowed subscribers, and whether they still do.
    subscribers: BTreeMap<ChatId, bool>,
    /// Chats of which officers chose a branch, so that numbers can repeat.
    settled: BTreeSet<ChatId>,
    activity: BTreeMap<AccountId, Activity>,
    closed: BTreeSet<AccountId>,
    /// Some statements are unreadable, so the absence of a device or member proves nothing.
    gaps: bool,
    /// The log was pruned, so a chain may start at any number.
    late: bool,
}

/// The values that statement `number` of a chat can have changed.
#[derive(Debug)]
struct BeforeTip {
    number: u64,
    /// Each account that it names: whether it was a member, had left, and was a bot.
    accounts: Vec<(AccountId, [bool; 3])>,
    allowed_subscribers: bool,
}

/// What allows an account to be closed.
#[derive(Debug, Default)]
struct Activity {
    seen_ms: WallMs,
    /// The log does not say which period the owner chose.
    chose_period: bool,
    signed_closing: bool,
}

/// Advances a chain if `number` is its next statement, and returns whether it did.
fn advance<K: Ord>(chains: &mut BTreeMap<K, u64>, chain: K, number: u64, late: bool) -> bool {
    let next = match chains.get(&chain) {
        None => number == 0 || late,
        Some(last) => last.checked_add(1) == Some(number),
    };
    if next {
        chains.insert(chain, number);
    }
    next
}

impl Accounts {
    pub(super) fn cap_dates(&mut self, max_ms: WallMs) {
        self.activity.values_mut().for_each(|of| of.seen_ms = of.seen_ms.min(max_ms));
    }

    pub(super) fn mark_pruned(&mut self) {
        self.gaps = true;
        self.late = true;
    }

    /// Applies an accepted statement, and returns whether it was new.
    pub(super) fn statement(
        &mut self,
        entry: &Entry,
        link: &ChainLink,
        fields: &DisclosedFields,
    ) -> bool {
        let (number, change) = (link.number, &link.change);
        match entry.kind() {
            EntryKind::AccountStatement => self.account(entry.time_ms, number, change, fields),
            _ => self.chat(number, change, fields),
        }
    }

    fn account(
        &mut self,
        at_ms: WallMs,
        number: u64,
        change: &LoggedName,
        fields: &DisclosedFields,
    ) -> bool {
        let Some(account) = fields.account(0) else {
            self.gaps = true;
            return false;
        };
        // After a fork, numbers repeat or skip, and a statement of any branch can count.
        let is_new = self.accounts.insert((account, number, change.clone(), fields.device(0)));
        if is_new && !matches!(change, LoggedName::Revoke | LoggedName::Veto) {
            let activity = self.activity.entry(account).or_default();
            activity.seen_ms = at_ms;
            activity.chose_period |= *change == LoggedName::SetInactivity;
            activity.signed_closing |= *change == LoggedName::Close;
        }
        let all = (account, DeviceId([0; 32]))..=(account, DeviceId([0xff; 32]));
        if is_new && *change == LoggedName::RecoverWithCode {
            // It overrides a closing on another branch, unless that is final.
            for device in Vec::from_iter(self.ended_by_closing.range(all).copied()) {
                self.ended_by_closing.remove(&device);
                self.devices.insert(device, true);
            }
        } else if is_new && *change == LoggedName::Close {
            for (device, live) in self.devices.range_mut(all) {
                self.ended_by_closing.extend(std::mem::take(live).then_some(*device));
            }
        }
        let live = match change {
            LoggedName::Genesis
            | LoggedName::AddDevice
            | LoggedName::Renew
            | LoggedName::RecoverFinish
            | LoggedName::RecoverWithCode => true,
            LoggedName::Revoke => false,
            _ => return is_new,
        };
        match fields.device(0) {
            None => self.gaps = true,
            Some(device) if live => _ = self.devices.entry((account, device)).or_insert(true),
            Some(device) => {
                self.devices.insert((account, device), false);
                self.ended_by_closing.remove(&(account, device));
            }
        }
        // After its own device, a statement names the others that it revokes.
        for revoked in (1..fields.device_count()).filter_map(|n| fields.device(n)) {
            self.devices.insert((account, revoked), false);
        }
        is_new
    }

    /// Closes an account. Returns `false` if the log proves that it was not due.
    pub(super) fn close(&mut self, entry: &Entry, fields: &DisclosedFields) -> bool {
        let Some(account) = fields.account(0) else {
            self.gaps = true;
            return true;
        };
        let is_due = self.activity.get(&account).map_or(self.gaps, |activity| {
            let [shortest, _, default] = INACTIVITY_MONTHS;
            let months = if activity.chose_period || self.gaps { shortest } else { default };
            activity.signed_closing
                || entry.time_ms.saturating_sub(activity.seen_ms) >= absence_ms(months)
        });
        !self.closed.insert(account) || is_due
    }

    /// Returns `false` if the log proves that a member of the chat has an open account.
    ///
    /// The log does not say which statements a settlement discarded, so it proves no membership then.
    pub(super) fn is_orphaned(&self, chat: &ChatId) -> bool {
        self.gaps
            || self.settled.contains(chat)
            || self.members_of(*chat).all(|account| self.closed.contains(account))
    }

    fn members_of(&self, chat: ChatId) -> impl Iterator<Item = &AccountId> {
        let all = (chat, AccountId([0; 32]))..=(chat, AccountId([0xff; 32]));
        self.members.range(all).map(|(_, account)| account)
    }

    /// Applies a decision of the officers. Settling a chat can undo removals.
    pub(super) fn settle(&mut self, statement: &OfficersStatement, fields: &DisclosedFields) {
        if statement.change == Some(LoggedName::SettleChat) {
            let chat = fields.chat(0);
            self.gaps |= chat.is_none();
            self.settled.extend(chat);
            if let Some(chat) = &chat {
                self.before_tip.remove(chat);
            }
            self.members.extend(self.former.iter().filter(|(of, _)| Some(*of) == chat));
            // The statement that made the chat private may be among the discarded ones.
            if let Some(allows) = chat.and_then(|chat| self.subscribers.get_mut(&chat)) {
                *allows = true;
            }
        }
    }

    /// Undoes statement `number` of a chat, if it is the newest.
    fn discard_tip(&mut self, chat: ChatId, number: u64) {
        let before = self.before_tip.remove(&chat).filter(|b| b.number == number && number > 0);
        let Some(before) = before else { return };
        self.chats.insert(chat, number - 1);
        self.subscribers.entry(chat).and_modify(|allows| *allows = before.allowed_subscribers);
        for (who, [was_member, had_left, was_bot]) in before.accounts {
            for (set, was_in) in [(&mut self.members, was_member), (&mut self.left, had_left)] {
                set.remove(&(chat, who));
                set.extend(was_in.then_some((chat, who)));
            }
            self.bots.entry((chat, who)).and_modify(|is_bot| *is_bot = was_bot);
        }
    }

    fn chat(&mut self, number: u64, change: &LoggedName, fields: &DisclosedFields) -> bool {
        let Some(chat) = fields.chat(0) else {
            self.gaps = true;
            return false;
        };
        if *change == LoggedName::ReplaceTip {
            self.discard_tip(chat, number);
            return false;
        }
        let gives_access = matches!(
            change,
            LoggedName::Add
                | LoggedName::AddMany
                | LoggedName::AddBot
                | LoggedName::Join
                | LoggedName::AllowSubscribers
        );
        let may_replace = self.settled.contains(&chat) && gives_access;
        if !advance(&mut self.chats, chat, number, self.late) && !may_replace {
            return false;
        }
        let accounts = Vec::from_iter(fields.accounts().flatten().map(|who| {
            let is_member = self.members.contains(&(chat, who));
            (who, [is_member, self.has_left(&chat, &who), self.is_bot(&chat, &who)])
        }));
        let allowed_subscribers = self.subscribers.get(&chat) == Some(&true);
        self.before_tip.insert(chat, BeforeTip { number, accounts, allowed_subscribers });
        if *change == LoggedName::Genesis {
            // A dialogue begins with two members.
            self.members.extend(fields.account(1).map(|partner| (chat, partner)));
            self.gaps |= fields.is_incomplete();
        }
        if *change == LoggedName::AddBot {
            self.bots.extend(fields.account(1).map(|bot| ((chat, bot), true)));
            self.gaps |= fields.is_incomplete();
        }
        let (who, comes) = match change {
            LoggedName::Genesis | LoggedName::Join => (fields.account(0), true),
            LoggedName::Leave => (fields.account(0), false),
            LoggedName::Add => (fields.account(1), true),
            LoggedName::Remove => (fields.account(1), false),
            LoggedName::AddMany => {
                for who in fields.accounts().skip(1).flatten() {
                    // It skips the accounts that are in the chat, so a bot stays a bot.
                    if !self.is_bot(&chat, &who) {
                        self.members.insert((chat, who));
                    }
                }
                self.gaps |= fields.is_incomplete();
                return true;
            }
            LoggedName::AllowSubscribers => {
                self.subscribers.insert(chat, true);
                return true;
            }
            // It must change the visibility, and a chat with subscribers is public.
            LoggedName::SetPublic => {
                self.subscribers.entry(chat).and_modify(|allows| *allows = false);
                return true;
            }
            _ => return true,
        };
        match (who, comes) {
            (None, _) => self.gaps = true,
            (Some(who), true) => drop(self.members.insert((chat, who))),
            (Some(who), false) => {
                self.bots.entry((chat, who)).and_modify(|is_bot| *is_bot = false);
                let member = self.members.take(&(chat, who));
                self.former.extend(member);
                self.left.remove(&(chat, who));
                self.left.extend(member.filter(|_| *change == LoggedName::Leave));
            }
        }
        true
    }

    /// Returns the reason if the log proves that a device may not act for an account.
    ///
    /// With `is_complete`, the log has a statement of each live device. A mandate outlasts the
    /// closing of its account.
    pub(super) fn refusal(
        &self,
        account: &AccountId,
        device: &DeviceId,
        is_complete: bool,
        is_mandate: bool,
    ) -> Option<&'static str> {
        match self.devices.get(&(*account, *device)) {
            _ if is_mandate && self.ended_by_closing.contains(&(*account, *device)) => None,
            _ if !is_mandate && self.closed.contains(account) => Some("a closed account"),
            Some(true) => None,
            Some(false) => Some("a revoked device"),
            None if !is_complete => None,
            None => Some("a device that was never enrolled"),
        }
    }

    pub(super) fn knows(&self, account: &AccountId, device: &DeviceId) -> bool {
        self.devices.contains_key(&(*account, *device))
    }

    pub(super) fn has_devices(&self, account: &AccountId) -> bool {
        let all = (*account, DeviceId([0; 32]))..=(*account, DeviceId([0xff; 32]));
        self.devices.range(all).next().is_some()
    }

    /// Whether a device may have had the right to sign a deletion. The log lacks that one's date.
    pub(super) fn could_sign(&self, account: &AccountId, device: &DeviceId, chat: &ChatId) -> bool {
        let member = !self.is_non_member(chat, account)
            || self.former.contains(&(*chat, *account))
            || self.bots.contains_key(&(*chat, *account));
        member && (self.gaps || self.devices.contains_key(&(*account, *device)))
    }

    /// Whether the log proves that an account is a bot of a chat.
    fn is_bot(&self, chat: &ChatId, account: &AccountId) -> bool {
        self.bots.get(&(*chat, *account)) == Some(&true) && !self.settled.contains(chat)
    }

    /// Whether an account may read a chat under a grant, without being a member.
    pub(super) fn may_subscribe(&self, chat: &ChatId, account: &AccountId) -> bool {
        self.subscribers.get(chat) == Some(&true)
            && !self.is_bot(chat, account)
            && self.members_of(*chat).next().is_some()
    }

    pub(super) fn has_left(&self, chat: &ChatId, account: &AccountId) -> bool {
        self.left.contains(&(*chat, *account))
    }

    /// Whether the log proves that an account is not a member of a chat.
    pub(super) fn is_non_member(&self, chat: &ChatId, account: &AccountId) -> bool {
        !self.gaps && !self.members.contains(&(*chat, *account))
    }
}
