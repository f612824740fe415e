//! The reasons for which an order's result may lack content. It is complete only without any.
//!
//! A doubt is a gap. An import is one, because custodians cannot see the dates of imported
//! messages, and would have to release epochs outside the order to find them. A restore is one even
//! if the lost time is outside the order's dates, because it also drops older records that are
//! damaged or were edited later. Deleted and expired messages are no gap.

use super::objects::ObjectsManifest;
use super::{Listing, Manifest, Withheld, WithheldEpoch};
use quorate_authz::officers::OrderScope;
use quorate_authz::orders::MEMBERSHIP_KNOWN_MS;
use quorate_core::types::{ChatId, HomeId, WallMs};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// One reason for which a result is not complete.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Gap {
    /// The home has records or objects of the dates that it does not deliver.
    Withheld { chat: ChatId, why: Withheld },
    /// A deletion hides content, and an admin can still cancel it.
    PendingDeletion { chat: ChatId, until_ms: WallMs },
    /// A legal hold began or ended between two parts of the chat.
    HoldChanged { chat: ChatId },
    /// Custodians list the chat for a home that does not have it.
    NotAtHome { chat: ChatId },
    /// A delivered record names a file that the result lacks. Only the recipient can see that.
    MissingFile { chat: ChatId },
    /// See [`Manifest::imported_later`].
    ImportedLater { chat: ChatId },
    /// See [`Manifest::restored_ms`].
    Restored { home: HomeId, at_ms: WallMs },
    /// See [`Listing::rolled_back_ms`].
    RolledBack { home: HomeId, at_ms: WallMs },
    /// The order names a chat that the custodians do not know.
    UnknownChat { chat: ChatId },
    /// Some custodians list the chat, but too few to open it, and no home has answered for it.
    DisputedChat { chat: ChatId },
    /// The order's accounts lead to no chat, except those that it names.
    NoChatOfAccounts,
    /// Custodians may have forgotten the chats that the accounts left before this time.
    ForgottenMemberships { before_ms: WallMs },
    /// A home has yet to deliver these chats.
    Undelivered { home: HomeId, chats: BTreeSet<ChatId> },
    /// A company signed with a retired key, whose thief could have left anything out.
    RetiredKey { company: String },
}

/// Collects the gaps of a result.
#[derive(Debug, Default)]
pub struct Gaps {
    found: BTreeSet<Gap>,
    /// What the first part of each chat says about its legal hold.
    holds: BTreeMap<ChatId, Option<WallMs>>,
}

impl Gaps {
    pub fn is_complete(&self) -> bool {
        self.found.is_empty()
    }

    pub fn list(&self) -> &BTreeSet<Gap> {
        &self.found
    }

    /// Returns the chats that were under a legal hold throughout, each with the start of that.
    pub fn holds(&self) -> impl Iterator<Item = (ChatId, WallMs)> {
        let all = self.holds.iter().filter_map(|(chat, since_ms)| Some((*chat, (*since_ms)?)));
        all.filter(|&(chat, _)| !self.found.contains(&Gap::HoldChanged { chat }))
    }

    pub fn add(&mut self, gaps: impl IntoIterator<Item = Gap>) {
        self.found.extend(gaps);
    }

    pub fn add_listing(&mut self, listing: &Listing) {
        let home = listing.home.clone();
        self.add(listing.rolled_back_ms.map(|at_ms| Gap::RolledBack { home, at_ms }));
    }

    pub fn add_records(&mut self, m: &Manifest) {
        let chat = m.chat;
        self.add_part(chat, m.preserved_since_ms, m.pending_until_ms, &m.withheld);
        self.add((!m.held).then_some(Gap::NotAtHome { chat }));
        self.add(m.imported_later.then_some(Gap::ImportedLater { chat }));
        self.add(m.restored_ms.map(|at_ms| Gap::Restored { home: m.home.clone(), at_ms }));
    }

    pub fn add_objects(&mut self, m: &ObjectsManifest) {
        self.add_part(m.chat, m.preserved_since_ms, m.pending_until_ms, &m.withheld);
    }

    fn add_part(
        &mut self,
        chat: ChatId,
        hold_ms: Option<WallMs>,
        pending_ms: Option<WallMs>,
        withheld: &[WithheldEpoch],
    ) {
        self.add(pending_ms.map(|until_ms| Gap::PendingDeletion { chat, until_ms }));
        self.add(withheld.iter().map(|w| Gap::Withheld { chat, why: w.why }));
        let has_changed = *self.holds.entry(chat).or_insert(hold_ms) != hold_ms;
        self.add(has_changed.then_some(Gap::HoldChanged { chat }));
    }

    /// Adds the gaps in the list of chats that a home made at `made_ms`.
    ///
    /// `known` has the order's chats at all homes, if the caller knows them.
    pub fn add_scope(
        &mut self,
        scope: &OrderScope,
        made_ms: WallMs,
        known: Option<&BTreeSet<ChatId>>,
    ) {
        let has_accounts = !scope.accounts.is_empty();
        let before_ms = made_ms.saturating_sub(MEMBERSHIP_KNOWN_MS);
        let is_old = has_accounts && scope.from_ms < before_ms;
        self.add(is_old.then_some(Gap::ForgottenMemberships { before_ms }));
        let Some(known) = known else { return };
        self.add(scope.chats.difference(known).map(|&chat| Gap::UnknownChat { chat }));
        self.add((has_accounts && known.is_subset(&scope.chats)).then_some(Gap::NoChatOfAccounts));
    }
}
