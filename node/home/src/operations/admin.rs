//! Operations for operators and auditors: service credentials, backups, and the receipt journal.

use crate::context::Context;
use crate::error::{Result, invalid, not_done, not_found, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::shard::Shard;
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_core::policy::Margins;
use quorate_core::types::codec;
use quorate_home::command::{BackupStep, COMMAND_VERSION, MoveStep, Reply, ServiceChange};
use quorate_home::moves::state;
use quorate_home::rows::ServiceRow;
use quorate_home::{Command, moderation, read, register};
use quorate_protocol::api::journal::{
    HomePolicies, JournalPage, PageHeader, PolicyLine, RECEIPTS_PER_PAGE, ReceiptLine, SignedHeader,
};
use quorate_protocol::api::moves::{MoveProgress, MoveState};
use quorate_protocol::binary::Binary;
use quorate_protocol::peer::Receipt;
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
    const WRITES: bool = false;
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
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        Ok((leader.index, journal_page(&leader.cx, &leader.shard, &self.after)?))
    }
}

fn journal_page(cx: &Context, shard: &Shard, after: &[u8]) -> Result<JournalPage> {
    let made_ms = cx.clock.wall();
    let (policies, (receipts, last), in_use) = shard.view(|kv| {
        Ok((
            read::policies(kv)?,
            read::receipts_after(kv, after, RECEIPTS_PER_PAGE)?,
            read::meta(kv)?.policy,
        ))
    })?;
    let policies = policies.into_iter().map(|(id, row)| PolicyLine {
        id,
        canonical: hex::encode(row.canonical),
        write_margin: row.margins.write_margin,
        in_use: in_use == Some(id),
    });
    // A receipt's key begins with its time. The first cursor has no more than that.
    let is_first = after.len() <= size_of::<u64>();
    let takedowns = is_first.then(|| shard.view(moderation::takedown_counts));
    let full = receipts.len() == RECEIPTS_PER_PAGE;
    let receipts = Vec::from_iter(receipts.iter().map(ReceiptLine::from));
    let header = PageHeader {
        made_ms,
        shard: shard.number,
        shards: cx.shard_count(),
        after: hex::encode(after),
        next: last.filter(|_| full).map(hex::encode),
        policies: HomePolicies { home: cx.config.home.clone(), policies: policies.collect() },
        takedowns: takedowns.transpose()?.unwrap_or_default(),
        register: shard.view(register::register_tip)?,
        receipts: ReceiptLine::hash_of_all(&receipts),
    };
    let payload = serde_json::to_string(&header).map_err(not_done)?;
    let bytes = SignedHeader::signed_bytes(&cx.config.deployment, &payload);
    let signed = cx.transport.attest(&bytes).map_err(not_done)?;
    let [certificate, signature] =
        [signed.certificate, signed.signature].map(|bytes| BASE64_STANDARD.encode(bytes));
    Ok(JournalPage { header: SignedHeader { payload, certificate, signature }, receipts })
}

/// Adds receipts to a shard's journal. A repetition adds them again, and audits count them once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JournalReceipts {
    pub shard: u32,
    pub receipts: Vec<Receipt>,
}

impl LeaderOperation for JournalReceipts {
    type Reply = ();
    const WRITES: bool = true;
    const RESTORES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        // The node of a restore drill refuses them for good, so a refusal is not repeated.
        let (index, _) = leader.shard.propose(Command::Journal(self.receipts)).await?;
        Ok((index, ()))
    }
}

/// The leader's part in a backup or restore.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardCommand {
    pub shard: u32,
    pub action: ShardAction,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardAction {
    /// Commits an encoded `BackupStep`.
    Commit(Binary),
    ReadIndex {
        /// Replaces the time for which new writes wait.
        hold_ms: Option<u64>,
    },
}

impl LeaderOperation for ShardCommand {
    type Reply = ();
    const WRITES: bool = true;
    const RESTORES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let step = match self.action {
            ShardAction::Commit(step) => codec::decode("backup step", COMMAND_VERSION, &step.0),
            ShardAction::ReadIndex { hold_ms } => {
                if let Some(hold_ms) = hold_ms {
                    leader.shard.hold_writes(hold_ms);
                }
                return Ok((leader.shard.read_index().await?, ()));
            }
        };
        let command = Command::Backup(step.map_err(invalid)?);
        loop {
            let proposed = match command.clone() {
                // The clock may be unchecked. Time 0 leaves the entry time unchanged.
                found @ Command::Backup(BackupStep::Found { .. }) => {
                    leader.shard.propose_at(0, found).await
                }
                command => leader.shard.propose(command).await,
            };
            match proposed? {
                (_, Reply::Unfinished) => {}
                (_, Reply::Invalid { reason }) => return Err(invalid(reason)),
                (index, _) => return Ok((index, ())),
            }
        }
    }
}

/// Starts, pauses or resumes a move in one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeMove {
    pub shard: u32,
    pub step: MoveStep,
}

impl LeaderOperation for ChangeMove {
    type Reply = ();
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        match leader.shard.propose(Command::Move(self.step)).await? {
            (index, Reply::Done) => leader.cx.update_active_policy().map(|()| (index, ())),
            (_, Reply::NotFound) => Err(invalid("no move of shares was started")),
            (_, other) => Err(rejected("move", other)),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadMove {
    pub shard: u32,
}

#[derive(Serialize, Deserialize)]
pub struct ShardMove {
    pub progress: MoveProgress,
    /// Canonical policies with numbers of keys. The first is the policy for new epochs.
    pub keys: Vec<(Vec<u8>, u64)>,
    /// The margins of that policy.
    pub margins: Option<Margins>,
}

impl LeaderOperation for ReadMove {
    type Reply = ShardMove;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (shard, mut keys) = (&leader.shard, Vec::new());
        let (mut progress, needed, counts, current) = shard.view(|kv| {
            Ok((
                state::progress(kv)?,
                state::needed_custodians(kv)?,
                state::key_counts(kv)?,
                read::current_policy(kv)?,
            ))
        })?;
        progress.needed = needed;
        let (current, margins) = current.map(|(policy, margins)| (policy.id(), margins)).unzip();
        let counts = counts.into_iter().map(|(class, count)| (class.policy, count));
        for (policy, count) in current.map(|id| (id, 0)).into_iter().chain(counts) {
            keys.push((leader.cx.known_policy(shard, &policy)?.canonical(), count));
        }
        let retiring = shard.view(state::retiring)?;
        let notes = leader.cx.move_notes[shard.number as usize].lock();
        if progress.state == MoveState::Retiring {
            let reasons = notes.unretired.iter().filter(|(id, _)| retiring.contains(id));
            progress.waits_for.extend(reasons.map(|(id, why)| format!("{id}: {why}")));
        }
        if let Some((since, before)) = notes.since.filter(|_| progress.state == MoveState::Moving) {
            let work =
                progress.remaining.saturating_mul(leader.cx.clock.mono().saturating_sub(since));
            progress.seconds_left = work.checked_div(1_000 * progress.moved.saturating_sub(before));
            progress.waits_for.extend(notes.waits_for.clone());
        }
        Ok((leader.index, ShardMove { progress, keys, margins }))
    }
}
