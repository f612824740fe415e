//! The state that all requests share.

use crate::authority::Authority;
use crate::provider::{LoginError, Provider};
use crate::settings::{Settings, TRIAL};
use crate::store::Store;
use lru::LruCache;
use parking_lot::{Mutex, RwLock};
use quorate_client::now_ms;
use quorate_core::types::{AccountId, Kv, PublicKey};
use quorate_signin::api::{ProviderInfo, ServiceInfo};
use quorate_signin::logins::{LoginDesk, Recipient};
use quorate_signin::pairing::Relay;
use quorate_signin::rate::RateLimit;
use quorate_signin::standing::{Settlement, Standing, find_device, is_live};
use quorate_signin::{Refusal, SignInCode, directory};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

/// The issuer of every trial login. Two services with it count as one provider.
pub(crate) const TRIAL_ISSUER: &str = "https://trial.invalid";
/// How long a device that was live may go on reading names and pairings.
const STANDING_LIFE: Duration = Duration::from_secs(60);
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// What is counted, in the order of `Service::rates`.
#[derive(Clone, Copy)]
pub(crate) enum Rate {
    Address,
    Accounts,
    Logins,
    Changes,
    Lookups,
}

pub(crate) struct Service {
    pub settings: Settings,
    pub providers: Vec<Provider>,
    pub store: Arc<Store>,
    pub desk: Mutex<LoginDesk>,
    pub relay: Mutex<Relay>,
    /// Why the custodians could not be asked at the last attempt.
    pub not_ready: Mutex<Option<String>>,
    pub stop: CancellationToken,
    authority: RwLock<Arc<Authority>>,
    standings: Mutex<LruCache<AccountId, (Instant, Standing)>>,
    /// Wakes those who wait for pairings, by the first byte of the account.
    pairings_changed: [Notify; 256],
    rates: [Mutex<RateLimit>; 5],
    strangers: Semaphore,
    started: Instant,
}

impl Service {
    pub fn new(
        settings: Settings,
        providers: Vec<Provider>,
        authority: Authority,
        store: Store,
    ) -> Self {
        let limits = &settings.limits;
        let rates = [
            ("requests from this address", limits.address_per_minute, MINUTE_MS),
            ("new accounts from this address", limits.accounts_per_hour, HOUR_MS),
            ("logins", limits.logins_per_hour, HOUR_MS),
            ("changes from this device", limits.changes_per_hour, HOUR_MS),
            ("lookups from this device", limits.lookups_per_minute, MINUTE_MS),
        ];
        let cached = NonZeroUsize::new(limits.cached_accounts_max).unwrap_or(NonZeroUsize::MIN);
        let strangers = Semaphore::new(limits.custodian_requests_max);
        Self {
            rates: rates.map(|(what, n, ms)| RateLimit::new(rand::random(), what, n, ms).into()),
            settings,
            providers,
            store: store.into(),
            desk: LoginDesk::new(&mut rand::rng()).into(),
            relay: Mutex::default(),
            not_ready: Some("the custodians have not answered yet".into()).into(),
            stop: CancellationToken::new(),
            authority: RwLock::new(authority.into()),
            standings: LruCache::new(cached).into(),
            pairings_changed: [const { Notify::const_new() }; 256],
            strangers,
            started: Instant::now(),
        }
    }

    pub fn authority(&self) -> Arc<Authority> {
        self.authority.read().clone()
    }

    pub fn replace_authority(&self, authority: Authority) {
        *self.authority.write() = authority.into();
    }

    pub fn info(&self) -> ServiceInfo {
        let mut providers = Vec::from_iter(self.settings.provider.iter().map(|p| ProviderInfo {
            name: p.name.clone(),
            title: p.title.as_ref().unwrap_or(&p.name).clone(),
            issuer: p.issuer.clone(),
            trial: false,
        }));
        providers.extend(self.settings.trial.then(|| ProviderInfo {
            name: TRIAL.into(),
            title: "Trial login".into(),
            issuer: TRIAL_ISSUER.into(),
            trial: true,
        }));
        let authority = self.authority();
        ServiceInfo {
            url: self.settings.url.clone(),
            deployment: *authority.deployment(),
            authority: authority.authorities.own.clone(),
            providers,
            code_login: self.settings.code_login,
            now_ms: now_ms(),
        }
    }

    /// Counts one event of `caller`.
    pub fn count(&self, rate: Rate, caller: &[u8]) -> Result<(), Refusal> {
        self.rates[rate as usize].lock().take(caller, self.started.elapsed().as_millis() as u64)
    }

    pub fn pairings_changed(&self, account: &AccountId) -> &Notify {
        &self.pairings_changed[usize::from(account.0[0])]
    }

    /// Runs a transaction. It goes on if the caller leaves.
    pub async fn write<T: Send + 'static>(
        &self,
        write: impl FnOnce(&mut dyn Kv) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let store = self.store.clone();
        let written = quorate_platform::spawn_blocking(move || store.write(write)).await;
        written.map_err(|e| SignInCode::Unavailable.because(e))?
    }

    /// Asks the custodians about an account, and brings its record up to date.
    pub async fn standing(
        &self,
        account: AccountId,
        caller: Option<PublicKey>,
    ) -> Result<Standing, Refusal> {
        let record = || self.store.read(|kv| Ok(directory::record(kv, &account)?));
        let (before, asked) = (record()?, Instant::now());
        let standing = self.authority().standing(account).await?;
        let now_ms = now_ms();
        if let Some(due) = Settlement::of(&before, standing.as_ref(), caller.as_ref(), now_ms) {
            // The answer may be older than a change of the record.
            self.write(move |kv| match directory::record(kv, &account)? == before {
                true => Ok(due.apply(kv, account, now_ms)?),
                false => Ok(()),
            })
            .await?;
        }
        if standing.is_some() {
            self.standings.lock().put(account, (asked, standing.clone()));
        }
        Ok(standing)
    }

    /// Returns a recent standing in which `device` is live.
    pub fn recent_standing(&self, account: &AccountId, device: &PublicKey) -> Standing {
        let mut standings = self.standings.lock();
        let (_, standing) =
            standings.get(account).filter(|(at, _)| at.elapsed() < STANDING_LIFE)?;
        standing.clone().filter(|state| is_live(state, device, now_ms()))
    }

    /// Makes a device wait its turn unless it was seen in `account`, so strangers delay only each other.
    pub async fn turn(
        &self,
        account: &AccountId,
        device: &PublicKey,
    ) -> Option<SemaphorePermit<'_>> {
        let last = self.standings.lock().peek(account).and_then(|(_, standing)| standing.clone());
        match last.is_some_and(|state| find_device(&state, device).is_some()) {
            true => None,
            false => {
                if self.strangers.available_permits() == 0 {
                    let max = self.settings.limits.custodian_requests_max;
                    quorate_net::limits::warn_at_limit("limits.custodian_requests_max", max);
                }
                self.strangers.acquire().await.ok()
            }
        }
    }

    /// Returns the name of the provider that a caller has chosen, or of the only one.
    pub fn choose(&self, provider: Option<&str>) -> Result<String, Refusal> {
        let mut all = self.info().providers;
        all.retain(|known| provider.is_none_or(|name| name == known.name));
        let [only] = <[_; 1]>::try_from(all)
            .map_err(|_| SignInCode::Provider.because("name one of this service's providers"))?;
        Ok(only.name)
    }

    pub fn provider(&self, name: &str) -> Option<&Provider> {
        self.providers.iter().find(|provider| provider.settings.name == name)
    }

    /// Begins a login at a provider that [`Self::choose`] has returned. Returns the page to open.
    pub async fn begin(
        &self,
        name: &str,
        recipient: Recipient,
        hint: Option<String>,
    ) -> Result<String, Refusal> {
        let (flow, state) = self.desk.lock().begin(name, recipient, now_ms(), &mut rand::rng());
        let Some(provider) = self.provider(name) else {
            let query = serde_urlencoded::to_string([("state", Some(state)), ("name", hint)]);
            return Ok(format!("{}/trial?{}", self.settings.url, query.unwrap_or_default()));
        };
        let secrets = self.desk.lock().nonce_and_verifier(&flow);
        provider.login_url(state, secrets, hint).await.map_err(|LoginError { detail, .. }| {
            quorate_net::warn_throttled!(provider = name, ?detail, "cannot reach a provider");
            SignInCode::Unavailable.because(format!("provider {name} does not answer")).retry(2_000)
        })
    }
}
