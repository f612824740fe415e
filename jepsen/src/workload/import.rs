//! Kills and resumes `quorate import`, and compares the result of `quorate export` with the input.
//!
//! `:import n` imports file `n`. `:export n` returns `[n :same]` or `[n :other]`.

use super::{CANARY, Completion, Environment, Invocation, PROGRAM_MAX, Workload, malformed};
use crate::history::Value;
use crate::workload::client::{Client, Failure};
use anyhow::Context;
use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::Duration;

/// Files in use at a time.
const WINDOW: i64 = 2;
/// Messages in a file.
const MESSAGES: i64 = 120;
/// The delay before an interrupted import is killed.
const KILL_MS: std::ops::Range<u64> = 50..1_500;

/// The id of a file's archive, once it has been imported.
type Archive = Arc<tokio::sync::Mutex<Option<String>>>;

pub struct Import {
    env: Environment,
    files: Mutex<BTreeMap<i64, Archive>>,
    first: AtomicI64,
    /// Set for the final reads, in which imports are neither killed nor repeated.
    over: AtomicBool,
}

impl Import {
    pub fn new(env: Environment) -> Self {
        Self { env, files: Mutex::default(), first: 0.into(), over: false.into() }
    }

    fn file(&self, n: i64) -> Archive {
        self.files.lock().entry(n).or_default().clone()
    }

    async fn import(&self, n: i64, limit: Duration) -> anyhow::Result<()> {
        let file = self.file(n);
        let mut state = file.lock().await;
        if state.is_some() && self.over.load(Relaxed) {
            return Ok(());
        }
        let path = self.env.scratch.join(format!("import-{n}.json"));
        if !path.exists() {
            std::fs::write(&path, serde_json::to_vec(&export(n))?)?;
        }
        let at = crate::machine::text(&path)?;
        let args = ["import", "telegram", at, "--quiet"];
        let printed = self.env.program(n as usize, &args, limit).await?.success()?;
        let last = printed.lines().last().unwrap_or_default();
        let summary: serde_json::Value = serde_json::from_str(last)?;
        let archive = summary["archive"].as_str().context("the output names no archive")?;
        *state = Some(archive.to_owned());
        Ok(())
    }

    async fn export_matches(&self, n: i64) -> anyhow::Result<bool> {
        let file = self.file(n);
        let state = file.lock().await;
        let archive = state.as_deref().ok_or_else(|| Failure::precondition("not imported yet"))?;
        let out = ["export", "telegram", archive, "--out", "-", "--quiet"];
        let printed = self.env.program(n as usize, &out, PROGRAM_MAX).await?.success()?;
        let back: serde_json::Value = serde_json::from_str(&printed)?;
        Ok(back == export(n))
    }
}

/// Generates a chat in Telegram Desktop's export format.
fn export(n: i64) -> serde_json::Value {
    let message = |id: i64| {
        let text = format!("{CANARY} – message {id} of file {n}, 测试 🙂");
        json!({
            "id": id, "type": "message", "date": "2025-10-09T08:53:20",
            "date_unixtime": (1_760_000_000 + id * 60).to_string(),
            "from": "Ana", "from_id": "user11", "text": text,
            "text_entities": [{"type": "plain", "text": text}],
        })
    };
    json!({
        "name": format!("File {n}"), "type": "personal_chat", "id": 7_000_000 + n,
        "messages": (1..=MESSAGES).map(message).collect::<Vec<_>>(),
    })
}

#[async_trait::async_trait]
impl Workload for Import {
    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        // Occasionally advance to the next file.
        if rng.random_range(0..16) == 0 {
            self.first.fetch_add(1, Relaxed);
        }
        let n = self.first.load(Relaxed) + rng.random_range(0..WINDOW);
        let f = match rng.random_range(0..3) {
            0 => "export",
            _ => "import",
        };
        Invocation { f, value: Value::Int(n) }
    }

    async fn perform(&self, _: &mut Client, of: &Invocation) -> Completion {
        let n = of.value.as_int().ok_or_else(malformed)?;
        if of.f == "export" {
            let same = self.export_matches(n).await.map_err(Failure::certain)?;
            let word = Value::keyword(if same { "same" } else { "other" });
            return Ok(Value::List(vec![of.value.clone(), word]));
        }
        let limit = match !self.over.load(Relaxed) && rand::random_bool(0.5) {
            true => Duration::from_millis(rand::random_range(KILL_MS)),
            false => PROGRAM_MAX,
        };
        self.import(n, limit).await.map_err(Failure::unknown)?;
        Ok(of.value.clone())
    }

    fn last_reads(&self) -> Vec<Invocation> {
        self.over.store(true, Relaxed);
        let files = self.files.lock();
        let one = |n: &i64| {
            let value = Value::Int(*n);
            ["import", "export"].map(|f| Invocation { f, value: value.clone() })
        };
        files.keys().flat_map(one).collect()
    }

    fn successes_min(&self, _: &str) -> usize {
        3
    }
}
