//! Operations for operators and auditors: service credentials and the receipt journal.

use crate::context::Context;
use crate::error::{Result, invalid, not_found, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::shard::Shard;
use quorate_home::command::{Reply, ServiceChange};
use quorate_home::rows::ServiceRow;
use quorate_home::{Command, read};
use quorate_review::{HomePolicies, JournalPage, PolicyLine, RECEIPTS_PER_FILE, ReceiptLine};
use serde::{Deserialize, Serialize};

/// Changes a service credential in one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeService {
    pub shard: u32,
    pub change: ServiceChange,
}

impl LeaderOperation for ChangeService {
    type Reply = ();
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (index, reply) = leader.shard.propose(Command::Service(self.change)).await?;
        match reply {
            Reply::Done => Ok((index, ())),
            Reply::Invalid { reason } => Err(invalid(reason)),
            Reply::NotFound => Err(not_found("the service credential")),
            other => Err(rejected("service credential", other)),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListServices;

impl LeaderOperation for ListServices {
    type Reply = Vec<ServiceRow>;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(0)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        Ok((leader.index, leader.shard.view(read::services)?))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadJournal {
    pub shard: u32,
    pub after: Vec<u8>,
}

impl LeaderOperation for ReadJournal {
    type Reply = JournalPage;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        Ok((leader.index, journal_page(leader, &leader.shard, &self.after)?))
    }
}

fn journal_page(cx: &Context, shard: &Shard, after: &[u8]) -> Result<JournalPage> {
    let (policies, (receipts, last), in_use) = shard.view(|kv| {
        Ok((
            read::policies(kv)?,
            read::receipts_after(kv, after, RECEIPTS_PER_FILE)?,
            read::meta(kv)?.policy,
        ))
    })?;
    let policies = policies.into_iter().map(|(id, row)| PolicyLine {
        id,
        canonical: hex::encode(row.canonical),
        write_margin: row.margins.write_margin,
        in_use: in_use == Some(id),
    });
    let full = receipts.len() == RECEIPTS_PER_FILE;
    Ok(JournalPage {
        shards: cx.shard_count(),
        policies: HomePolicies { home: cx.config.home.clone(), policies: policies.collect() },
        receipts: receipts.iter().map(ReceiptLine::from).collect(),
        next: last.filter(|_| full).map(hex::encode),
    })
}
