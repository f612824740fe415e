//! Fills a local deployment in steps, and measures how latency grows with the data.

use super::custodian::CustodianBench;
use super::messages::messages;
use super::{percentile, spread};
use futures::{StreamExt, TryStreamExt, stream};
use quorate_authz::identity::account_id;
use quorate_client::accounts::Signer;
use quorate_client::accounts::enrolment::{LocalAuthorities, sign_genesis};
use quorate_client::api::drills::PostDrill;
use quorate_client::api::{Content, MESSAGES_PER_CALL_MAX};
use quorate_client::deployment::Deployment;
use quorate_client::exit::{Exit, Failure};
use quorate_client::{Client, NewChat, idempotency_key, small_file};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, HomeId, Secret};
use quorate_deployment::layout::Layout;
use quorate_deployment::pki::files::{self, Access};
use quorate_terminal::output::table;
use quorate_terminal::progress::Progress;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

const CHATS_PER_ACCOUNT: usize = 10;
const KEYS_PER_REQUEST: usize = 100;
const TEXT_BYTES: usize = 47;
const PAGE_MESSAGES: usize = 50;
const MESSAGES_MIN: usize = 2 * PAGE_MESSAGES;
const REQUESTS_AT_ONCE: usize = 32;
/// Each step is filled in this many parts. An interrupted run repeats at most one.
const PARTS: usize = 10;
const ROUNDS: usize = 7;
/// Operations per round. They are few, so that measuring hardly grows the smallest deployment.
const OPERATIONS: usize = 20;

/// The amount of data in a deployment.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Size {
    /// Messages in one chat.
    messages: usize,
    accounts: usize,
    /// Keys at the first custodian, in addition to those of the chats.
    keys: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Case {
    List,
    /// Opens a chat under a new grant.
    Open,
    /// Opens a chat through a quorum of custodians.
    OpenCold,
    Page,
    Write,
}

const CASES: [Case; 5] = [Case::List, Case::Open, Case::OpenCold, Case::Page, Case::Write];

/// The median latencies of one round.
#[derive(Serialize, Deserialize)]
struct Round {
    ms: f64,
    baseline_ms: f64,
}

/// The measurements at one size.
#[derive(Serialize, Deserialize)]
pub struct Step {
    size: Size,
    cases: BTreeMap<Case, Vec<Round>>,
    /// The median of the rounds' ratios to the baseline.
    ratios: BTreeMap<Case, f64>,
}

/// An account that is used for measuring.
#[derive(Serialize, Deserialize)]
struct Probe {
    account: AccountId,
    device_seed: [u8; 32],
    /// The first chat of the first probe is the long one.
    chats: Vec<String>,
}

/// The content of `scale.json` in the deployment's directory.
#[derive(Default, Serialize, Deserialize)]
struct Inventory {
    size: Size,
    probes: Vec<Probe>,
    steps: Vec<Step>,
}

struct ScaleBench {
    client: Client,
    home: HomeId,
    authorities: LocalAuthorities,
    custodian: Arc<CustodianBench>,
    file: PathBuf,
    inventory: Inventory,
}

fn failed(what: impl std::fmt::Display) -> Failure {
    let next = "check `quorate status` and run this again, or start over with a new deployment";
    Failure::new(Exit::Failed, "bench_failed", what, next)
}

fn device_key(mut seed: [u8; 32]) -> SigningKey {
    SigningKey::from_seed(&Secret::take(&mut seed))
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

async fn concurrently<T>(
    requests: impl Iterator<Item: Future<Output = Result<T, Failure>>>,
) -> Result<Vec<T>, Failure> {
    stream::iter(requests).buffer_unordered(REQUESTS_AT_ONCE).try_collect().await
}

impl ScaleBench {
    async fn open(dir: &Path) -> Result<Self, Failure> {
        let custodian = CustodianBench::of(dir, None, KEYS_PER_REQUEST).await?.into();
        let (layout, file) = (Layout::load(dir).map_err(failed)?, dir.join("scale.json"));
        let inventory = match small_file::read_limited(&file) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Inventory::default(),
            read => read
                .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
                .map_err(|e| failed(format!("cannot read {}: {e}", file.display())))?,
        };
        let client = Deployment::find(Some(dir))?.client(None)?;
        let home = HomeId::new(&layout.home().name).map_err(failed)?;
        let authorities = LocalAuthorities::of(&layout)?;
        Ok(Self { client, home, authorities, custodian, file, inventory })
    }

    fn save(&self) -> Result<(), Failure> {
        let json = serde_json::to_vec(&self.inventory).map_err(Failure::internal)?;
        Ok(files::replace(&self.file, &json, Access::Secret)?)
    }

    fn client_of(&self, probe: &Probe) -> Client {
        let (key, deployment) =
            (device_key(probe.device_seed), self.authorities.trusted.deployment());
        self.client.with_signer(Signer::new(probe.account, key, *deployment, self.home.clone()))
    }

    async fn add_account(&self) -> Result<Probe, Failure> {
        let (local, device_seed) = (&self.authorities, rand::random());
        let mut genesis = sign_genesis(
            local.trusted.deployment(),
            &local.home,
            local.ids(),
            &device_key(device_seed),
        )?;
        local.sign(&mut genesis, &local.ids(), 1)?;
        if local.registry.submit(None, &genesis).await.acks.is_empty() {
            return Err(failed("no custodian registered a new account"));
        }
        let mut probe = Probe { account: account_id(&genesis), device_seed, chats: Vec::new() };
        let client = &self.client_of(&probe);
        let create = async |i| {
            let profile = Content::from_iter([("name".to_owned(), format!("scale {i}").into())]);
            Ok(client.create_chat(&NewChat::new(idempotency_key(), profile)).await?.id)
        };
        probe.chats = concurrently((0..CHATS_PER_ACCOUNT).map(create)).await?;
        Ok(probe)
    }

    /// Adds the data that is missing for a long chat of `target` messages.
    async fn fill(&mut self, target: usize) -> Result<(), Failure> {
        let before = self.inventory.size.messages;
        let missing = target.saturating_sub(before);
        let progress = Progress::of("fill", "messages", missing as u64, missing == 0);
        for part in 1..=PARTS {
            let (has, length) = (self.inventory.size, before + missing * part / PARTS);
            let size = Size { messages: length, accounts: length.div_ceil(100), keys: length * 10 };
            let accounts = (has.accounts..size.accounts).map(|_| self.add_account());
            let probe = concurrently(accounts).await?.pop();
            self.inventory.probes.extend(probe);
            let stores = (has.keys..size.keys).step_by(KEYS_PER_REQUEST);
            concurrently(stores.map(|n| self.custodian.clone().store(0, n))).await?;
            let owner = &self.inventory.probes[0];
            let client = self.client_of(owner);
            for from in (has.messages..length).step_by(MESSAGES_PER_CALL_MAX) {
                let count = MESSAGES_PER_CALL_MAX.min(length - from);
                client.append(&owner.chats[0], messages(count, TEXT_BYTES)).await?;
                progress.advance(count as u64, 0);
            }
            self.inventory.size = size;
            self.save()?;
        }
        progress.end();
        Ok(())
    }

    /// Returns the median latency of one client, in milliseconds.
    async fn measure(&self, case: Case, round: usize) -> Result<f64, Failure> {
        let Inventory { probes, size, .. } = &self.inventory;
        let (owner, long) = (self.client_of(&probes[0]), &probes[0].chats[0]);
        let mut micros = Vec::new();
        for n in 0..OPERATIONS {
            let at = spread(round, n);
            let probe = &probes[at % probes.len()];
            let (client, chat) =
                (self.client_of(probe), &probe.chats[1 + n % (CHATS_PER_ACCOUNT - 1)]);
            let from = (1 + at % (size.messages - PAGE_MESSAGES)) as u64;
            let started = Instant::now();
            match case {
                Case::List => drop(client.list_chats(None, CHATS_PER_ACCOUNT, true).await?),
                Case::Open => drop(client.chat(chat, true).await?),
                Case::OpenCold => {
                    let drilled = client.drill(chat, &PostDrill::default()).await?;
                    if drilled.keys.is_empty() || !drilled.keys.iter().all(|key| key.opened) {
                        return Err(failed(format!("no quorum released the key of chat {chat}")));
                    }
                }
                Case::Page => drop(owner.page(long, from, PAGE_MESSAGES).await?),
                Case::Write => drop(owner.append(long, messages(1, TEXT_BYTES)).await?),
            }
            micros.push(u32::try_from(started.elapsed().as_micros()).unwrap_or(u32::MAX));
        }
        micros.sort_unstable();
        Ok(percentile(&micros, 50.0))
    }

    /// Leases the keys that the rounds will use, so that only `open_cold` asks custodians.
    async fn warm_up(&self, case: Case) -> Result<(), Failure> {
        for round in (0..ROUNDS).filter(|_| !matches!(case, Case::OpenCold | Case::Write)) {
            self.measure(case, round).await?;
        }
        Ok(())
    }

    async fn step(&self, baseline: Option<&Self>) -> Result<Step, Failure> {
        let (mut cases, mut ratios) = (BTreeMap::new(), BTreeMap::new());
        for case in CASES {
            for bench in baseline.into_iter().chain([self]) {
                bench.warm_up(case).await?;
            }
            let mut rounds = Vec::new();
            for round in 0..ROUNDS {
                let ms = self.measure(case, round).await?;
                let baseline_ms = match baseline {
                    Some(baseline) => baseline.measure(case, round).await?,
                    None => self.inventory.steps.first().map_or(ms, |first| first.median_ms(case)),
                };
                rounds.push(Round { ms, baseline_ms });
            }
            ratios.insert(case, median(rounds.iter().map(|r| r.ms / r.baseline_ms)));
            cases.insert(case, rounds);
        }
        Ok(Step { size: self.inventory.size, cases, ratios })
    }
}

impl Step {
    fn median_ms(&self, case: Case) -> f64 {
        median(self.cases[&case].iter().map(|round| round.ms))
    }
}

/// Measures at a thousandth, a hundredth, a tenth and all of `messages`.
///
/// Sizes that the deployment has outgrown keep the results of earlier runs.
pub async fn run(
    dir: &Path,
    baseline: Option<&Path>,
    messages: usize,
) -> Result<Vec<Step>, Failure> {
    let mut bench = ScaleBench::open(dir).await?;
    let filled = bench.inventory.size.messages;
    let mut sizes = [1000, 100, 10, 1].map(|n| MESSAGES_MIN.max(messages.max(filled) / n)).to_vec();
    sizes.dedup();
    let mut small = None;
    if let Some(dir) = baseline {
        small.insert(ScaleBench::open(dir).await?).fill(sizes[0]).await?;
    }
    for size in sizes.into_iter().filter(|size| *size >= filled) {
        bench.fill(size).await?;
        let step = bench.step(small.as_ref()).await?;
        bench.inventory.steps.retain(|earlier| earlier.size.messages < size);
        bench.inventory.steps.push(step);
        bench.save()?;
    }
    Ok(bench.inventory.steps)
}

pub fn growth_table(steps: &[Step]) -> String {
    let row = |step: &Step| {
        let Size { messages, accounts, keys } = step.size;
        let sizes = [messages, accounts * CHATS_PER_ACCOUNT, accounts, keys].map(|n| n.to_string());
        let costs = CASES.map(|c| format!("{:.2} ms, {:.2} ×", step.median_ms(c), step.ratios[&c]));
        let mut cells = sizes.into_iter().chain(costs);
        std::array::from_fn(|_| cells.next().unwrap_or_default())
    };
    let header =
        ["messages", "chats", "accounts", "keys", "list", "open", "open cold", "page", "write"];
    table(header, steps.iter().map(row))
}
