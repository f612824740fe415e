//! Predicts how long an export takes, and what officers can allow to shorten it.

use super::session::Session;
use crate::commands::Context;
use crate::output::{list, remark};
use quorate_client::Client;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::homes::HomeLimits;
use quorate_core::policy::Policy;
use quorate_core::types::{AccountId, CustodianId, DeviceId};
use quorate_protocol::api::{ChainQuery, GetAccountChain};
use quorate_protocol::releases::{AccountAllowance, ListKeyReleases, ReleasesQuery};
use quorate_review::{counted, span};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Chats that an export reads at the same time.
pub(super) const CHATS_AT_ONCE: usize = 16;
const PAGE: usize = 200;
/// The requests for a chat's members, deletions, profile, first messages and objects.
const REQUESTS_PER_CHAT: u64 = 6;
/// Keys for what the device reads beside the export, on top of a quarter for repeated requests.
const SPARE_KEYS: u64 = 256;
/// What one home among several may use to list its chats, or the budgets.
const LIMITS: HomeLimits = HomeLimits { time: Duration::from_secs(180), megabytes: 500 };

#[derive(Default, Serialize)]
struct Estimate {
    chats: u64,
    messages: u64,
    /// One for each epoch. Leased keys and deleted epochs make the real number smaller.
    keys: u64,
    /// The time for the requests, without that for files.
    transfer_s: u64,
    /// The time until enough custodians' budgets have paid for all keys.
    wait_s: u64,
    /// For each custodian whose budget is too small, the command that its officers run.
    ask_officers: BTreeMap<CustodianId, String>,
    /// The homes whose chats are not counted.
    missing_homes: Vec<String>,
}

/// Returns the seconds until a custodian has released `keys` to `device`.
fn wait_s(budget: &AccountAllowance, device: &DeviceId, keys: u64) -> u64 {
    let (mut at_once, mut per_hour) = (budget.keys, budget.keys_per_hour);
    for extra in &budget.extra {
        if extra.export_device.as_ref().is_none_or(|own| *own == device.to_string()) {
            at_once = at_once.saturating_add(extra.keys);
            per_hour = per_hour.saturating_add(extra.keys_per_hour);
        }
    }
    keys.saturating_sub(at_once).saturating_mul(3_600).div_ceil(per_hour.max(1))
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
            let (client, keys_before) = (client.collector(), this.keys);
            let result = homes.within(&home, LIMITS, this.count(&client)).await;
            match result {
                Ok(()) => counted_homes.push((this.keys - keys_before, home, client)),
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
        counted_homes.sort_by_key(|(keys, ..)| *keys);
        let mut is_answered = false;
        for (keys, home, client) in counted_homes {
            let asked = this.ask_custodians((&client, keys), reader, policy);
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

    async fn count(&mut self, client: &Client) -> Result<(), Failure> {
        let mut after = None::<String>;
        loop {
            let page = client.list_chats(after.as_deref(), PAGE, false).await?;
            for chat in &page.chats {
                self.chats += 1;
                self.keys += u64::from(chat.epochs);
                self.messages =
                    self.messages.saturating_add(chat.messages.saturating_sub(chat.deleted));
            }
            if page.next <= after {
                return Ok(());
            }
            after = page.next;
        }
    }

    /// Adds the wait for `keys` at one home. The time that this takes stands for that of a request.
    async fn ask_custodians(
        &mut self,
        (client, keys): (&Client, u64),
        (account, device): (AccountId, DeviceId),
        policy: Option<&Policy>,
    ) -> Result<(), Failure> {
        let chain = client.call(&GetAccountChain { account, query: ChainQuery::default() }).await?;
        let (mut waits, mut round_trips_ms) = (BTreeMap::new(), Vec::new());
        for name in chain.custodians.keys() {
            let custodian: CustodianId = name.parse().map_err(Failure::bad_answer)?;
            // Entry 0 is no release, so the page has only the budget.
            let query = ReleasesQuery { custodian: Some(custodian.clone()), from: Some(0) };
            let asked = Instant::now();
            if let Ok(page) = client.call(&ListKeyReleases { account, query }).await {
                round_trips_ms.push(asked.elapsed().as_millis() as u64);
                waits.insert(custodian, wait_s(&page.budget, &device, keys));
            }
        }
        round_trips_ms.sort_unstable();
        let Some(round_trip_ms) = round_trips_ms.get(round_trips_ms.len() / 2) else {
            let (what, next) = ("no custodian reported the release budget", "try again later");
            return Err(Failure::new(Exit::Unavailable, "unavailable", what, next));
        };
        let requests = self.chats * REQUESTS_PER_CHAT + self.messages / PAGE as u64;
        let at_once = self.chats.clamp(1, CHATS_AT_ONCE as u64);
        self.transfer_s = requests.saturating_mul(*round_trip_ms) / at_once / 1000 + 1;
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
            "The export has {} with up to {}. It takes about {}, and longer with large files.",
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

/// Prints the estimate before an export. A failure is left to the export, which explains it.
pub(super) async fn announce(limits: HomeLimits, context: &Context) {
    let Ok(estimate) = Estimate::of(context).await else { return };
    remark(estimate.text());
    let seconds = limits.time.as_secs();
    if estimate.wait_s.max(estimate.transfer_s) > seconds
        && context.homes().is_ok_and(|homes| homes.has_several())
    {
        remark(format!(
            "This run gives each home {seconds} s. Raise --seconds-per-home, or run it again to continue."
        ));
    }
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
    fn only_budgets_that_this_device_can_use_shorten_the_wait() {
        let (own, other) = (DeviceId([1; 32]), DeviceId([2; 32]));
        let wait = |device: Option<DeviceId>, keys, keys_per_hour| {
            let export_device = device.map(|device| device.to_string());
            let account = String::new();
            let extra =
                ExtraBudgetView { account, export_device, keys, keys_per_hour, until_ms: 0 };
            let budget = AccountAllowance { keys: 2_048, keys_per_hour: 1_024, extra: vec![extra] };
            wait_s(&budget, &own, 5_120)
        };
        assert_eq!(wait(Some(other), 9_000, 0), 3 * 3_600);
        assert_eq!(wait(Some(own), 9_000, 0), 0);
        assert_eq!(wait(None, 1_024, 1_024), 3_600);
    }
}
