//! The load beside [moving shares](crate::cluster::moves): texts are deleted, and devices revoked.

use super::client::Client;
use super::deletion::Deletions;
use super::grants::{DEVICES, Grants};
use super::{Completion, Environment, Invocation, Workload};
use crate::history::Value;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

pub struct Moves {
    deletions: Deletions,
    grants: Grants,
}

impl Moves {
    pub fn new(env: Environment) -> Self {
        Self { deletions: Deletions::new(env.accounts.clone()), grants: Grants::new(env) }
    }
}

#[async_trait::async_trait]
impl Workload for Moves {
    async fn prepare(&self, client: &mut Client) -> anyhow::Result<()> {
        self.grants.prepare(client).await
    }

    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        match rng.random_range(0..100) {
            0 => Invocation { f: "revoke", value: Value::Int(rng.random_range(1..DEVICES)) },
            1..30 => self.grants.next(rng),
            _ => self.deletions.next(rng),
        }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        match of.f {
            "show" | "read-as" | "revoke" => self.grants.perform(client, of).await,
            _ => self.deletions.perform(client, of).await,
        }
    }

    fn last_reads(&self) -> Vec<Invocation> {
        [self.deletions.last_reads(), self.grants.last_reads()].concat()
    }

    fn successes_min(&self, f: &str) -> usize {
        if f == "revoke" { 1 } else { self.deletions.successes_min(f) }
    }
}
