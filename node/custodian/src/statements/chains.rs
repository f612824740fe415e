//! Submits signed statements about accounts and chats, and answers queries about them.
//!
//! Signatures are verified before proposing, so forged statements leave no log entry. `apply`
//! decides everything else.

use crate::consensus::{RequestResult, SubmitError, invalid};
use crate::custodian::{Custodian, RETRY_MS};
use futures::future::BoxFuture;
use quorate_authz::chain::{ChainId, Source};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountPayload, AccountState, DeviceRecord, account_id};
use quorate_authz::membership::{ChatPayload, chat_id};
use quorate_core::crypto::labels;
use quorate_core::types::{AccountId, CustodianId, DeviceId, Outcome};
use quorate_custody::{ChainTip, Chained, Command, Effect};
use quorate_http::registry::{CallingAuthority, RegistryApi, RegistryError, RegistryResult};
use quorate_log::EntryRef;
use quorate_protocol::api::registry::{Account, AccountDevice, AccountRecovery, AccountTip};
use quorate_protocol::peer::{
    CHATS_PER_LOOKUP_MAX, ChainReply, ChainRequest, CustodianReply, LookupReply, LookupRequest,
    SignedTip, StatementRefused, UNCONFIRMED,
};
use std::collections::BTreeMap;

const CODE_BYTES_MAX: usize = 40;

/// The peer custodians that sent a statement, with their identity key hashes.
pub(crate) type Senders = BTreeMap<CustodianId, [u8; 32]>;

/// Returns the origin of a statement that did not come from a peer custodian.
pub(crate) fn by_client() -> (Source, Senders) {
    (Source::Client, Senders::new())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Account,
    Chat,
}

impl Kind {
    pub(crate) fn of(chain: &ChainId) -> Self {
        match chain {
            ChainId::Account(_) => Self::Account,
            ChainId::Chat(_) => Self::Chat,
        }
    }
    fn label(self) -> &'static str {
        match self {
            Self::Account => labels::SIGN_ACCOUNT,
            Self::Chat => labels::SIGN_MEMBERSHIP,
        }
    }
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Account => "account",
            Self::Chat => "chat",
        }
    }
}

/// The position in a chain that a statement claims.
pub(crate) struct ChainPosition {
    pub(crate) chain: ChainId,
    pub(crate) number: u64,
    pub(crate) previous: Option<[u8; 32]>,
}

pub(crate) fn position_of(kind: Kind, statement: &Envelope) -> Result<ChainPosition, String> {
    let text = |e: quorate_authz::envelope::EnvelopeError| e.to_string();
    let (chain, number, previous) = match kind {
        Kind::Account => match statement.read("account statement").map_err(text)? {
            AccountPayload::Genesis(_) => (ChainId::Account(account_id(statement)), 0, None),
            AccountPayload::Statement(s) => {
                (ChainId::Account(s.account), s.number, Some(s.previous.0))
            }
        },
        Kind::Chat => match statement.read("statement about a chat").map_err(text)? {
            ChatPayload::Genesis(_) => (ChainId::Chat(chat_id(statement)), 0, None),
            ChatPayload::Statement(s) => (ChainId::Chat(s.chat), s.number, Some(s.previous.0)),
        },
    };
    Ok(ChainPosition { chain, number, previous })
}

fn refused(code: &str, reason: impl Into<String>) -> StatementRefused {
    StatementRefused { code: code.into(), reason: reason.into(), have: None }
}

/// Extracts the code from a refusal of the form `code: text`.
fn code_of(reason: &str) -> &str {
    let code = reason.split_once(": ").map_or("", |(code, _)| code);
    let plain = |c: char| c.is_ascii_lowercase() || c == '_';
    match (1..=CODE_BYTES_MAX).contains(&code.len()) && code.chars().all(plain) {
        true => code,
        false => "refused",
    }
}

impl Custodian {
    /// Submits a statement. Returns the chain's signed tip if the statement is accepted.
    pub(crate) async fn submit_statement(
        &self,
        kind: Kind,
        (source, senders): (Source, Senders),
        statement: Envelope,
    ) -> Result<Result<SignedTip, StatementRefused>, SubmitError> {
        let place = match self.verify_statement(kind, &statement) {
            Ok(place) => place,
            Err(refusal) => {
                self.count_statement(kind, Err(&refusal));
                return Ok(Err(refusal));
            }
        };
        // Peer custodians do not need the signed tip, so only clients wait for cosignatures.
        let asked = source == Source::Client;
        let chained = Chained { source, senders, envelope: statement };
        let command = match kind {
            Kind::Account => Command::AccountStatement(chained),
            Kind::Chat => Command::ChatStatement(chained),
        };
        let committed = self.submit(command).await?;
        let term = committed.position().term;
        let applied = committed.into_value();
        let answer = match applied.effect {
            Effect::Chained { chain, number, hash } => {
                Ok(self.sign_tip(chain, (number, hash.0), &applied.entry))
            }
            Effect::Unchanged => {
                match self.view(|kv| quorate_custody::chain_tip(kv, &place.chain)) {
                    Ok(Some(tip)) => Ok(self.sign_stored_tip(&tip)),
                    Ok(None) => Err(refused("refused", "the chain is unknown")),
                    Err(e) => Err(refused("refused", e.0)),
                }
            }
            Effect::Behind { have, got } => {
                let reason = match have {
                    Some(n) => format!("statement {got} cannot follow {n}"),
                    None => format!("statement {got} of a chain that is not known here"),
                };
                Err(StatementRefused { have, ..refused("behind", reason) })
            }
            Effect::Forked { marked: false } => Err(refused(
                "fork",
                "another statement has this number here; read the tip and sign the change again",
            )),
            Effect::Forked { marked: true } => Err(refused(
                "forked",
                "two statements have the same number; officers must resolve the fork first",
            )),
            Effect::Refused { reason } => Err(refused(code_of(&reason), reason.as_str())),
            _ => Err(refused("refused", "the state machine returned an unexpected result")),
        };
        self.count_statement(kind, answer.as_ref().map(|_| ()));
        if answer.is_ok() {
            // The statement may revoke access. No affected share may be sent after the reply.
            self.0.gate.confirmed(term).await;
            if asked && let Some(missing) = self.chain_cosigned(&place.chain).await {
                let reason = format!("it is in force here, but not confirmed yet: {missing}");
                return Ok(Err(refused(UNCONFIRMED, reason)));
            }
        }
        Ok(answer)
    }

    /// Runs the checks that need no state: syntax and signatures.
    fn verify_statement(
        &self,
        kind: Kind,
        statement: &Envelope,
    ) -> Result<ChainPosition, StatementRefused> {
        let place = position_of(kind, statement).map_err(|e| refused("malformed", e))?;
        let signed = statement.signers(kind.label(), &self.0.place.deployment);
        signed.map_err(|e| refused("envelope", e.to_string()))?;
        Ok(place)
    }

    fn count_statement(&self, kind: Kind, answer: Result<(), &StatementRefused>) {
        if let Err(StatementRefused { code, reason, .. }) = answer {
            tracing::warn!(chain = kind.as_str(), code, "a statement was refused: {reason}");
        }
        let code = answer.map_or_else(|r| r.code.clone(), |()| "stands".into());
        self.0.metrics.statement(kind.as_str(), code);
    }

    fn sign_tip(&self, chain: ChainId, head: (u64, [u8; 32]), entry: &EntryRef) -> SignedTip {
        let (place, key) = (&self.0.place, &self.0.signing.log);
        SignedTip::sign(&place.deployment, place.custodian.clone(), chain, head, entry, key)
    }

    fn sign_stored_tip(&self, tip: &ChainTip) -> SignedTip {
        // The signature does not cover the leaf hash.
        let entry = EntryRef { index: tip.entry, time_ms: tip.time_ms, leaf: [0; 32] };
        self.sign_tip(tip.chain, (tip.number, tip.hash.0), &entry)
    }

    /// Returns the status of a device, and of its account in the given chats.
    pub(crate) async fn lookup(&self, r: &LookupRequest) -> RequestResult<CustodianReply> {
        if r.chats.len() > CHATS_PER_LOOKUP_MAX {
            let n = r.chats.len();
            return Err(invalid(format!("{n} chats, a lookup has at most {CHATS_PER_LOOKUP_MAX}")));
        }
        self.0.consensus.read_index().await?;
        let now = self.now();
        let reply = self.view(|kv| {
            let chats = r.chats.iter().map(|c| quorate_custody::member(kv, c, &r.account));
            Ok(LookupReply {
                position: quorate_custody::feed(kv)?.position,
                device: quorate_custody::device(kv, &r.account, &r.device, now)?,
                chats: chats.collect::<Result<_, _>>()?,
            })
        });
        Ok(CustodianReply::Lookup(reply?))
    }

    /// Returns an account chain's signed tip and its statements from `r.from` on.
    pub(crate) async fn account_chain(&self, r: &ChainRequest) -> RequestResult<CustodianReply> {
        self.0.consensus.read_index().await?;
        let chain = ChainId::Account(r.account);
        let read = self.view(|kv| {
            Ok((
                quorate_custody::chain_tip(kv, &chain)?,
                quorate_custody::statements(kv, &chain, r.from)?,
            ))
        });
        let (head, statements) = read?;
        let reply = head.map(|tip| ChainReply { head: self.sign_stored_tip(&tip), statements });
        Ok(CustodianReply::AccountChain(reply))
    }

    pub(crate) async fn account_for(
        &self,
        by: &CallingAuthority,
        id: AccountId,
    ) -> RegistryResult<(AccountState, ChainTip)> {
        self.0.consensus.read_index().await?;
        let chain = ChainId::Account(id);
        let found = self.view(|kv| {
            Ok((quorate_custody::account(kv, &id)?, quorate_custody::chain_tip(kv, &chain)?))
        });
        match found.map_err(SubmitError::from)? {
            // Other authorities must not learn that the account exists.
            (Some(state), Some(head)) if state.authorities.contains(&by.authority) => {
                Ok((state, head))
            }
            _ => Err(RegistryError::NotFound(id)),
        }
    }
}

impl From<SubmitError> for RegistryError {
    fn from(e: SubmitError) -> Self {
        let later = |detail, outcome| Self::Unavailable { detail, retry_ms: RETRY_MS, outcome };
        match e {
            SubmitError::NotLeader { leader } => Self::NotLeader { leader },
            SubmitError::Busy(why) => later(why, Outcome::NotDone),
            SubmitError::Unknown(why) => later(why, Outcome::Unknown),
            SubmitError::Invalid(reason) => Self::Refused { code: "invalid".into(), reason },
        }
    }
}

impl RegistryApi for Custodian {
    fn statement(
        &self,
        by: CallingAuthority,
        account: Option<AccountId>,
        statement: Envelope,
    ) -> BoxFuture<'_, RegistryResult<AccountTip>> {
        Box::pin(async move {
            let no =
                |code: &str, reason: String| RegistryError::Refused { code: code.into(), reason };
            let place = position_of(Kind::Account, &statement).map_err(|e| no("malformed", e))?;
            match account {
                None if place.number != 0 => {
                    let what = "this route takes the genesis of an account";
                    return Err(no("wrong_kind", what.into()));
                }
                Some(id) if place.chain != ChainId::Account(id) => {
                    let what = "the statement and the path name different accounts";
                    return Err(no("other_account", what.into()));
                }
                _ => {}
            }
            let head = match self.submit_statement(Kind::Account, by_client(), statement).await? {
                Ok(head) => head,
                Err(r) if r.code == UNCONFIRMED => {
                    return Err(SubmitError::Unknown(r.reason).into());
                }
                Err(r) => return Err(no(&r.code, r.reason)),
            };
            tracing::info!(authority = %by.authority, number = head.number, "accepted an account statement");
            let ChainId::Account(id) = place.chain else {
                return Err(no("wrong_kind", "not about an account".into()));
            };
            Ok(AccountTip {
                account: id.to_string(),
                custodian: head.custodian.to_string(),
                number: head.number,
                hash: hex::encode(head.hash),
                entry: head.entry,
                time_ms: head.time_ms,
                signature: hex::encode(&head.signature),
            })
        })
    }

    fn account(
        &self,
        by: CallingAuthority,
        account: AccountId,
    ) -> BoxFuture<'_, RegistryResult<Account>> {
        Box::pin(async move {
            self.approved_authority(&by)?;
            let (state, head) = self.account_for(&by, account).await?;
            let live = state.devices.iter().map(|(id, d)| (id, d, None));
            let gone = state.revoked.iter();
            let gone = gone.map(|(id, r)| (id, &r.record, Some(r.revoked_ms)));
            let device = |(id, d, revoked_ms): (&_, &DeviceRecord, Option<u64>)| AccountDevice {
                id: DeviceId::to_string(id),
                public: d.public.to_string(),
                added_ms: d.added_ms,
                expires_ms: d.expires_ms,
                revoked_ms,
            };
            Ok(Account {
                id: account.to_string(),
                number: head.number,
                hash: head.hash.to_string(),
                forked: head.forked,
                authorities: state.authorities.iter().map(ToString::to_string).collect(),
                devices: live.chain(gone).map(device).collect(),
                secret: state.secret.is_some(),
                recovery: state.recovery.map(|r| AccountRecovery {
                    public: r.public.to_string(),
                    begun_ms: r.begun_ms,
                }),
            })
        })
    }
}
