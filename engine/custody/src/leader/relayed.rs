//! Decides what a leader proposes for the statements that homes and peers send.
//!
//! The caller has [verified](Vouched::verified) all vouchers.
//!
//! A voucher counts only while its log key is present. A liar could use that by ending its own key,
//! so some checks are relaxed for a statement with one present voucher. Even then, the account must
//! have had the signing device. Otherwise the home and one custodian could eject ordinary members,
//! and choose who inherits a chat.
//!
//! A custodian does not store a doubtful statement without its effect: its signed tip and the
//! liar's would be a quorum, and the next custodian would apply the statement in full.
//! `docs/reasons.md` explains vouchers.

use crate::command::{ChainPosition, Chained, Command};
use crate::state::accounts::account_history;
use crate::state::chains;
use quorate_authz::chain::{
    ChainId, Deciders, Names, STATEMENT_AGE_MS_MAX, Source, StatementKind, admit,
};
use quorate_authz::identity::{AccountPayload, Restrict};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, CustodianId, StatementHash, WallMs};
use quorate_protocol::peer::Vouched;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// No honest peer stores more revocations of one device.
const REVOCATIONS_COMPARED_MAX: usize = 128;

/// Returns the command for a statement from a home or a client. `own` is this custodian.
pub fn from_home(
    deciders: &Deciders,
    own: &CustodianId,
    chain: &ChainId,
    mut statement: Vouched,
    now_ms: WallMs,
) -> Command {
    let source = ChainPosition::within(chain, &statement.envelope).and_then(|at| {
        // An account takes a branch after any statement, so only time outdates its vouchers.
        if at.kind() == StatementKind::Account
            && now_ms.saturating_sub(at.at_ms) > STATEMENT_AGE_MS_MAX
        {
            statement.vouchers.retain(|voucher| voucher.is_held);
        }
        let vouchers = Some(statement.vouched_by()).filter(|by| by.iter().any(|id| id != own))?;
        admit(deciders, at.kind(), &Names::new(), &vouchers)
    });
    let (source, Vouched { envelope, vouchers }) = (source.unwrap_or(Source::Client), statement);
    Chained { source, senders: BTreeMap::new(), envelope, vouchers }.into_command(chain)
}

/// What one peer says that it holds of a chain.
#[derive(Clone, Debug)]
pub struct Shown {
    pub peer: CustodianId,
    /// The hash of its identity key.
    pub identity: [u8; 32],
    /// For an account, in the order in which the peer accepted them.
    pub statements: Vec<Vouched>,
    /// The tip that it has reported. It counts even if the peer sends no statement.
    pub tip: Option<StatementHash>,
}

/// Returns the commands that bring a chain up to date, in order.
///
/// A hash does not cover signatures, so each peer's copy gets a command. Propose only those that
/// pass a [dry run](crate::Custody::dry_run), or a peer could fill the log with refusals.
pub fn catch_up(
    kv: &dyn KvRead,
    deciders: &Deciders,
    chain: &ChainId,
    shown: &[Shown],
) -> Result<Vec<Command>, KvError> {
    let mut offers = Offers { deciders, shown, copies: Vec::new(), holders: BTreeMap::new() };
    for Shown { peer, statements, tip, .. } in shown {
        for statement in statements {
            if let Some(at) = ChainPosition::within(chain, &statement.envelope)
                && offers.holders.entry(at.hash).or_default().insert(peer.clone())
            {
                offers.copies.push((at, statement, peer));
            }
        }
        if let Some(tip) = tip {
            offers.holders.entry(*tip).or_default().insert(peer.clone());
        }
    }
    match chain {
        ChainId::Account(account) => offers.of_account(kv, account),
        ChainId::Chat(chat) => offers.of_chat(kv, chat),
    }
}

/// The statements of one chain that peers have shown, and who holds each.
struct Offers<'a> {
    deciders: &'a Deciders,
    shown: &'a [Shown],
    copies: Vec<(ChainPosition, &'a Vouched, &'a CustodianId)>,
    holders: BTreeMap<StatementHash, Names>,
}

impl Offers<'_> {
    fn admit(&self, at: &ChainPosition, statement: &Vouched) -> Option<Source> {
        admit(self.deciders, at.kind(), &self.holders[&at.hash], &statement.vouched_by())
    }

    fn chained(&self, source: Source, at: &ChainPosition, statement: &Vouched) -> Chained {
        let senders = self.shown.iter().filter(|s| self.holders[&at.hash].contains(&s.peer));
        let senders = senders.map(|s| (s.peer.clone(), s.identity)).collect();
        let Vouched { envelope, vouchers } = statement.clone();
        Chained { source, senders, envelope, vouchers }
    }

    fn of_account(mut self, kv: &dyn KvRead, id: &AccountId) -> Result<Vec<Command>, KvError> {
        let history = account_history(kv, id)?;
        let held = BTreeSet::from_iter(history.iter().flat_map(|history| history.hashes()));
        self.copies.retain(|(at, ..)| !held.contains(&at.hash));
        self.count_equal_restrictions();
        // Nobody discards a restriction, so an acknowledgement is as good as its signer's report.
        for (at, statement, _) in self.copies.iter().filter(|(at, ..)| at.is_restriction()) {
            let acks = statement.vouchers.iter().filter(|voucher| voucher.is_held);
            let signers = acks.map(|ack| ack.tip.custodian.clone());
            self.holders.entry(at.hash).or_default().extend(signers);
        }
        let mut taken = Vec::new();
        for (at, statement, _) in &self.copies {
            taken.extend(self.admit(at, statement).map(|by| (at, self.chained(by, at, statement))));
        }
        // A revocation that is in force must apply before one that the revoked device signed.
        taken.sort_by_key(|(at, c)| (!at.is_genesis(), !c.source.is_vouched()));
        Ok(taken.into_iter().map(|(_, c)| Command::AccountStatement(c)).collect())
    }

    /// Counts a peer as a holder of each restriction whose effect it has. It stores only the first.
    fn count_equal_restrictions(&mut self) {
        let mut by_target =
            BTreeMap::<[u8; 32], BTreeMap<&CustodianId, Vec<(StatementHash, Restrict)>>>::new();
        for &(at, statement, peer) in &self.copies {
            if let Ok(AccountPayload::Restriction(r)) = statement.envelope.read("account statement")
            {
                let target = match &r.change {
                    Restrict::Revoke { device, .. } => device.0,
                    Restrict::Veto { statement } => statement.0,
                };
                by_target
                    .entry(target)
                    .or_default()
                    .entry(peer)
                    .or_default()
                    .push((at.hash, r.change));
            }
        }
        for by_peer in by_target.values() {
            for (hash, change) in by_peer.values().flatten() {
                for (&peer, all) in by_peer {
                    if all.iter().take(REVOCATIONS_COMPARED_MAX).any(|(_, c)| c.includes(change)) {
                        self.holders.entry(*hash).or_default().insert(peer.clone());
                    }
                }
            }
        }
    }

    fn of_chat(mut self, kv: &dyn KvRead, chat: &ChatId) -> Result<Vec<Command>, KvError> {
        self.copies.sort_by_key(|(at, copy, _)| (at.number, at.hash, Reverse(copy.vouchers.len())));
        self.copies.dedup_by(|later, first| later.1.envelope == first.1.envelope);
        for (at, ..) in self.copies.iter().rev() {
            if let Some(previous) = at.previous {
                let of_successor = self.holders[&at.hash].clone();
                self.holders.entry(previous).or_default().extend(of_successor);
            }
        }
        let mut taken = Vec::new();
        for (at, statement, _) in &self.copies {
            let source = match self.admit(at, statement) {
                Some(source) => source,
                None if chains::kept_statement(kv, chat, at.number)? == Some(at.hash) => {
                    Source::Attested
                }
                None => continue,
            };
            if chains::chat_statement_hash(kv, chat, at.number)? != Some(at.hash) {
                taken.push((at, self.chained(source, at, statement)));
            }
        }
        // The honest peers of this quorum can no longer replace their statement. So they will never
        // acknowledge this custodian's, and nobody can have seen it confirmed.
        let tip = chains::chat(kv, chat)?.map(|summary| summary.tip.number);
        let mut commands = Vec::new();
        for (rival, first) in taken.iter().filter(|(at, _)| Some(at.number) == tip) {
            for (at, second) in taken.iter().filter(|(at, _)| at.previous == Some(rival.hash)) {
                if self.deciders.is_quorum(&self.holders[&at.hash]) {
                    commands.push(Command::ReplaceTip(Box::new([first.clone(), second.clone()])));
                }
            }
        }
        commands.extend(taken.into_iter().map(|(_, c)| Command::ChatStatement(c)));
        Ok(commands)
    }
}
