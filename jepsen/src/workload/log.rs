//! Verifies the custodians' logs with several readers, each of which keeps its own copies.
//!
//! - `:read-log [reader custodian]` updates a copy, and returns its size and root, or `:broken`.
//! - `:receipt custodian` proves one of the home's receipts, and returns its entry or `:broken`.
//! - `:add` writes a message, so that the logs grow.

use super::{
    Completion, Environment, Invocation, Keys, PROGRAM_MAX, Workload, malformed, new_message,
};
use crate::history::Value;
use crate::machine::text;
use crate::workload::client::{Client, Failure};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use serde_json::Value as Json;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use tokio::sync::Mutex;

/// Chats in use at a time.
const WINDOW: i64 = 3;
/// Operations per chat. Few, because each new chat adds an entry to every log.
const USES: u32 = 20;
const READERS: usize = 3;
/// Texts in the errors of `quorate` that indicate an invalid log or receipt.
const BROKEN: [&str; 3] = ["log_not_believed", "receipt_not_believed", "The log has findings"];

pub struct Log {
    keys: Keys,
    custodians: Vec<String>,
    /// Serialises access to each reader's copies.
    readers: [Mutex<()>; READERS],
    next: AtomicI64,
    files: AtomicU64,
    env: Environment,
}

impl Log {
    pub fn new(env: Environment) -> Self {
        let custodians = env.quorum.custodians().into_iter();
        Self {
            keys: Keys::new(env.accounts.clone(), WINDOW, USES, None),
            custodians: custodians.map(str::to_owned).collect(),
            readers: Default::default(),
            next: AtomicI64::new(0),
            files: AtomicU64::new(0),
            env,
        }
    }

    /// Runs `quorate`, and returns its parsed output or `:broken` with the error.
    async fn verify(
        &self,
        args: &[&str],
        parse: fn(Json) -> Vec<Value>,
    ) -> anyhow::Result<Vec<Value>> {
        let output = self.env.program(0, args, PROGRAM_MAX).await?;
        if output.code != 0 && BROKEN.iter().any(|text| output.text.contains(text)) {
            return Ok(vec![Value::keyword("broken"), Value::Text(output.text.trim().into())]);
        }
        Ok(parse(serde_json::from_str(&output.success()?)?))
    }

    async fn read(&self, reader: usize, custodian: &str) -> anyhow::Result<Vec<Value>> {
        let _guard = self.readers[reader].lock().await;
        let keep = self.env.scratch.join(format!("reader-{reader}"));
        std::fs::create_dir_all(&keep)?;
        let parse = |log: Json| {
            let root = log["root"].as_str().unwrap_or_default().to_owned();
            vec![Value::Int(log["size"].as_i64().unwrap_or(-1)), Value::Text(root)]
        };
        // Faults keep witnesses away, and the checker compares the readers' logs itself.
        self.verify(&["log", "verify", custodian, "--no-witnesses", "--keep", text(&keep)?], parse)
            .await
    }

    async fn receipt(&self, custodian: &str) -> anyhow::Result<Vec<Value>> {
        let n = self.files.fetch_add(1, Relaxed);
        let file = self.env.scratch.join(format!("receipt-{n}.tlog-proof"));
        let parse = |out: Json| vec![Value::Int(out["receipt"]["entry"].as_i64().unwrap_or(-1))];
        self.verify(&["receipt", "save", custodian, "--out", text(&file)?], parse).await
    }
}

fn read_log(reader: i64, custodian: &str) -> Invocation {
    Invocation {
        f: "read-log",
        value: Value::List(vec![Value::Int(reader), Value::Text(custodian.into())]),
    }
}

#[async_trait::async_trait]
impl Workload for Log {
    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        let custodian = &self.custodians[rng.random_range(0..self.custodians.len())];
        match rng.random_range(0..12) {
            0 => read_log(rng.random_range(0..READERS as i64), custodian),
            1 => Invocation { f: "receipt", value: Value::Text(custodian.clone()) },
            _ => Invocation { f: "add", value: Value::Int(self.next.fetch_add(1, Relaxed)) },
        }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        let request = of.value.as_list().unwrap_or(std::slice::from_ref(&of.value));
        let result = match request {
            [Value::Int(v)] => {
                let access = self.keys.access(self.keys.pick(*v as u32), client).await?;
                return client
                    .append(&access, vec![new_message(*v)])
                    .await
                    .map(|_| of.value.clone());
            }
            [Value::Int(n), Value::Text(custodian)] => {
                self.read(*n as usize % READERS, custodian).await
            }
            [Value::Text(custodian)] => self.receipt(custodian).await,
            _ => return Err(malformed()),
        };
        let failure = |e: anyhow::Error| match e.to_string().contains("has no such receipt") {
            true => Failure::precondition("this custodian has released nothing yet"),
            false => Failure::certain(e),
        };
        Ok(Value::List([request.to_vec(), result.map_err(failure)?].concat()))
    }

    fn last_reads(&self) -> Vec<Invocation> {
        let of = |reader| self.custodians.iter().map(move |c| read_log(reader, c));
        (0..READERS as i64).flat_map(of).collect()
    }

    fn successes_min(&self, f: &str) -> usize {
        if f == "receipt" { 2 } else { 6 }
    }
}
