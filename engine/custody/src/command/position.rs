//! Reads where in which chain a statement claims to belong. Nothing is verified.

use quorate_authz::chain::{ChainId, StatementKind};
use quorate_authz::envelope::{Envelope, EnvelopeError};
use quorate_authz::identity::{AccountPayload, account_id};
use quorate_authz::membership::{ChatPayload, chat_id};
use quorate_core::types::{AccountId, StatementHash, WallMs};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainKind {
    Account,
    Chat,
}

impl ChainKind {
    pub fn of(chain: &ChainId) -> Self {
        match chain {
            ChainId::Account(_) => Self::Account,
            ChainId::Chat(_) => Self::Chat,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Account => "account",
            Self::Chat => "chat",
        }
    }
}

/// The fields that all statements of accounts and chats have in common.
#[derive(Clone, Copy, Debug)]
pub struct ChainPosition {
    pub chain: ChainId,
    pub hash: StatementHash,
    /// 0 for a genesis, a revocation and a veto. These have no `previous`.
    pub number: u64,
    pub previous: Option<StatementHash>,
    /// The account that acts.
    pub account: AccountId,
    pub at_ms: WallMs,
    pub removes_rights: bool,
}

impl ChainPosition {
    pub fn read(kind: ChainKind, statement: &Envelope) -> Result<Self, EnvelopeError> {
        let (chat, account, link, at_ms, removes_rights) = match kind {
            ChainKind::Account => match statement.read("account statement")? {
                AccountPayload::Genesis(g) => {
                    (None, account_id(statement), None, g.created_ms, false)
                }
                AccountPayload::Restriction(r) => (None, r.account, None, r.at_ms, true),
                AccountPayload::Statement(s) => {
                    let link = Some((s.number, s.previous));
                    (None, s.account, link, s.at_ms, s.change.removes_rights())
                }
            },
            ChainKind::Chat => match statement.read("chat statement")? {
                ChatPayload::Genesis(g) => {
                    (Some(chat_id(statement)), g.creator, None, g.created_ms, false)
                }
                ChatPayload::Statement(s) => {
                    let link = Some((s.number, s.previous));
                    (Some(s.chat), s.account, link, s.at_ms, s.change.restricts())
                }
            },
        };
        let chain = chat.map_or(ChainId::Account(account), ChainId::Chat);
        let (number, previous) = link.map_or((0, None), |(number, hash)| (number, Some(hash)));
        let hash = StatementHash(statement.hash());
        Ok(Self { chain, hash, number, previous, account, at_ms, removes_rights })
    }

    /// Returns `None` unless the statement is about `chain`.
    pub fn within(chain: &ChainId, statement: &Envelope) -> Option<Self> {
        Self::read(ChainKind::of(chain), statement).ok().filter(|at| at.chain == *chain)
    }

    pub fn is_genesis(&self) -> bool {
        self.previous.is_none() && !self.removes_rights
    }

    /// Whether the statement is a revocation or a veto.
    pub fn is_restriction(&self) -> bool {
        self.previous.is_none() && self.removes_rights
    }

    pub(crate) fn kind(&self) -> StatementKind {
        match (self.chain, self.previous) {
            (ChainId::Chat(_), _) => StatementKind::Chat,
            (ChainId::Account(_), Some(_)) => StatementKind::Account,
            (ChainId::Account(_), None) => StatementKind::Unnumbered,
        }
    }
}
