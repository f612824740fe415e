//! Executes three disclosure orders, approved by all custodians, just enough, and one too few.
//!
//! `:disclose [n expected]` executes order `n` and decrypts its result with the recipient's key. It
//! returns `[n [v …]]`, or `[n :nothing]` if too few custodians release their shares.

use super::{
    Completion, Environment, Invocation, Keys, PROGRAM_MAX, Workload, malformed, new_message,
};
use crate::history::Value;
use crate::machine::text;
use crate::workload::client::{ChatAccess, Client, Failure};
use anyhow::Context;
use parking_lot::Mutex;
use quorate_client::now_ms;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Numbers of the messages in the order's dates.
const NAMED: Range<i64> = 100..112;
/// Messages per epoch.
const EPOCH: i64 = 4_096;
const BATCH: i64 = 256;
/// The exit code of `quorate` when too few custodians release.
const NO_QUORUM: i32 = 4;
/// Separates the messages in time from the boundaries of the order.
const APART: Duration = Duration::from_millis(50);

#[derive(Clone)]
struct Order {
    file: PathBuf,
    expected: Value,
}

pub struct Orders {
    env: Environment,
    keys: Keys,
    orders: Mutex<Vec<Order>>,
    results: AtomicU64,
}

async fn write(
    client: &mut Client,
    access: &ChatAccess,
    numbers: Range<i64>,
) -> Result<(), Failure> {
    client.append(access, numbers.map(new_message).collect()).await.map(drop)
}

impl Orders {
    pub fn new(env: Environment) -> Self {
        Self {
            keys: Keys::new(env.accounts.clone(), 2, u32::MAX, None),
            env,
            orders: Mutex::default(),
            results: AtomicU64::new(0),
        }
    }

    fn order(&self, n: i64) -> Option<Order> {
        self.orders.lock().get(usize::try_from(n).ok()?).cloned()
    }

    /// Returns the disclosed numbers, or `None` if too few custodians release.
    async fn disclose(&self, file: &Path) -> anyhow::Result<Option<Vec<i64>>> {
        let n = self.results.fetch_add(1, Relaxed);
        let dir = self.env.scratch.join(format!("result-{n}"));
        let execute = ["order", "execute", text(file)?, "--out", text(&dir)?];
        let output = self.env.program(0, &execute, PROGRAM_MAX).await?;
        if output.code == NO_QUORUM {
            return Ok(None);
        }
        output.success()?;
        let key = court_key(&self.env);
        let open = ["order", "open-result", text(&dir)?, "--key", text(&key)?];
        self.env.program(0, &open, PROGRAM_MAX).await?.success()?;
        let opened = std::fs::read(dir.join("records.json"))?;
        let opened: serde_json::Value = serde_json::from_slice(&opened)?;
        let records = opened["records"].as_array().context("the result has no records")?;
        let number = |r: &serde_json::Value| r["content"]["v"].as_i64().unwrap_or(-1);
        Ok(Some(records.iter().map(number).collect()))
    }

    fn of(&self, n: i64) -> Invocation {
        let expected = self.order(n).map_or(Value::Nil, |order| order.expected);
        Invocation { f: "disclose", value: Value::List(vec![Value::Int(n), expected]) }
    }
}

fn court_key(env: &Environment) -> PathBuf {
    env.scratch.join("court.key")
}

/// Creates and approves the three orders, which have the same scope.
fn create_orders(env: &Environment, chat: &str, dates: (&str, &str)) -> anyhow::Result<Vec<Order>> {
    let quorate = &env.quorate;
    let at = |name: &str| env.scratch.join(name);
    let (key, clerk, document) = (court_key(env), at("clerk.key"), env.documents.join("ruling"));
    quorate.run(&["order", "recipient-key", "--no-passphrase", "--out", text(&key)?])?;
    quorate.run(&["officer", "init-key", "--no-passphrase", "--out", text(&clerk)?])?;
    std::fs::write(&document, b"the ruling")?;
    let recipient = key.with_extension("key.pub");
    let all: Vec<&str> = env.quorum.custodians().into_iter().collect();
    let suffice = |n: &usize| {
        let first: BTreeSet<&str> = all[..*n].iter().copied().collect();
        env.quorum.satisfied(&first)
    };
    let enough = (0..=all.len()).find(suffice).context("the policy is unsatisfiable")?;
    let named = Value::List(NAMED.map(Value::Int).collect());
    let mut orders = Vec::new();
    for (name, count) in [("all", all.len()), ("enough", enough), ("few", enough - 1)] {
        let file = at(&format!("order-{name}.json"));
        let mut open = [&["order", "open"][..], &all].concat();
        open.extend(["--key", text(&clerk)?, "--recipient", text(&recipient)?]);
        open.extend(["--issuer", "a court", "--legal-basis", "file 7", "--reason", name]);
        open.extend(["--document", text(&document)?, "--out", text(&file)?]);
        open.extend(["--chat", chat, "--from", dates.0, "--to", dates.1]);
        let opened = quorate.json(&open)?;
        let id = opened["order"].as_str().context("the order has no id")?;
        for custodian in &all[..count] {
            quorate.approve_order(custodian, id)?;
        }
        let expected = match count >= enough {
            true => named.clone(),
            false => Value::Keyword("nothing".into()),
        };
        orders.push(Order { file, expected });
    }
    Ok(orders)
}

#[async_trait::async_trait]
impl Workload for Orders {
    async fn prepare(&self, client: &mut Client) -> anyhow::Result<()> {
        let (named, other) =
            (&self.keys.access(0, client).await?, &self.keys.access(1, client).await?);
        write(client, other, 0..20).await?;
        write(client, named, 20..40).await?;
        tokio::time::sleep(APART).await;
        let from = now_ms().to_string();
        tokio::time::sleep(APART).await;
        write(client, other, 40..60).await?;
        write(client, named, NAMED).await?;
        tokio::time::sleep(APART).await;
        let to = now_ms().to_string();
        tokio::time::sleep(APART).await;
        // Fill the epoch, so that it closes.
        for at in 0..=EPOCH / BATCH {
            let first = 1_000 + at * BATCH;
            write(client, named, first..first + BATCH).await?;
        }
        let (env, chat) = (self.env.clone(), named.id.to_string());
        let create = move || create_orders(&env, &chat, (&from, &to));
        let orders = tokio::task::spawn_blocking(create).await??;
        *self.orders.lock() = orders;
        Ok(())
    }

    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        self.of(rng.random_range(0..3))
    }

    async fn perform(&self, _: &mut Client, of: &Invocation) -> Completion {
        let Some([Value::Int(n), expected]) = of.value.as_list() else { return Err(malformed()) };
        let order = self.order(*n).ok_or_else(malformed)?;
        let answer = match self.disclose(&order.file).await.map_err(Failure::certain)? {
            Some(records) => Value::List(records.into_iter().map(Value::Int).collect()),
            None if expected.is_keyword("nothing") => expected.clone(),
            // A fault may have taken down a custodian that approved.
            None => return Err(Failure::certain("too few custodians released")),
        };
        Ok(Value::List(vec![Value::Int(*n), answer]))
    }

    fn last_reads(&self) -> Vec<Invocation> {
        (0..3).map(|n| self.of(n)).collect()
    }
}
