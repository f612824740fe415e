//! Submits signed statements about accounts and chats, and answers queries about them.
//!
//! Signatures are verified before proposing, so forged statements leave no log entry. `apply`
//! decides everything else, and relies on this check for the genesis of a chat.

use crate::consensus::submit::{Proposer, Replica};
use crate::consensus::{RequestResult, SubmitError, busy};
use crate::options::RETRY_MS;
use crate::requests::departure::Gate;
use crate::signing::Signing;
use crate::trust::approved::Trust;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_authz::chain::{ChainId, Deciders};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountState, Intent, account_id};
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::crypto::labels;
use quorate_core::planted::{Fault, planted};
use quorate_core::policy::Policy;
use quorate_core::types::kv::KvError;
use quorate_core::types::{AccountId, ChatId, CustodianId, Nonce, Outcome, PolicyId};
use quorate_custody::{
    ChainKind, ChainPosition, ChainTip, Chained, Command, Custody, Effect, HomeCluster,
    StorageAdmission,
};
use quorate_http::registry::{CallingAuthority, RegistryApi, RegistryError, RegistryResult};
use quorate_protocol::api::registry::{Account, AccountTip};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{
    ChainReply, ChainRequest, LookupReply, LookupRequest, SignedTip, StatementRefused, Vouched,
    Voucher,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long a statement waits for a new leader to compare its chains with its peers'.
const COMPARISON_WAIT_MAX: Duration = Duration::from_secs(3);
const COMPARISON_POLL: Duration = Duration::from_millis(20);

fn refused(code: StatementCode, reason: impl Into<String>) -> StatementRefused {
    StatementRefused { code, reason: reason.into(), have: None }
}

/// Accepts statements about accounts and chats, and knows if peers have newer ones.
pub(crate) struct Chains {
    pub signing: Arc<Signing>,
    pub gate: Arc<Gate>,
    pub replica: Arc<Replica>,
    pub trust: Arc<Trust>,
    /// The old policies of approved moves. The approvals have only their ids.
    pub sources: Mutex<BTreeMap<PolicyId, Policy>>,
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

    /// Returns the policies whose custodians can vouch here.
    ///
    /// A superseded policy does not count. Homes no longer wait for its custodians, so a statement
    /// can take effect without a blocking set of it.
    pub(super) fn deciders(&self) -> Result<Deciders, KvError> {
        let (mut deciders, sources) = (Deciders::default(), self.sources.lock().clone());
        for (id, policy) in sources {
            if self.replica.view(|kv| quorate_custody::is_source(kv, &id, self.replica.now()))? {
                deciders.sources.push(policy);
            }
        }
        for policy in self.trust.parsed_policies()? {
            if !self.replica.view(|kv| quorate_custody::is_superseded(kv, &policy.id()))? {
                deciders.present.push(policy);
            }
        }
        Ok(deciders)
    }

    /// Keeps the vouchers that this custodian and approved peers signed with their present keys.
    pub(super) fn verify_vouchers(&self, chain: &ChainId, statement: Vouched) -> Vouched {
        let (place, now_ms) = (&self.replica.place, self.replica.now());
        let peers = std::cell::LazyCell::new(|| self.trust.approved_peers());
        let log_key = |id: &CustodianId| {
            if *id == place.custodian {
                return self.signing.keys_at(Some(now_ms)).ok().map(|keys| keys.log.public());
            }
            let peer = peers.iter().find(|peer| peer.id == *id && now_ms < peer.until_ms)?;
            Some(*peer.log.public())
        };
        statement.verified(&place.deployment, chain, &log_key)
    }

    /// Submits a statement of a home or a client. Returns the acknowledgement if it is accepted.
    pub(crate) async fn submit(
        &self,
        proposer: &Proposer,
        kind: ChainKind,
        statement: Vouched,
    ) -> RequestResult<Result<SignedTip, StatementRefused>> {
        let at = match self.verify_submitted(kind, &statement.envelope) {
            Ok(at) => at,
            Err(refusal) => return Ok(self.counted(kind, Err(refusal))),
        };
        // No missed revocation can affect a genesis.
        let mut term = match kind == ChainKind::Account && !at.is_genesis() {
            true => self.wait_for_comparison().await?,
            false => self.replica.require_leader()?.term,
        };
        let statement = self.verify_vouchers(&at.chain, statement);
        let deciders =
            if statement.vouchers.is_empty() { Deciders::default() } else { self.deciders()? };
        let (own, now_ms) = (&self.replica.place.custodian, self.replica.now());
        let command = quorate_custody::from_home(&deciders, own, &at.chain, statement, now_ms);
        // Anybody who has seen an account's statement can repeat it, so that must not cause a write.
        if kind == ChainKind::Chat || self.dry_run(&command)? != Effect::Unchanged {
            let committed = proposer.submit(command).await?;
            term = committed.position().term;
            let is_logged = committed.value().is_logged();
            if let Err(why) = committed.into_value().effect.into_acceptance() {
                if is_logged {
                    tracing::warn!(chain = kind.as_str(), code = %why.code, "a statement was refused: {why}");
                }
                return Ok(self.counted(kind, Err(why)));
            }
        }
        // A home that repeats the genesis of a chat must learn whether the chat has changed since.
        let named = (kind == ChainKind::Account || !at.is_genesis()).then_some(&at);
        let tip = self.acknowledge(self.unsigned(&at.chain, named)?, term).await?;
        Ok(self.counted(kind, Ok(tip)))
    }

    /// Answers a home's request for a voucher. Refusals are only counted.
    pub(crate) async fn vouch(
        &self,
        caller: &HomeCluster,
        chain: &ChainId,
        statement: &Envelope,
        challenge: Option<Nonce>,
    ) -> RequestResult<Result<Option<Voucher>, StatementRefused>> {
        let kind = ChainKind::of(chain);
        let at = match self.verify_submitted(kind, statement) {
            Ok(at) => at,
            Err(refusal) => return Ok(self.counted(kind, Err(refusal))),
        };
        let term = self.wait_for_comparison().await?;
        let command = Chained::by_client(statement.clone()).into_command(chain);
        let time = self.replica.time_for(term, &command).await;
        let clock_ms = time.as_ref().map_or_else(|_| self.replica.now(), |ms| *ms);
        self.replica.consensus.read_index().await?;
        let decided = self
            .replica
            .view(|kv| self.rules().would_accept(kv, clock_ms, caller, chain, statement))?;
        if decided.as_ref().is_err_and(|why| why.code == StatementCode::AlreadyApplied) {
            if at.is_restriction() {
                return Ok(Ok(None));
            }
            let is_signed = challenge.is_some()
                && self.replica.view(|kv| quorate_custody::is_in_effect(kv, statement))?;
            let challenge = challenge.filter(|_| is_signed);
            let tip = SignedTip { challenge, ..self.unsigned(chain, Some(&at))? };
            let tip = self.acknowledge(tip, term).await?;
            return Ok(Ok(Some(Voucher { tip, is_held: true })));
        }
        time?;
        match decided {
            Err(refusal) => return Ok(self.counted(kind, Err(refusal))),
            Ok(()) if at.previous.is_none() => return Ok(Ok(None)),
            Ok(()) => {}
        }
        let chat = if let ChainId::Chat(chat) = chain { Some(*chat) } else { None };
        self.require_current(chat, Some(at.account))?;
        // The ration beyond the limit is for statements that other custodians have vouched for.
        if self.replica.check_storage(&caller.home, &command)? != StorageAdmission::AtOnce {
            return Err(busy(
                "the home's storage at this custodian is full; its operators must raise limits.home_storage_bytes_max",
            ));
        }
        let (tip, keys) = (self.unsigned(chain, Some(&at))?, self.signing.keys()?);
        Ok(Ok(Some(Voucher::sign(tip, &self.replica.place.deployment, &keys.log))))
    }

    async fn acknowledge(&self, tip: SignedTip, term: u64) -> Result<SignedTip, KvError> {
        // The statement may revoke access. No affected share may be sent after the reply.
        self.gate.confirmed(term).await;
        Ok(tip.signed(&self.replica.place.deployment, &self.signing.keys()?.log))
    }

    /// Names a statement, or else the tip, with the chain's newest log entry.
    fn unsigned(&self, chain: &ChainId, at: Option<&ChainPosition>) -> Result<SignedTip, KvError> {
        let tip = self.replica.view(|kv| quorate_custody::chain_tip(kv, chain))?;
        let tip =
            tip.ok_or_else(|| KvError("the chain of an accepted statement is missing".into()))?;
        let (number, hash) = at.map_or((tip.number, tip.hash), |at| (at.number, at.hash));
        Ok(self.unsigned_tip(ChainTip { number, hash, ..tip }))
    }

    fn unsigned_tip(&self, tip: ChainTip) -> SignedTip {
        let own = self.replica.place.custodian.clone();
        SignedTip::unsigned(own, tip.chain, (tip.number, tip.hash.0), (tip.entry, tip.time_ms))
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

    /// Returns a state machine for dry runs. No rule for statements reads the custodian's identity.
    fn rules(&self) -> Custody {
        let place = &self.replica.place;
        Custody::new(place.custodian.clone(), [0; 32]).serving(place.deployment)
    }

    /// Decides about a statement by this node's applied state, without proposing it.
    pub(super) fn dry_run(&self, command: &Command) -> Result<Effect, KvError> {
        let clock_ms = self.replica.likely_time_for(command)?;
        self.replica.view(|kv| self.rules().dry_run(kv, clock_ms, None, command))
    }

    /// Like [`Self::verify_statement`], for a statement that no peer may have yet.
    ///
    /// Accepting it, or vouching for it, commits the other custodians. So all must have its level.
    fn verify_submitted(
        &self,
        kind: ChainKind,
        statement: &Envelope,
    ) -> Result<ChainPosition, StatementRefused> {
        if !planted(Fault::LevelUnchecked) {
            statement.require_level(self.trust.directory.level_in_use())?;
        }
        self.verify_statement(kind, statement)
    }

    /// Runs the checks that need no state: syntax and signatures.
    pub(super) fn verify_statement(
        &self,
        kind: ChainKind,
        statement: &Envelope,
    ) -> Result<ChainPosition, StatementRefused> {
        let at = ChainPosition::read(kind, statement)
            .map_err(|e| refused(StatementCode::Malformed, e.to_string()))?;
        let label = match kind {
            ChainKind::Account => labels::SIGN_ACCOUNT,
            ChainKind::Chat => labels::SIGN_MEMBERSHIP,
        };
        let signed = statement.signers(label, &self.replica.place.deployment);
        signed.map_err(|e| refused(StatementCode::Envelope, e.to_string()))?;
        Ok(at)
    }

    pub(super) fn counted<T>(
        &self,
        kind: ChainKind,
        answer: Result<T, StatementRefused>,
    ) -> Result<T, StatementRefused> {
        let code = answer.as_ref().map_or_else(|r| r.code.to_string(), |_| "stands".into());
        self.replica.metrics.statement(kind.as_str(), code);
        answer
    }

    /// Returns the status of a device, and of its account in the given chats.
    pub(crate) async fn lookup(&self, r: &LookupRequest) -> RequestResult<LookupReply> {
        self.replica.consensus.read_index().await?;
        let (now, is_time_right) = (self.replica.now(), self.replica.wrong_time()?.is_none());
        let reply = self.replica.view(|kv| {
            let chats = r.chats.iter().map(|chat| {
                match quorate_custody::is_foreign_chat(kv, &r.home, chat)? {
                    true => Ok(MemberStanding::UnknownChat),
                    false => quorate_custody::member(kv, chat, &r.account),
                }
            });
            let account = quorate_custody::account(kv, &r.account)?;
            let record = account.as_ref().and_then(|state| state.devices.get(&r.device));
            let log = quorate_log::Log::load(kv)?;
            let entry_ms = log.time_for(now);
            let announcer = account.as_ref().filter(|s| is_time_right && !s.announced.is_empty());
            let is_ripe = |chat: &ChatId| -> Result<bool, KvError> {
                Ok(announcer.is_some_and(|s| {
                    s.is_ripe(&r.device, &Intent::chat(&r.account, chat), entry_ms)
                }) && !quorate_custody::is_new_admin(kv, (chat, &r.account), entry_ms)?)
            };
            Ok(LookupReply {
                ripe: r.chats.iter().map(is_ripe).collect::<Result<_, _>>()?,
                veto_key: account.as_ref().and_then(|state| state.veto_key(&r.device)),
                expires_ms: record.map_or(0, |record| record.expires_ms),
                position: log.size(),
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
        // The time comes first, so that the tip has every statement from before it. A clock that is
        // ahead would make the tip look fresh for too long.
        let signed_ms = if self.replica.wrong_time()?.is_none() { self.replica.now() } else { 0 };
        self.replica.consensus.read_index().await?;
        let chain = ChainId::Account(r.account);
        let reply = self.replica.view(|kv| {
            let history = quorate_custody::account_history(kv, &r.account)?;
            let Some((history, tip)) = history.zip(quorate_custody::chain_tip(kv, &chain)?) else {
                return Ok(None);
            };
            let restrictions = history.restrictions().hash();
            // Devices read only the tip's branch, so it must not reassure them.
            let signed_ms = if history.waits_in_fork(signed_ms) { 0 } else { signed_ms };
            let tip = SignedTip { restrictions, signed_ms, ..self.unsigned_tip(tip) };
            Ok(Some(ChainReply {
                tip: tip.signed(&self.replica.place.deployment, &self.signing.keys()?.log),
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
        let (chains, kind) = (&self.chains, ChainKind::Account);
        let at = chains.verify_statement(kind, &statement).map_err(registry_error)?;
        if at.is_genesis() {
            let reason = "not a later statement of an account";
            return Err(registry_error(refused(StatementCode::Malformed, reason)));
        }
        // Anybody can call this, so a refusal must not cause a log entry.
        chains.wait_for_comparison().await?;
        let command = Command::AccountStatement(Chained::by_client(statement.clone()));
        if let Err(why) = chains.dry_run(&command).map_err(SubmitError::from)?.into_acceptance() {
            return chains.counted(kind, Err(why)).map_err(registry_error);
        }
        if !at.is_restriction() {
            let reason = "only revocations and vetoes may bypass the home; submit it there";
            return Err(registry_error(refused(StatementCode::ThroughHome, reason)));
        }
        self.submit_directly(at.account, statement).await
    }

    async fn submit_directly(
        &self,
        account: AccountId,
        statement: Envelope,
    ) -> RegistryResult<AccountTip> {
        let answer =
            self.chains.submit(&self.proposer, ChainKind::Account, statement.into()).await?;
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
            let place = ChainPosition::read(ChainKind::Account, &statement)
                .map_err(|e| no(StatementCode::Malformed, e.to_string()))?;
            let tip = match account {
                None if !place.is_genesis() => {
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
