//! Asks several homes, and decides how long to wait for one that does not answer.

use super::Homes;
use crate::client::Client;
use crate::exit::{Exit, Failure};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_core::types::HomeId;
use quorate_protocol::code::{ErrorCode, StatementCode};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long nobody waits again for a home that was given up. One command asks several times.
const DOWN_REMEMBERED: Duration = Duration::from_secs(10);

/// The homes that gave no usable answer, each with the reason.
pub type MissingHomes = BTreeMap<HomeId, Failure>;

/// What all homes have answered.
#[derive(Debug)]
pub struct Answers<T> {
    /// The answers. There is at least one.
    pub answered: BTreeMap<HomeId, T>,
    /// The other homes.
    pub missing: MissingHomes,
}

/// What one home among several may use of long work, such as an export.
///
/// Only the home knows how much an account has there, so only limits end a hostile one's pages.
#[derive(Clone, Copy, Debug)]
pub struct HomeLimits {
    /// Includes the waits for release budgets.
    pub time: Duration,
    /// The size of all its replies, in millions of bytes.
    pub megabytes: u64,
}

impl Homes {
    /// Asks all homes at once. Fails only if none answers.
    ///
    /// After the first answer, it waits about 3 s for a home that accepts no connection. Any other
    /// has the time of one attempt for each reply or event, and that of all attempts in total
    /// ([`ClientOptions`](crate::ClientOptions)). `ask` must disclose nothing about a chat.
    pub async fn ask_all<T, E: Into<Failure>, F: Future<Output = Result<T, E>>>(
        &self,
        ask: impl Fn(Client) -> F,
    ) -> Result<Answers<T>, Failure> {
        self.ask_until(ask, |_| false).await
    }

    /// Returns the clients of the homes that admit the device now, before longer work at each.
    pub async fn reachable(&self) -> Result<Answers<Client>, Failure> {
        let check = |client: Client| async move {
            if self.has_several() {
                client.list_chats(None, 1, false).await?;
            }
            Ok::<_, Failure>(client)
        };
        self.ask_all(check).await
    }

    /// Like [`Self::ask_all`], but ends with the first answer that `is_enough`.
    pub(super) async fn ask_until<T, E: Into<Failure>, F: Future<Output = Result<T, E>>>(
        &self,
        ask: impl Fn(Client) -> F,
        is_enough: impl Fn(&T) -> bool,
    ) -> Result<Answers<T>, Failure> {
        let (has_answer, _) = watch::channel(false);
        let (mut answered, mut missing) = (BTreeMap::new(), MissingHomes::new());
        let mut asked = FuturesUnordered::new();
        for (name, client) in &self.clients {
            let client = match client {
                Ok(client) => client,
                Err(e) => {
                    missing.insert(name.clone(), e.clone());
                    continue;
                }
            };
            let (asking, mut others) = (Box::pin(ask(client.clone())), has_answer.subscribe());
            let give_up = async move {
                let _ = others.wait_for(|has_answer| *has_answer).await;
                self.until_given_up(name, client, Some(client.attempt_time_max())).await
            };
            asked.push(async move { (name, unless(asking, give_up).await) });
        }
        while let Some((name, result)) = asked.next().await {
            match result {
                Ok(answer) => {
                    let is_last = is_enough(&answer);
                    answered.insert(name.clone(), answer);
                    has_answer.send_replace(true);
                    if is_last {
                        break;
                    }
                }
                Err(e) => drop(missing.insert(name.clone(), e)),
            }
        }
        match answered.is_empty() {
            true => Err(self.failure_of_all(missing)),
            false => Ok(Answers { answered, missing }),
        }
    }

    /// Asks the account's home, and then the others, until one is available and responsible.
    pub async fn ask_any<T, E: Into<Failure>, F: Future<Output = Result<T, E>>>(
        &self,
        ask: impl Fn(Client) -> F,
    ) -> Result<T, Failure> {
        self.ask_in_turn(ask, |_| true).await
    }

    /// Like [`Self::ask_any`], but goes on until a result `is_final`. Else it returns the first.
    ///
    /// Use it if custodians sign the answer, so that no single home can refuse it.
    pub async fn ask_in_turn<T, E: Into<Failure>, F: Future<Output = Result<T, E>>>(
        &self,
        ask: impl Fn(Client) -> F,
        is_final: impl Fn(&Result<T, Failure>) -> bool,
    ) -> Result<T, Failure> {
        let (mut missing, mut first) = (MissingHomes::new(), None);
        for (name, client) in &self.clients {
            let result = match client {
                Ok(client) => self.unless_down(name, ask(client.clone())).await,
                Err(e) => Err(e.clone()),
            };
            match result {
                Err(e) if client.is_err() || e.exit == Exit::Unavailable || is_other_home(&e) => {
                    missing.insert(name.clone(), e);
                }
                result if is_final(&result) => return result,
                result => first = first.or(Some(result)),
            }
        }
        first.unwrap_or_else(|| Err(self.failure_of_all(missing)))
    }

    /// Runs `work` at a home, but fails early if that home accepts no connection.
    ///
    /// With a single home it waits as usual, because nothing else could go on meanwhile.
    pub async fn unless_down<T, E: Into<Failure>>(
        &self,
        home: &HomeId,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        let (client, work) = (self.at(home)?, Box::pin(work));
        match self.has_several() {
            true => unless(work, self.until_given_up(home, &client, None)).await,
            false => work.await.map_err(Into::into),
        }
    }

    /// Like [`Self::unless_down`], but also fails once a home among several exceeds `limits`.
    pub async fn within<T, E: Into<Failure>>(
        &self,
        home: &HomeId,
        limits: HomeLimits,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        let (client, work) = (self.at(home)?, Box::pin(self.unless_down(home, work)));
        if !self.has_several() {
            return work.await;
        }
        let exceeded = async {
            let received = client.until_received(limits.megabytes.saturating_mul(1_000_000));
            let what = match tokio::time::timeout(limits.time, received).await {
                Ok(()) => format!("the home sent more than {} MB", limits.megabytes),
                Err(_) => format!("the home did not finish within {} s", limits.time.as_secs()),
            };
            Failure::new(Exit::Unavailable, "home_limit", what, "try again with a higher limit")
        };
        unless(work, exceeded).await
    }

    async fn until_given_up(
        &self,
        name: &HomeId,
        client: &Client,
        silence_max: Option<Duration>,
    ) -> Failure {
        let known = self.shared.down.lock().get(name).cloned();
        if let Some((_, failure)) = known.filter(|(at, _)| at.elapsed() < DOWN_REMEMBERED) {
            return failure;
        }
        let down = Box::pin(client.until_unreachable());
        let failure = match silence_max {
            None => Failure::from(down.await),
            Some(silence_max) => tokio::select! {
                biased;
                e = down => Failure::from(e),
                e = client.until_late(silence_max) => {
                    Failure::new(Exit::Unavailable, "unreachable", e, "try again later")
                }
            },
        };
        self.shared.down.lock().insert(name.clone(), (Instant::now(), failure.clone()));
        failure
    }

    /// Returns the failure of the first responsible home, with the reasons of the others.
    fn failure_of_all(&self, mut missing: MissingHomes) -> Failure {
        let mut all = Vec::from_iter(self.names().filter_map(|name| missing.remove_entry(name)));
        all.sort_by_key(|(_, e)| is_other_home(e));
        let mut all = all.into_iter();
        let first = all.next().map(|(_, e)| e);
        let mut first = first.unwrap_or_else(|| Failure::internal("no home was asked"));
        first.what.extend(all.map(|(name, e)| format!("\n  home {name}: {}", e.what)));
        first
    }
}

/// Whether a home refuses a change that only the account's home may number.
fn is_other_home(e: &Failure) -> bool {
    e.code == ErrorCode::Statement(StatementCode::OtherHome)
}

async fn unless<T, E: Into<Failure>>(
    work: impl Future<Output = Result<T, E>>,
    failure: impl Future<Output = Failure>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        result = work => result.map_err(Into::into),
        failure = failure => Err(failure),
    }
}
