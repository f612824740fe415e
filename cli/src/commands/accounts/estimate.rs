//! Predicts how long an export takes, and what officers can allow to shorten it.
//!
//! It times the export's requests that need no key for some chats, and scales that to all requests.

use super::export::{CHATS_AT_ONCE, measure_folder, version_of};
use super::session::Session;
use crate::commands::Context;
use futures::StreamExt;
use quorate_authz::budget::ACCOUNT_BUDGET;
use quorate_client::Client;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::homes::HomeLimits;
use quorate_core::policy::Policy;
use quorate_core::types::{AccountId, ChatId, CustodianId, DeviceId};
use quorate_protocol::api::{ChainQuery, GetAccountChain};
use quorate_protocol::releases::{AccountAllowance, ListKeyReleases, ReleasesQuery};
use quorate_review::{counted, span};
use quorate_terminal::output::{list, remark};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const PAGE: usize = 200;
/// The requests for a chat's version, members, deletions and counts, which need no key.
const KEYLESS_REQUESTS_PER_CHAT: u32 = 4;
/// The requests for its profile, first messages and objects.
const OTHER_REQUESTS_PER_CHAT: u32 = 3;
const SAMPLE_CHATS_MAX: usize = 128;
const SAMPLE_TIME_MAX: Duration = Duration::from_secs(5);
/// Keys for what the device reads beside the export, on top of a quarter for repeated requests.
const SPARE_KEYS: u64 = 256;
/// What one home among several may use to list its chats, or the budgets.
const LIMITS: HomeLimits = HomeLimits { time: Duration::from_secs(180), megabytes: 500 };

#[derive(Default, Serialize)]
struct Estimate {
    chats: u64,
    messages: u64,
    /// One for each epoch and profile. Leased keys and deleted epochs make the real number smaller.
    keys: u64,
    /// The time for requests, key releases and the chats' folders, without that for media files.
    transfer_s: u64,
    /// The time until enough custodians' budgets have paid for all keys.
    wait_s: u64,
    /// For each custodian whose budget is too small, the command that its officers run.
    ask_officers: BTreeMap<CustodianId, String>,
    /// The homes whose chats are not counted.
    missing_homes: Vec<String>,
}

/// What an export has to read at one home.
#[derive(Default)]
struct Workload {
    chats: u64,
    messages: u64,
    keys: u64,
    /// The time that the list of chats took.
    listing: Duration,
    /// The time from one reply to the next, while as many chats are read at once as in an export.
    request: Duration,
}

impl Workload {
    async fn measure(client: &Client) -> Result<Self, Failure> {
        let (mut this, mut sample, mut after) = (Self::default(), Vec::new(), None::<String>);
        let (collector, began) = (client.collector(), Instant::now());
        loop {
            let page = collector.list_chats(after.as_deref(), PAGE, false).await?;
            for chat in &page.chats {
                this.chats += 1;
                this.keys += u64::from(chat.epochs) + 1;
                this.messages =
                    this.messages.saturating_add(chat.messages.saturating_sub(chat.deleted));
                // Ids are hashes, so the first chats are a random sample.
                if sample.len() < SAMPLE_CHATS_MAX {
                    sample.push(chat.id.parse::<ChatId>().map_err(Failure::bad_answer)?);
                }
            }
            if page.next <= after {
                break;
            }
            after = page.next;
        }
        this.listing = began.elapsed();
        let reads = Vec::from_iter(sample.into_iter().map(|id| read_without_keys(client, id)));
        let reads = futures::stream::iter(reads).buffered(CHATS_AT_ONCE);
        let began = Instant::now();
        let done = reads.take_until(tokio::time::sleep(SAMPLE_TIME_MAX)).count().await;
        this.request = began.elapsed() / (done.max(1) as u32 * KEYLESS_REQUESTS_PER_CHAT);
        Ok(this)
    }

    /// Returns the seconds that the export takes at this home if no budget limits it.
    ///
    /// A key cannot be timed without its release. It counts as one request at each of the
    /// `custodians`, and its chat waits for one `round_trip` to them.
    fn seconds(&self, custodians: usize, round_trip: Duration, folder: Duration) -> f64 {
        let (chats, keys) = (self.chats as f64, self.keys as f64);
        let requests = chats * f64::from(KEYLESS_REQUESTS_PER_CHAT + OTHER_REQUESTS_PER_CHAT)
            + (self.messages / PAGE as u64) as f64
            + keys * custodians as f64;
        // The export reads the list of chats twice: the second time as an inbox.
        2.0 * self.listing.as_secs_f64()
            + requests * self.request.as_secs_f64()
            + keys * round_trip.as_secs_f64() / chats.clamp(1.0, CHATS_AT_ONCE as f64)
            + chats * folder.as_secs_f64()
    }
}

/// A refusal takes its time too, and the export reports it.
async fn read_without_keys(client: &Client, chat: ChatId) {
    let id = chat.to_string();
    let _ = version_of(client, chat).await;
    let _ = client.members(&id, None, PAGE).await;
    let _ = client.deletions(chat).await;
    let _ = client.chat(&id, false).await;
}

/// Returns the seconds until a custodian has released `keys` to `device`.
fn wait_s(budget: &AccountAllowance, device: &DeviceId, keys: u64) -> u64 {
    // Old keys must leave a quarter of the budget.
    let reserved = ACCOUNT_BUDGET.capacity / 4;
    let usable = budget.keys.saturating_sub(reserved);
    let (mut at_once, mut per_hour) = (usable, budget.keys_per_hour);
    for extra in &budget.extra {
        if extra.export_device.as_ref().is_none_or(|own| *own == device.to_string()) {
            at_once = at_once.saturating_add(extra.keys);
            per_hour = per_hour.saturating_add(extra.keys_per_hour);
        }
    }
    let missing = keys.saturating_sub(at_once);
    // That quarter refills first.
    let debt = if missing > 0 { reserved.saturating_sub(budget.keys) } else { 0 };
    missing.saturating_add(debt).saturating_mul(3_600).div_ceil(per_hour.max(1))
}

/// Returns the shortest wait after which custodians satisfy `policy`, or else the longest of all.
fn quorum_wait_s(waits: &BTreeMap<CustodianId, u64>, policy: Option<&Policy>) -> u64 {
    let ready = |limit: u64| {
        BTreeSet::from_iter(waits.iter().filter(|(_, s)| **s <= limit).map(|(id, _)| id.clone()))
    };
    let enough = waits.values().filter(|s| policy.is_some_and(|p| p.satisfied_by(&ready(**s))));
    enough.min().or(waits.values().max()).copied().unwrap_or(0)
}

impl Estimate {
    async fn of(context: &Context) -> Result<Self, Failure> {
        let Session { deployment, keystore, .. } = Session::open(context)?;
        let (mut this, mut counted_homes, mut failure) = (Self::default(), Vec::new(), None);
        let homes = context.homes()?;
        let reachable = homes.reachable().await?;
        this.missing_homes.extend(reachable.missing.keys().map(ToString::to_string));
        for (home, client) in reachable.answered {
            let result = homes.within(&home, LIMITS, Workload::measure(&client)).await;
            match result {
                Ok(work) => {
                    this.chats += work.chats;
                    this.keys += work.keys;
                    this.messages = this.messages.saturating_add(work.messages);
                    counted_homes.push((work, home, client.collector()));
                }
                Err(e) => {
                    this.missing_homes.push(home.to_string());
                    failure = Some(e);
                }
            }
        }
        let trusted = deployment.known(None).ok().flatten();
        let policy = trusted.as_ref().and_then(|trusted| trusted.policies().first());
        let reader = (keystore.account, deployment.signer(&keystore)?.device());
        // An extra budget applies at each home, so the largest need must be the last one.
        counted_homes.sort_by_key(|(work, ..)| work.keys);
        let (mut is_answered, folder) = (false, measure_folder().unwrap_or_default());
        for (work, home, client) in counted_homes {
            let asked = this.ask_custodians((&client, &work), reader, policy, folder);
            let result = homes.within(&home, LIMITS, asked).await;
            match result {
                Ok(()) => is_answered = true,
                Err(e) => {
                    this.missing_homes.push(home.to_string());
                    failure = Some(e);
                }
            }
        }
        failure.filter(|_| !is_answered).map_or(Ok(this), Err)
    }

    /// Adds the times for one home. `folder` is the time to write one chat's folder.
    async fn ask_custodians(
        &mut self,
        (client, work): (&Client, &Workload),
        (account, device): (AccountId, DeviceId),
        policy: Option<&Policy>,
        folder: Duration,
    ) -> Result<(), Failure> {
        let keys = work.keys;
        let chain = client.call(&GetAccountChain { account, query: ChainQuery::default() }).await?;
        let (mut waits, mut round_trips) = (BTreeMap::new(), Vec::new());
        for name in chain.custodians.keys() {
            let custodian: CustodianId = name.parse().map_err(Failure::bad_answer)?;
            // Entry 0 is no release, so the page has only the budget.
            let query = ReleasesQuery { custodian: Some(custodian.clone()), from: Some(0) };
            let asked = Instant::now();
            if let Ok(page) = client.call(&ListKeyReleases { account, query }).await {
                round_trips.push(asked.elapsed());
                waits.insert(custodian, wait_s(&page.budget, &device, keys));
            }
        }
        round_trips.sort_unstable();
        let Some(round_trip) = round_trips.get(round_trips.len() / 2) else {
            let (what, next) = ("no custodian reported the release budget", "try again later");
            return Err(Failure::new(Exit::Unavailable, "unavailable", what, next));
        };
        let seconds = work.seconds(waits.len(), *round_trip, folder);
        self.transfer_s = self.transfer_s.saturating_add(seconds.ceil() as u64);
        let home_wait_s = quorum_wait_s(&waits, policy);
        self.wait_s = self.wait_s.saturating_add(home_wait_s);
        let keys = keys + keys / 4 + SPARE_KEYS;
        for (custodian, _) in waits.into_iter().filter(|(_, s)| *s > 0 && home_wait_s > 0) {
            let command = format!(
                "quorate officer propose {custodian} --reason REASON allow-export {account} --device {device} --keys {keys}"
            );
            self.ask_officers.insert(custodian, command);
        }
        Ok(())
    }

    fn text(&self) -> String {
        let time = |seconds: u64| span(seconds.max(2).saturating_mul(1000));
        let mut text = format!(
            "The export has {} with up to {}. It takes about {}, and longer with long chats or large files.",
            counted(self.chats, "chat"),
            counted(self.keys, "key"),
            time(self.wait_s.max(self.transfer_s))
        );
        if self.wait_s > 0 {
            text += &format!(
                "\nIt has to wait for the account's release budget. With a budget for this export, it takes about {}.",
                time(self.transfer_s)
            );
        }
        text + &list("Ask the custodians' officers to run", self.ask_officers.values())
            + &list("Homes that did not answer, and are not counted", self.missing_homes.iter())
    }
}

/// Prints the estimate before an export, and returns the number of messages.
///
/// A failure is left to the export, which explains it.
pub(super) async fn announce(limits: HomeLimits, context: &Context) -> u64 {
    let Ok(estimate) = Estimate::of(context).await else { return 0 };
    remark(estimate.text());
    let seconds = limits.time.as_secs();
    if estimate.wait_s.max(estimate.transfer_s) > seconds
        && context.homes().is_ok_and(|homes| homes.has_several())
    {
        remark(format!(
            "This run gives each home {seconds} s. Raise --seconds-per-home, or run it again to continue."
        ));
    }
    estimate.messages
}

pub(super) async fn show(context: &Context) -> CommandResult {
    let estimate = Estimate::of(context).await?;
    context.show(&estimate, || estimate.text())?;
    Ok(if estimate.missing_homes.is_empty() { Exit::Ok } else { Exit::Partial })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::releases::ExtraBudgetView;

    #[test]
    fn times_below_a_millisecond_add_up() {
        let (request, none) = (Duration::from_micros(200), Duration::ZERO);
        let work = Workload { chats: 5_000, keys: 5_000, request, ..Workload::default() };
        let seconds = |round_trip, folder| work.seconds(3, round_trip, folder).round() as u64;
        assert_eq!(seconds(none, none), 10);
        assert_eq!(seconds(none, Duration::from_micros(400)), 12);
        assert_eq!(seconds(Duration::from_millis(160), none), 60);
    }

    #[test]
    fn only_budgets_that_this_device_can_use_shorten_the_wait() {
        let (own, other) = (DeviceId([1; 32]), DeviceId([2; 32]));
        let wait = |device: Option<DeviceId>, keys, keys_per_hour| {
            let export_device = device.map(|device| device.to_string());
            let account = String::new();
            let extra =
                ExtraBudgetView { account, export_device, keys, keys_per_hour, until_ms: 0 };
            let budget = AccountAllowance { keys: 3_072, keys_per_hour: 1_024, extra: vec![extra] };
            wait_s(&budget, &own, 5_120)
        };
        assert_eq!(wait(Some(other), 9_000, 0), 3 * 3_600);
        assert_eq!(wait(Some(own), 9_000, 0), 0);
        assert_eq!(wait(None, 1_024, 1_024), 3_600);
    }
}
