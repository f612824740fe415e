//! `POST /v1/calls`: gathers the facts of a call, lets `quorate-signin` decide, and replies.

use crate::maintenance;
use crate::service::{Rate, Service};
use axum::Json;
use axum::extract::{Request as HttpRequest, State};
use axum::http::{Extensions, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, AccountPayload, device_id};
use quorate_client::now_ms;
use quorate_core::types::{AccountId, DeviceId, Kv, Outcome, PublicKey, RequestId};
use quorate_http::middleware::Requester;
use quorate_http::problem::PROBLEM_JSON;
use quorate_net::limits::Origin;
use quorate_protocol::api::Problem;
use quorate_signin::access::{Caller, Need, require_not_suspended};
use quorate_signin::api::{
    AccountInfo, Call, Login, Logins, NAMES_MAX, Name, Names, Pairing, Pairings, Redeemed, Request,
    Signed, Started, WAIT_MS_MAX,
};
use quorate_signin::directory::{self, AccountRecord, Claim};
use quorate_signin::logins::{FLOW_LIFE_MS, Proof, Recipient};
use quorate_signin::pairing::Step;
use quorate_signin::signing::Proposal;
use quorate_signin::standing::Settlement;
use quorate_signin::{Refusal, SignInCode};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A payload has up to 16 KiB, and is escaped once more.
const BODY_BYTES_MAX: usize = 40 << 10;
const STATE_BYTES_MAX: usize = 128;
const HINT_BYTES_MAX: usize = 255;

/// Returns what the limits of an address are counted for.
pub(crate) fn address_of(requester: &Requester) -> Vec<u8> {
    match requester.origin() {
        Origin::Network(address) => address.to_string().into(),
        // The proxy did not name the caller.
        Origin::Proxied(proxy) => proxy.ip().to_string().into(),
    }
}

pub(crate) fn problem(refusal: Refusal, extensions: &Extensions) -> Response {
    let Refusal { code, detail, retry_ms } = refusal;
    let (status, title, next_step) = code.describe();
    let problem = Problem {
        kind: format!("urn:quorate:problem:{code}"),
        title: title.into(),
        status,
        code: code.to_string().as_str().into(),
        detail: detail.chars().take(1_024).collect(),
        next_step: next_step.into(),
        retry_ms,
        outcome: if code == SignInCode::Unavailable { Outcome::Unknown } else { Outcome::NotDone },
        request: extensions.get::<RequestId>().map(ToString::to_string).unwrap_or_default(),
        quorum: None,
        date_ms: None,
    };
    let status = StatusCode::from_u16(status).expect("the table has valid statuses");
    let retry = retry_ms.map(|ms| [(header::RETRY_AFTER, ms.div_ceil(1000))]);
    (status, retry, [(header::CONTENT_TYPE, PROBLEM_JSON)], Json(problem)).into_response()
}

pub(crate) async fn post(State(service): State<Arc<Service>>, request: HttpRequest) -> Response {
    let ((parts, body), arrived) = (request.into_parts(), Instant::now());
    let mut name = "unverified";
    let result = async {
        let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await;
        let body = body.map_err(|e| SignInCode::Malformed.because(e))?;
        let envelope =
            serde_json::from_slice(&body).map_err(|e| SignInCode::Malformed.because(e))?;
        let (deployment, url) = (*service.authority().deployment(), &service.settings.url);
        let (request, device) = Request::verify(&envelope, &deployment, url, now_ms())?;
        name = (&request.call).into();
        let proof = request.proof.and_then(|p| service.desk.lock().login(&p, device, now_ms()));
        let requester = Requester::of(&parts.extensions);
        let account = request.account;
        Exchange { service, requester, arrived, device, proof, account }.run(request.call).await
    };
    let result = result.await;
    let code = result.as_ref().map_or_else(|refusal| refusal.code.to_string(), |_| "ok".into());
    metrics::counter!("quorate_sign_in_calls_total", "call" => name, "result" => code).increment(1);
    result.unwrap_or_else(|refusal| problem(refusal, &parts.extensions))
}

/// One verified call.
struct Exchange {
    service: Arc<Service>,
    requester: Requester,
    arrived: Instant,
    device: PublicKey,
    proof: Option<Proof>,
    account: Option<AccountId>,
}

fn json(reply: impl serde::Serialize) -> Response {
    Json(reply).into_response()
}

fn overloaded<E>(_: E) -> Refusal {
    SignInCode::Unavailable.because("too many requests are running").retry(1_000)
}

impl Exchange {
    async fn run(&self, call: Call) -> Result<Response, Refusal> {
        let (service, own) = (&self.service, device_id(&self.device));
        Ok(match call {
            Call::Start { provider, return_to, state, hint } => {
                json(self.start(provider, return_to, state, hint).await?)
            }
            Call::Redeem { ticket } => json(self.redeem(&ticket).await?),
            Call::Account {} => json(self.account_info().await?),
            Call::Sign { statement } => json(self.sign(statement, false).await?),
            Call::SignForBot { statement } => json(self.sign(statement, true).await?),
            Call::Link { other } => {
                let other = service.desk.lock().login(&other, self.device, now_ms());
                let missing = || SignInCode::LoginRequired.because("the other proof is invalid");
                let other = other.ok_or_else(missing)?.login;
                // A closed account frees its login.
                if let Some(holder) = self.holder(&other)? {
                    service.standing(holder, None).await?;
                }
                let record = self.change(move |caller, kv| caller.link(kv, &other)).await?.1;
                json(Logins { logins: record.logins })
            }
            Call::Unlink { login } => {
                let at = service.authority().authorities.own.clone();
                let record = self.change(move |caller, kv| caller.unlink(kv, &login, at)).await?.1;
                json(Logins { logins: record.logins })
            }
            Call::SetName { username, display_name } => {
                let reserved = service.settings.reserved_usernames.clone();
                let changed = self.change(move |caller, kv| {
                    caller.set_name(kv, (username.as_deref(), display_name.as_deref()), &reserved)
                });
                json(changed.await.map(|(account, record)| record.name(account))?)
            }
            Call::Find { username } => json(self.find(&username).await?),
            Call::Names { accounts } => json(self.names(&accounts).await?),
            Call::PairRequest { commitment, label } => {
                let Caller { account, now_ms, .. } = self.authorized(Need::Login, false).await?.0;
                let times = (now_ms, self.proof.as_ref().map_or(0, |proof| proof.expires_ms));
                let (offer, label) = ((self.device, commitment), label.as_deref());
                let pairing = service.relay.lock().request(account, offer, label, times)?;
                service.pairings_changed(&account).notify_waiters();
                json(pairing)
            }
            Call::Pairings { after, wait_ms } => json(self.pairings(after, wait_ms).await?),
            Call::PairAnswer { device, nonce } => {
                json(self.step(Need::Device, device, Step::Answer(nonce)).await?)
            }
            Call::PairReveal { nonce } => {
                json(self.step(Need::Login, own, Step::Reveal(nonce)).await?)
            }
            Call::PairApprove { device, statement } => {
                json(self.step(Need::Device, device, Step::Approve(statement)).await?)
            }
            Call::PairReject { device } => {
                let need = if device == own { Need::Login } else { Need::Device };
                json(self.step(need, device, Step::Reject).await?)
            }
        })
    }

    fn holder(&self, login: &Login) -> Result<Option<AccountId>, Refusal> {
        self.service.store.read(|kv| Ok(directory::account_of(kv, &login.id)?))
    }

    fn record(&self, account: &AccountId) -> Result<AccountRecord, Refusal> {
        self.service.store.read(|kv| Ok(directory::record(kv, account)?))
    }

    /// Returns the account that the call names, or else that of its login.
    fn own_account(&self) -> Result<AccountId, Refusal> {
        match (self.account, &self.proof) {
            (Some(account), _) => Ok(account),
            (None, Some(Proof { login, .. })) => self
                .holder(login)?
                .ok_or_else(|| SignInCode::UnknownAccount.because("this login has no account")),
            (None, None) => Err(SignInCode::LoginRequired.because("name an account, or log in")),
        }
    }

    /// Gathers the facts about `account`. They can be a minute old if the call `only_reads`.
    async fn caller(&self, account: AccountId, only_reads: bool) -> Result<Caller, Refusal> {
        let (device, login) = (self.device, self.proof.as_ref().map(|proof| proof.login.clone()));
        let by_code = self.proof.as_ref().is_some_and(|proof| proof.by_code);
        let recent = self.service.recent_standing(&account, &device);
        let standing = match recent.filter(|_| only_reads) {
            Some(state) => Some(state),
            None if login.is_some() => self.service.standing(account, Some(device)).await?,
            None => {
                let _turn = self.service.turn(&account, &device).await;
                self.service.standing(account, Some(device)).await?
            }
        };
        Ok(Caller { device, login, by_code, account, standing, now_ms: now_ms() })
    }

    async fn authorized(
        &self,
        need: Need,
        only_reads: bool,
    ) -> Result<(Caller, AccountRecord), Refusal> {
        let account = self.own_account()?;
        let caller = self.caller(account, only_reads).await?;
        let record = self.service.store.read(|kv| caller.authorize(kv, need))?;
        self.requester.verified(account.0).await.map_err(overloaded)?;
        Ok((caller, record))
    }

    /// Runs a live device's change of its account. Returns the new record.
    async fn change(
        &self,
        change: impl FnOnce(&Caller, &mut dyn Kv) -> Result<(), Refusal> + Send + 'static,
    ) -> Result<(AccountId, AccountRecord), Refusal> {
        let (caller, _) = self.authorized(Need::Device, false).await?;
        self.service.count(Rate::Changes, &self.device.0)?;
        let written = self.service.write(move |kv| {
            change(&caller, kv)?;
            Ok((caller.account, directory::record(kv, &caller.account)?))
        });
        written.await
    }

    async fn start(
        &self,
        provider: Option<String>,
        return_to: Option<String>,
        state: Option<String>,
        hint: Option<String>,
    ) -> Result<Started, Refusal> {
        let (service, expires_ms) = (&self.service, now_ms() + FLOW_LIFE_MS);
        let Some(return_to) = return_to else {
            let off = "this service has no login with a code";
            SignInCode::ReturnTo.unless(service.settings.code_login, off)?;
            let chosen = provider.map(|name| service.choose(Some(&name))).transpose()?;
            let query = chosen.map_or_else(String::new, |name| format!("?provider={name}"));
            let (code, ticket) = service.desk.lock().code(self.device, now_ms(), &mut rand::rng());
            let url = format!("{}/code{query}", service.settings.url);
            return Ok(Started { url, expires_ms, code: Some(code), ticket: Some(ticket) });
        };
        let unknown = || SignInCode::ReturnTo.because("return_to is neither an app nor loopback");
        let return_to = service.settings.return_prefix(&return_to).ok_or_else(unknown)?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._~-".contains(&byte);
        let is_valid = state.iter().all(|s| s.len() <= STATE_BYTES_MAX && s.bytes().all(is_plain));
        SignInCode::Malformed.unless(is_valid, "state has up to 128 of A-Z, a-z, 0-9 and ._~-")?;
        let is_short = hint.iter().all(|hint| hint.len() <= HINT_BYTES_MAX);
        SignInCode::Malformed.unless(is_short, "hint has up to 255 bytes")?;
        let recipient = Recipient::Redirect { device: self.device, return_to, state };
        let url = service.begin(&service.choose(provider.as_deref())?, recipient, hint).await?;
        Ok(Started { url, expires_ms, code: None, ticket: None })
    }

    async fn redeem(&self, ticket: &str) -> Result<Redeemed, Refusal> {
        let (proof, suggested) = self.service.desk.lock().redeem(ticket, self.device, now_ms())?;
        let (mut login, expires_ms) = (proof.login.clone(), proof.expires_ms);
        let proof = self.service.desk.lock().seal_proof(proof, &mut rand::rng());
        let mut name = None;
        if let Some(account) = self.holder(&login)? {
            // The ticket is used up, so answer also if the custodians do not.
            let _ = self.service.standing(account, Some(self.device)).await;
            let record = self.record(&account)?;
            if record.has_login(&login.id) {
                login.linked_ms =
                    record.logins.iter().find(|l| l.id == login.id).and_then(|l| l.linked_ms);
                name = Some(record.name(account));
            }
        }
        let account = name.as_ref().map(|name| name.account);
        Ok(Redeemed { proof, expires_ms, login, account, name, suggested })
    }

    async fn account_info(&self) -> Result<AccountInfo, Refusal> {
        let (caller, record) = self.authorized(Need::AnyDeviceOrLogin, false).await?;
        let (account, state) = (caller.account, caller.open_account()?.clone());
        let bots = record.bots.iter().map(|bot| Ok(self.record(bot)?.name(*bot)));
        let bots = bots.collect::<Result<_, Refusal>>()?;
        Ok(AccountInfo { account, state, name: record.name(account), logins: record.logins, bots })
    }

    async fn sign(&self, statement: Envelope, for_bot: bool) -> Result<Signed, Refusal> {
        let (service, authority) = (&self.service, self.service.authority());
        let proposal = Proposal::read(&statement, authority.deployment())?;
        let (account, kind) = (proposal.account, proposal.kind());
        let is_valid = now_ms() < authority.key_expires_ms();
        SignInCode::Unavailable.unless(is_valid, "the authority's statement key has expired")?;
        let mut owner = None;
        if for_bot {
            owner = Some(self.authorized(Need::DeviceAndLogin, false).await?.0);
        } else if let Some(Proof { login, .. }) =
            self.proof.as_ref().filter(|_| proposal.is_genesis())
            && let Some(holder) = self.holder(login)?.filter(|holder| *holder != account)
        {
            service.standing(holder, Some(self.device)).await?;
        }
        let caller = self.caller(account, false).await?;
        let is_new = proposal.is_genesis() && self.record(&account)? == AccountRecord::default();
        let (shared, signer, proposed) = (service.clone(), authority.clone(), proposal.clone());
        let address = address_of(&self.requester);
        let days = service.settings.renew_without_login_days;
        let approved = service.write(move |kv| {
            match &owner {
                Some(owner) => proposed.approve_for_bot(kv, owner, &caller, &signer.authorities)?,
                None => proposed.approve(kv, &caller, &signer.authorities, days)?,
            }
            shared.count(Rate::Changes, &caller.device.0)?;
            proposed.payer(&caller).iter().try_for_each(|id| shared.count(Rate::Changes, id))?;
            if is_new { shared.count(Rate::Accounts, &address) } else { Ok(()) }
        });
        approved.await?;
        metrics::counter!("quorate_sign_in_signatures_total", "change" => kind).increment(1);
        let statement = authority.sign(statement);
        let AccountPayload::Statement(signed) = proposal.payload else {
            let created = authority.create(account, &statement).await;
            self.settle_genesis(account, created.as_ref().map(drop).map_err(Clone::clone)).await?;
            return Ok(Signed { account, statement, acks: Some(created?) });
        };
        match signed.change {
            AccountChange::AddDevice { public, .. }
            | AccountChange::RecoverWithCode { public, .. } => {
                service.relay.lock().finish(&account, &public);
                service.pairings_changed(&account).notify_waiters();
            }
            AccountChange::Close | AccountChange::SetAuthorities { .. } => {
                tokio::spawn(maintenance::follow(service.clone(), account));
            }
            _ => {}
        }
        Ok(Signed { account, statement, acks: None })
    }

    /// Records what the custodians have made of a genesis.
    async fn settle_genesis(
        &self,
        account: AccountId,
        result: Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let settlement = match result {
            Ok(()) => Settlement::Confirm,
            Err(refusal) if refusal.code == SignInCode::Refused => Settlement::Erase,
            Err(refusal) => return Err(refusal),
        };
        let settled = self.service.write(move |kv| {
            let record = directory::record(kv, &account)?;
            if matches!(record.claim, Some(Claim::Genesis { .. })) {
                return Ok(settlement.apply(kv, account, now_ms())?);
            }
            SignInCode::LoginTaken.unless(record.is_served(), "a later sign-up has taken the login")
        });
        settled.await
    }

    async fn find(&self, username: &str) -> Result<Name, Refusal> {
        self.authorized(Need::Device, true).await?;
        self.service.count(Rate::Lookups, &self.device.0)?;
        self.service.store.read(|kv| {
            let (account, record) = directory::find(kv, username)?;
            let is_shown = require_not_suspended(kv, &record).is_ok();
            SignInCode::NotFound.unless(is_shown, "nobody has this username")?;
            Ok(record.name(account))
        })
    }

    async fn names(&self, accounts: &[AccountId]) -> Result<Names, Refusal> {
        SignInCode::Malformed.unless(accounts.len() <= NAMES_MAX, "name at most 100 accounts")?;
        self.authorized(Need::Device, true).await?;
        self.service.count(Rate::Lookups, &self.device.0)?;
        let mut names = Vec::new();
        for account in accounts {
            let name = self.record(account)?.name(*account);
            names
                .extend(Some(name).filter(|name| *name != AccountRecord::default().name(*account)));
        }
        Ok(Names { names })
    }

    async fn pairings(
        &self,
        after: Option<u64>,
        wait_ms: Option<u64>,
    ) -> Result<Pairings, Refusal> {
        let (service, (caller, _)) =
            (&self.service, self.authorized(Need::DeviceOrLogin, true).await?);
        let only = (!caller.is_live()).then(|| device_id(&self.device));
        let until = self.arrived + Duration::from_millis(wait_ms.unwrap_or(0).min(WAIT_MS_MAX));
        let _place = self.requester.wait().await.map_err(overloaded)?;
        loop {
            let changed = service.pairings_changed(&caller.account).notified();
            let list = service.relay.lock().list(&caller.account, only, now_ms());
            if after != Some(list.version) || Instant::now() >= until || service.stop.is_cancelled()
            {
                return Ok(list);
            }
            service.stop.run_until_cancelled(tokio::time::timeout_at(until, changed)).await;
        }
    }

    async fn step(&self, need: Need, device: DeviceId, step: Step) -> Result<Pairing, Refusal> {
        let Caller { account, now_ms, .. } = self.authorized(need, false).await?.0;
        let pairing = self.service.relay.lock().step(&account, device, step, now_ms)?;
        self.service.pairings_changed(&account).notify_waiters();
        Ok(pairing)
    }
}
