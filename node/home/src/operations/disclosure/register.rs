//! The register of metadata disclosures. Shard 0 stores it, and every custodian logs its hashes.

use crate::context::Context;
use crate::error::{Result, invalid, not_done, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::queue::{Page, Queue, Recipient, Sent};
use crate::shard::Shard;
use futures::future::join_all;
use quorate_core::types::CustodianId;
use quorate_home::Command;
use quorate_home::command::{RegisterStep, Reply};
use quorate_home::register::{disclosure_tip, disclosures, register_seen, register_tip};
use quorate_protocol::api::register::{RegisterPage, SignedDisclosure};
use quorate_protocol::peer::{DisclosureRequest, DisclosureSeen, DisclosureTip, to_custodian};
use serde::{Deserialize, Serialize};

/// Timeout for one custodian's answer.
const SYNC_MS_MAX: u64 = 3_000;
/// Entries sent to one custodian in one round.
const ENTRIES_PER_ROUND_MAX: usize = 256;

/// Adds an entry and sends it to the custodians.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EnterDisclosure(pub SignedDisclosure);

impl LeaderOperation for EnterDisclosure {
    type Reply = ();
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(0)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let command = Command::Register(RegisterStep::Enter(self.0));
        let (index, reply) = leader.shard.propose(command).await?;
        match reply {
            Reply::Chained { .. } => {}
            Reply::Invalid { reason } => return Err(invalid(reason)),
            other => return Err(rejected("disclosure", other)),
        }
        // The queue retries, and reports failures.
        let custodians = leader.cx.transport.custodians();
        join_all(custodians.keys().map(|custodian| sync(&leader.cx, &leader.shard, custodian)))
            .await;
        Ok((index, ()))
    }
}

/// Lists the entries after this number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListDisclosures(pub u64);

impl LeaderOperation for ListDisclosures {
    type Reply = RegisterPage;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(0)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let page = leader.shard.view(|kv| {
            let (number, hash) = register_tip(kv)?;
            let (disclosures, seen) = (disclosures(kv, self.0)?, register_seen(kv)?);
            Ok(RegisterPage { number, hash, disclosures, seen })
        })?;
        Ok((leader.index, page))
    }
}

/// The entries that a custodian lacks. They are one item, because it says where to continue.
pub struct MissingEntries;

impl Queue for MissingEntries {
    type Item = ();
    type Cursor = ();
    const PAGE: usize = usize::MAX;

    fn read(&mut self, to: &Recipient, (): &mut ()) -> Result<Page<()>> {
        let (newest, seen) = to.shard.view(|kv| Ok((register_tip(kv)?.0, register_seen(kv)?)))?;
        let lacks_any = seen.get(&to.custodian).map_or(0, |seen| seen.number) < newest;
        Ok(Page::up_to(Self::PAGE, Vec::from_iter(lacks_any.then_some(()))))
    }

    async fn send(&mut self, to: &Recipient, _: Vec<()>) -> Result<Sent> {
        sync(&to.cx, &to.shard, &to.custodian).await?;
        Ok(Sent::leaving(self.read(to, &mut ())?.items.len()))
    }
}

/// Sends entries one by one, because each must extend the custodian's newest.
async fn sync(cx: &Context, shard: &Shard, custodian: &CustodianId) -> Result<()> {
    let newest = shard.view(register_tip)?.0;
    let mut seen = ask(cx, custodian, None).await?;
    for _ in 0..ENTRIES_PER_ROUND_MAX {
        let have = seen.map_or(0, |s| s.number);
        if have >= newest {
            break;
        }
        let tip = shard.view(|kv| disclosure_tip(kv, have + 1))?;
        let now = ask(cx, custodian, tip).await?;
        if now.map_or(0, |s| s.number) <= have {
            return Err(not_done(format!("its entry {have} differs: the register was changed")));
        }
        seen = now;
    }
    let (number, hash) = shard.view(register_tip)?;
    let same = |s: &DisclosureSeen| s.number < number || (s.number, s.hash) == (number, hash.0);
    if !seen.iter().all(same) {
        return Err(not_done("it has entries that this home lacks: the register was changed"));
    }
    if let Some(seen) = seen {
        shard.propose(Command::Register(RegisterStep::Witnessed(custodian.clone(), seen))).await?;
    }
    Ok(())
}

async fn ask(
    cx: &Context,
    custodian: &CustodianId,
    tip: Option<DisclosureTip>,
) -> Result<Option<DisclosureSeen>> {
    let request = to_custodian::Disclosure(DisclosureRequest {
        home: cx.config.home.clone(),
        deployment: cx.config.deployment,
        tip,
    });
    cx.custodians.ask(custodian, request, SYNC_MS_MAX).await.map_err(not_done)
}
