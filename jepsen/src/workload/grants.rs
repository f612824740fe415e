//! Reads messages with valid and invalid grants, and revokes devices.
//!
//! | operation | answered |
//! |---|---|
//! | `:show [chat form]`: a message is read under a grant of that form | `[chat form :text]`, or the code of the refusal |
//! | `:read-as device`: by a device of the account | `[device :text]`, or the code |
//! | `:revoke device` | once custodians know |

use super::{Completion, Environment, Invocation, Keys, PROGRAM_MAX, Workload, content, malformed};
use crate::history::Value;
use crate::workload::client::{ChatAccess, Client, Failure, Signer, open_keystore, unusual_grant};
use anyhow::Context;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::sync::{Arc, OnceLock};

/// Chats in use at a time, and operations on one.
const WINDOW: i64 = 4;
const USES: u32 = 60;
/// Devices that are revoked in the course of a run.
pub const DEVICES: i64 = 4;
pub const FORMS: [&str; 8] =
    ["good", "over", "early", "stretched", "elsewhere", "other-home", "nothing", "bare"];

pub struct Grants {
    env: Environment,
    keys: Keys,
    /// The chat of the account whose devices are revoked.
    own: Keys,
    devices: OnceLock<Vec<(String, Arc<Signer>)>>,
    /// Serialises revocations, because they write to one keystore.
    revoking: tokio::sync::Mutex<()>,
}

/// Appends a read's result to `request`. An error that is unrelated to the grant fails the read.
fn read_outcome(request: Vec<Value>, read: Result<(), Failure>) -> Completion {
    const PREFIXES: [&str; 4] = ["grant_", "device_", "not_member", "epoch_before"];
    let refusal = |code: &String| PREFIXES.iter().any(|prefix| code.starts_with(prefix));
    let answer = match read {
        Ok(()) => Value::keyword("text"),
        Err(why) => Value::Text(why.code.clone().filter(refusal).ok_or(why)?),
    };
    Ok(Value::List(request.into_iter().chain([answer]).collect()))
}

impl Grants {
    pub fn new(env: Environment) -> Self {
        let (one, other) = (env.accounts[0].clone(), env.accounts[1].clone());
        Self {
            keys: Keys::new(vec![other], WINDOW, USES, Some(content(0))),
            own: Keys::new(vec![one], 1, u32::MAX, Some(content(1))),
            env,
            devices: OnceLock::new(),
            revoking: tokio::sync::Mutex::default(),
        }
    }
}

#[async_trait::async_trait]
impl Workload for Grants {
    async fn prepare(&self, client: &mut Client) -> anyhow::Result<()> {
        let mut devices = Vec::new();
        for n in 0..DEVICES {
            let dir = self.env.scratch.join(format!("device-{n}"));
            let add = ["device", "add", "--to", crate::machine::text(&dir)?];
            self.env.program(0, &add, PROGRAM_MAX).await?.success().context("add a device")?;
            let signer = open_keystore(&self.env.quorate.dir, &dir)?;
            devices.push((signer.device().to_string(), signer));
        }
        let _ = self.devices.set(devices);
        self.own.access(0, client).await?;
        Ok(())
    }

    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        let device = Value::Int(rng.random_range(0..DEVICES));
        let (f, value) = match rng.random_range(0..200) {
            0 | 1 => ("revoke", device),
            2..40 => ("read-as", device),
            _ => {
                let form = match rng.random_bool(0.4) {
                    true => "good",
                    false => FORMS[rng.random_range(0..FORMS.len())],
                };
                let key = Value::Int(self.keys.pick(rng.random()));
                let form = Value::Keyword(form.into());
                ("show", Value::List(vec![key, form]))
            }
        };
        Invocation { f, value }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        if let Some([Value::Int(key), Value::Keyword(form)]) = of.value.as_list() {
            let access = self.keys.access(*key, client).await?;
            let grant = unusual_grant(&access.signer, form, access.id).map_err(Failure::certain)?;
            let read = client.message_under(&access, 1, &grant).await.map(drop);
            return read_outcome(vec![Value::Int(*key), Value::keyword(form)], read);
        }
        let n = of.value.as_int().ok_or_else(malformed)?;
        let device = self.devices.get().and_then(|all| all.get(n as usize));
        let (id, signer) = device.ok_or_else(malformed)?;
        if of.f == "revoke" {
            let _guard = self.revoking.lock().await;
            let output = self.env.program(0, &["device", "revoke", id], PROGRAM_MAX).await;
            let confirmed = output.and_then(|output| {
                let result: serde_json::Value = serde_json::from_str(&output.success()?)?;
                // A home that was bypassed still serves the device from its cache for a while.
                anyhow::ensure!(result["bypassed_home"] == false, "the home has not confirmed it");
                Ok(())
            });
            confirmed.map_err(Failure::unknown)?;
            return Ok(of.value.clone());
        }
        let access = ChatAccess { id: self.own.chat(0), signer: signer.clone() };
        read_outcome(vec![of.value.clone()], client.message(&access, 1).await.map(drop))
    }

    fn last_reads(&self) -> Vec<Invocation> {
        let as_device = |n| Invocation { f: "read-as", value: Value::Int(n) };
        let good = |key| Invocation {
            f: "show",
            value: Value::List(vec![Value::Int(key), Value::Keyword("good".into())]),
        };
        let keys = self.keys.used().into_iter().map(good);
        keys.chain((0..DEVICES).map(as_device)).collect()
    }

    fn successes_min(&self, f: &str) -> usize {
        if f == "revoke" { 1 } else { 10 }
    }
}
