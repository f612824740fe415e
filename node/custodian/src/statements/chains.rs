//! Submits signed statements about accounts and chats, and answers queries about them.
//!
//! Signatures are verified before proposing, so forged statements leave no log entry. `apply`
//! decides everything else, and relies on this check for the genesis of a chat.

use crate::consensus::submit::{Proposer, Replica};
use crate::consensus::{RequestResult, SubmitError, busy, invalid};
use crate::log::cosigning::Cosigning;
use crate::options::RETRY_MS;
use crate::requests::departure::Gate;
use crate::signing::Signing;
use crate::statements::reservations::Reservations;
use crate::trust::approved::Trust;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_authz::chain::{ChainId, Source};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountPayload, AccountState, IdentityRefusal, account_id};
use quorate_authz::membership::{ChatPayload, chat_id};
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::crypto::labels;
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::types::kv::KvError;
use quorate_core::types::{AccountId, ChatId, CustodianId, HomeId, Outcome, StatementHash};
use quorate_custody::{ChainTip, Chained, Command, Effect};
use quorate_http::registry::{CallingAuthority, RegistryApi, RegistryError, RegistryResult};
use quorate_log::EntryRef;
use quorate_protocol::api::registry::{Account, AccountTip};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{
    ChainReply, ChainRequest, LookupReply, LookupRequest, SignedTip, StatementRefused,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long an account statement waits for a new leader to compare its chains with its peers'.
const COMPARISON_WAIT_MAX: Duration = Duration::from_secs(3);
const COMPARISON_POLL: Duration = Duration::from_millis(20);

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

fn refused(code: StatementCode, reason: impl Into<String>) -> StatementRefused {
    StatementRefused { code, reason: reason.into(), have: None }
}

/// Accepts statements about accounts and chats, and knows if peers have newer ones.
pub(crate) struct Chains {
    pub signing: Arc<Signing>,
    pub gate: Arc<Gate>,
    pub replica: Arc<Replica>,
    pub cosigning: Arc<Cosigning>,
    pub reservations: Reservations,
    /// The term in which this leader completed a round of the exchange, or 0.
    pub term: AtomicU64,
    /// Chains that are known to be longer elsewhere.
    pub behind: Mutex<BTreeSet<ChainId>>,
}

impl Chains {
    /// Returns whether this leader has completed a round of the exchange in `term`.
    pub(crate) fn compared(&self, term: u64) -> bool {
        self.term.load(Ordering::Acquire) == term
    }

    pub(super) fn set_behind(&self, chain: ChainId, is_behind: bool) {
        let mut behind = self.behind.lock();
        match is_behind {
            true => behind.insert(chain),
            false => behind.remove(&chain),
        };
    }

    /// Submits a statement. Returns the chain's signed tip if the statement is accepted.
    pub(crate) async fn submit_statement(
        &self,
        proposer: &Proposer,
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
        let hash = StatementHash(statement.hash());
        // A statement that will be refused must not hold up the account's chat statements.
        let mut changes_account = true;
        if asked && kind == Kind::Account {
            let term = match place.previous {
                Some(_) => self.wait_for_comparison().await?,
                // No missed revocation can affect a genesis.
                None => self.replica.require_leader()?.term,
            };
            // Anybody who has seen a statement can repeat it, so that must not cause a write.
            let checked = self.check_account(source, &statement)?;
            let misrouted = match &proposer.cluster {
                Some(caller) => self
                    .replica
                    .view(|kv| quorate_custody::other_home(kv, &caller.home, &statement))?,
                None => None,
            };
            changes_account = checked.is_ok() && misrouted.is_none();
            if checked.is_err_and(|e| e.is_repetition()) {
                let answer = self.acknowledge_again(&place, &hash)?;
                return Ok(self.confirm_statement(kind, answer, term, asked).await);
            }
        }
        let chained = Chained { source, senders, envelope: statement };
        let command = match kind {
            Kind::Account => Command::AccountStatement(chained),
            Kind::Chat => Command::ChatStatement(chained),
        };
        if let (ChainId::Account(account), true) = (place.chain, changes_account) {
            self.reservations.wait_for_turn(account, hash).await;
        }
        let committed = proposer.submit(command).await?;
        let is_applied =
            matches!(committed.value().effect, Effect::Chained { .. } | Effect::Unchanged);
        if kind == Kind::Chat {
            let sender = proposer.cluster.as_ref().map(|caller| &caller.home);
            self.reservations.finish_chat_statement(&hash, sender, is_applied);
        } else if changes_account || is_applied {
            self.reservations.finish_change(&hash);
        }
        let term = committed.position().term;
        let applied = committed.into_value();
        let logged = applied.is_logged();
        let answer = match applied.effect {
            Effect::Chained { chain, number, hash } => {
                Ok(self.sign_tip(chain, (number, hash.0), &applied.entry)?)
            }
            Effect::Unchanged => self.acknowledge_again(&place, &hash)?,
            Effect::Behind { have, got } => {
                let reason = match have {
                    Some(n) => format!("statement {got} cannot follow {n}"),
                    None => format!("statement {got} of a chain that is not known here"),
                };
                Err(StatementRefused { have, ..refused(StatementCode::Behind, reason) })
            }
            Effect::Forked { marked: false } => Err(refused(
                StatementCode::Fork,
                "another statement has this number here; read the tip and sign the change again",
            )),
            Effect::Forked { marked: true } => Err(refused(
                StatementCode::Forked,
                "two statements have the same number, so the custodians' officers must settle the chat",
            )),
            Effect::Refused { reason, code } => {
                Err(refused(code.unwrap_or(StatementCode::Refused), reason))
            }
            _ => Err(refused(
                StatementCode::Refused,
                "the state machine returned an unexpected result",
            )),
        };
        if logged && let Err(StatementRefused { code, reason, .. }) = &answer {
            tracing::warn!(chain = kind.as_str(), %code, "a statement was refused: {reason}");
        }
        Ok(self.confirm_statement(kind, answer, term, asked).await)
    }

    /// Counts an answer. Delays an acknowledgement until the statement is safely in force.
    async fn confirm_statement(
        &self,
        kind: Kind,
        answer: Result<SignedTip, StatementRefused>,
        term: u64,
        needs_cosignatures: bool,
    ) -> Result<SignedTip, StatementRefused> {
        self.count_statement(kind, answer.as_ref().map(|_| ()));
        let tip = answer?;
        // The statement may revoke access. No affected share may be sent after the reply.
        self.gate.confirmed(term).await;
        if needs_cosignatures && let Some(missing) = self.cosigning.chain_cosigned(&tip.chain).await
        {
            let reason = format!("it is in force here, but not confirmed yet: {missing}");
            return Err(refused(StatementCode::Unconfirmed, reason));
        }
        Ok(tip)
    }

    /// Signs the tip of a chat, or the repeated statement of an account, which may be on any branch.
    fn acknowledge_again(
        &self,
        place: &ChainPosition,
        hash: &StatementHash,
    ) -> Result<Result<SignedTip, StatementRefused>, KvError> {
        let ChainId::Account(account) = place.chain else {
            return self.sign_present_tip(&place.chain);
        };
        let link = self.replica.view(|kv| quorate_custody::account_link(kv, &account, hash))?;
        let link = link.ok_or_else(|| KvError("an accepted statement is missing".into()))?;
        let entry = EntryRef { index: link.entry, time_ms: link.time_ms, leaf: [0; 32] };
        Ok(Ok(self.sign_tip(place.chain, (place.number, hash.0), &entry)?))
    }

    fn sign_present_tip(
        &self,
        chain: &ChainId,
    ) -> Result<Result<SignedTip, StatementRefused>, KvError> {
        let tip = self.replica.view(|kv| quorate_custody::chain_tip(kv, chain))?;
        let unknown = || refused(StatementCode::Refused, "the chain is unknown");
        Ok(tip.map(|tip| self.sign_stored_tip(&tip)).transpose()?.ok_or_else(unknown))
    }

    /// Waits until this leader has asked its peers for revocations that it missed. Returns its term.
    async fn wait_for_comparison(&self) -> RequestResult<u64> {
        let term = self.replica.require_leader()?.term;
        let until = tokio::time::Instant::now() + COMPARISON_WAIT_MAX;
        while !self.compared(term) && tokio::time::Instant::now() < until {
            tokio::time::sleep(COMPARISON_POLL).await;
        }
        self.require_current([], None)?;
        Ok(term)
    }

    /// Decides about an account statement by this node's applied state, without proposing it.
    pub(super) fn check_account(
        &self,
        source: Source,
        statement: &Envelope,
    ) -> Result<Result<(), IdentityRefusal>, KvError> {
        let (deployment, now_ms) = (&self.replica.place.deployment, self.replica.now());
        self.replica.view(|kv| {
            let now_ms = quorate_log::Log::load(kv)?.time_for(now_ms);
            let checked =
                quorate_custody::check_account_statement(kv, deployment, now_ms, source, statement);
            Ok(checked?.map(drop))
        })
    }

    /// Returns the account's tip if a client's statement would be accepted. Refusals are only counted.
    ///
    /// The caller must have verified the signatures. Trusting a home for that is safe, because
    /// nothing changes.
    pub(crate) async fn check_unsigned(
        &self,
        home: Option<&HomeId>,
        statement: &Envelope,
    ) -> RequestResult<Result<SignedTip, StatementRefused>> {
        self.wait_for_comparison().await?;
        let chain = position_of(Kind::Account, statement).map_err(invalid)?.chain;
        let ChainId::Account(account) = &chain else { return Err(invalid("not about an account")) };
        let checked = self.replica.view(|kv| {
            let now_ms = quorate_log::Log::load(kv)?.time_for(self.replica.now());
            let deployment = &self.replica.place.deployment;
            quorate_custody::check_unsigned_account_statement(
                kv,
                deployment,
                now_ms,
                (account, home),
                statement,
            )
        })?;
        if let Err(why) = checked {
            let refusal = StatementRefused::from(&why);
            self.count_statement(Kind::Account, Err(&refusal));
            return Ok(Err(refusal));
        }
        Ok(self.sign_present_tip(&chain)?)
    }

    /// Runs the checks that need no state: syntax and signatures.
    fn verify_statement(
        &self,
        kind: Kind,
        statement: &Envelope,
    ) -> Result<ChainPosition, StatementRefused> {
        let place =
            position_of(kind, statement).map_err(|e| refused(StatementCode::Malformed, e))?;
        let signed = statement.signers(kind.label(), &self.replica.place.deployment);
        signed.map_err(|e| refused(StatementCode::Envelope, e.to_string()))?;
        Ok(place)
    }

    fn count_statement(&self, kind: Kind, answer: Result<(), &StatementRefused>) {
        let code = answer.map_or_else(|r| r.code.to_string(), |()| "stands".into());
        self.replica.metrics.statement(kind.as_str(), code);
    }

    fn sign_tip(
        &self,
        chain: ChainId,
        tip: (u64, [u8; 32]),
        entry: &EntryRef,
    ) -> Result<SignedTip, KvError> {
        let (place, key) = (&self.replica.place, &self.signing.keys()?.log);
        Ok(SignedTip::sign(&place.deployment, place.custodian.clone(), chain, tip, entry, key))
    }

    fn sign_stored_tip(&self, tip: &ChainTip) -> Result<SignedTip, KvError> {
        // The signature does not cover the leaf hash.
        let entry = EntryRef { index: tip.entry, time_ms: tip.time_ms, leaf: [0; 32] };
        self.sign_tip(tip.chain, (tip.number, tip.hash.0), &entry)
    }

    /// Returns the status of a device, and of its account in the given chats.
    pub(crate) async fn lookup(&self, r: &LookupRequest) -> RequestResult<LookupReply> {
        self.replica.consensus.read_index().await?;
        if let Some(statement) = r.reserve {
            self.reservations.reserve(&r.home, r.account, statement)?;
        }
        let now = self.replica.now();
        let reply = self.replica.view(|kv| {
            let chats = r.chats.iter().map(|chat| {
                match quorate_custody::is_foreign_chat(kv, &r.home, chat)? {
                    true => Ok(MemberStanding::UnknownChat),
                    false => quorate_custody::member(kv, chat, &r.account),
                }
            });
            let account = quorate_custody::account(kv, &r.account)?;
            let record = account.as_ref().and_then(|state| state.devices.get(&r.device));
            Ok(LookupReply {
                has_budget: quorate_authz::budget::has_statement_budget(kv, r.account, now)?,
                expires_ms: record.map_or(0, |record| record.expires_ms),
                position: quorate_log::Log::load(kv)?.size(),
                device: account.map_or(DeviceStanding::Unknown, |s| s.device(&r.device, now)),
                chats: chats.collect::<Result<_, _>>()?,
            })
        });
        Ok(reply?)
    }

    /// Returns an account chain's signed tip and its statements from `r.from` on.
    pub(crate) async fn account_chain(
        &self,
        r: &ChainRequest,
    ) -> RequestResult<Option<ChainReply>> {
        self.replica.consensus.read_index().await?;
        let chain = ChainId::Account(r.account);
        let reply = self.replica.view(|kv| {
            let history = quorate_custody::account_history(kv, &r.account)?;
            let Some((history, tip)) = history.zip(quorate_custody::chain_tip(kv, &chain)?) else {
                return Ok(None);
            };
            Ok(Some(ChainReply {
                tip: self.sign_stored_tip(&tip)?,
                state: Box::new(AccountState::clone(&history)),
                homes: quorate_custody::homes(kv)?.into_keys().collect(),
                statements: quorate_custody::account_branch(kv, &history, r.from)?,
            }))
        })?;
        Ok(reply)
    }

    /// Fails if peers may have newer statements about these chats or this account.
    pub(crate) fn require_current(
        &self,
        chats: impl IntoIterator<Item = ChatId>,
        account: Option<AccountId>,
    ) -> RequestResult<()> {
        if !self.compared(self.replica.consensus.lead().term) {
            return Err(busy("the new leader is comparing its chains with other custodians"));
        }
        let behind = self.behind.lock();
        let mut all = chats.into_iter().map(ChainId::Chat).chain(account.map(ChainId::Account));
        let chain = match all.find(|chain| behind.contains(chain)) {
            None => return Ok(()),
            Some(ChainId::Chat(id)) => format!("chat {id}"),
            Some(ChainId::Account(id)) => format!("account {id}"),
        };
        Err(busy(format!("other custodians have newer statements of {chain}")))
    }
}

/// Accepts the account statements that do not come through a home.
pub struct Registry {
    pub(crate) replica: Arc<Replica>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) trust: Arc<Trust>,
    pub(crate) chains: Arc<Chains>,
}

impl Registry {
    /// Submits a revocation or veto that bypasses the home. Other changes get their number there.
    pub(crate) async fn submit_restriction(
        &self,
        statement: Envelope,
    ) -> RegistryResult<AccountTip> {
        let Ok(AccountPayload::Statement(s)) = statement.read("account statement") else {
            return Err(registry_error(refused(
                StatementCode::Malformed,
                "not a later statement of an account",
            )));
        };
        // Anybody can call this, and the check below says something about the account.
        if let Err(why) = statement.signers(SIGN_ACCOUNT, &self.replica.place.deployment) {
            return Err(registry_error(StatementRefused::from(&IdentityRefusal::from(why))));
        }
        match self.chains.check_unsigned(None, &statement).await? {
            Err(why) if why.code != StatementCode::AlreadyApplied => Err(registry_error(why)),
            _ if s.change.restricts() => self.submit_directly(s.account, statement).await,
            _ => {
                let reason = "only revocations and vetoes may bypass the home; submit it there";
                Err(registry_error(refused(StatementCode::ThroughHome, reason)))
            }
        }
    }

    async fn submit_directly(
        &self,
        account: AccountId,
        statement: Envelope,
    ) -> RegistryResult<AccountTip> {
        let answer = self
            .chains
            .submit_statement(&self.proposer, Kind::Account, by_client(), statement)
            .await?;
        let tip = answer.map_err(registry_error)?;
        Ok(AccountTip { account: account.to_string(), tip: (&tip).into() })
    }

    pub(crate) async fn account_for(
        &self,
        by: &CallingAuthority,
        id: AccountId,
    ) -> RegistryResult<AccountState> {
        self.replica.consensus.read_index().await?;
        let found =
            self.replica.view(|kv| quorate_custody::account(kv, &id)).map_err(SubmitError::from)?;
        // Other authorities must not learn that the account exists.
        found.filter(|s| s.authorities.contains(&by.authority)).ok_or(RegistryError::NotFound(id))
    }
}

fn registry_error(StatementRefused { code, reason, .. }: StatementRefused) -> RegistryError {
    RegistryError::Refused { code, reason }
}

impl From<SubmitError> for RegistryError {
    fn from(e: SubmitError) -> Self {
        let later = |detail, outcome| Self::Unavailable { detail, retry_ms: RETRY_MS, outcome };
        match e {
            SubmitError::NotLeader { leader } => Self::NotLeader { leader },
            SubmitError::Busy(why) => later(why, Outcome::NotDone),
            SubmitError::Unknown(why) => later(why, Outcome::Unknown),
            SubmitError::Invalid(reason) => Self::Refused { code: StatementCode::Invalid, reason },
        }
    }
}

impl RegistryApi for Registry {
    fn statement(
        &self,
        by: CallingAuthority,
        account: Option<AccountId>,
        statement: Envelope,
    ) -> BoxFuture<'_, RegistryResult<AccountTip>> {
        Box::pin(async move {
            let no = |code, reason: String| RegistryError::Refused { code, reason };
            let place = position_of(Kind::Account, &statement)
                .map_err(|e| no(StatementCode::Malformed, e))?;
            let tip = match account {
                None if place.previous.is_some() => {
                    let what = "this route takes the genesis of an account";
                    return Err(no(StatementCode::WrongKind, what.into()));
                }
                Some(id) if place.chain != ChainId::Account(id) => {
                    let what = "the statement and the path name different accounts";
                    return Err(no(StatementCode::OtherAccount, what.into()));
                }
                None => self.submit_directly(account_id(&statement), statement).await?,
                Some(id) => {
                    self.account_for(&by, id).await?;
                    self.submit_restriction(statement).await?
                }
            };
            tracing::info!(authority = %by.authority, number = tip.tip.number, "accepted an account statement");
            Ok(tip)
        })
    }

    fn account(
        &self,
        by: CallingAuthority,
        account: AccountId,
    ) -> BoxFuture<'_, RegistryResult<Account>> {
        Box::pin(async move {
            self.trust.approved_authority(&by)?;
            Ok(Account::from(&self.account_for(&by, account).await?))
        })
    }
}
