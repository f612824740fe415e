//! `quorate bench`: the command line of [`crate::bench`].

use super::Context;
#[cfg(feature = "embedded")]
use crate::bench::custodian::{Releases, ShareStores, Target};
use crate::bench::objects::{ObjectReads, ObjectWrites, Shelf};
use crate::bench::{
    CLIENTS_MAX, Case, ColdReads, Ground, Load, Measured, Pages, Reads, Writes, run as drive,
};
use crate::output::remark;
use quorate_authz::grant::GRANT_CHATS_MAX;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_protocol::api::{CONTENT_BYTES_MAX, MESSAGES_PER_CALL_MAX};
use std::sync::Arc;
use std::time::Duration;

/// Messages written to each chat before it is read.
const FILLED: u64 = 512;
/// Largest object: it is held in memory.
const OBJECT_BYTES_MAX: u64 = 1 << 30;
/// Most chats of the cold case.
const COLD_CHATS_MAX: u64 = 100_000;

#[derive(Debug, clap::Args)]
pub struct BenchArgs {
    /// What to measure [default: writes reads pages]
    #[arg(value_enum)]
    kinds: Vec<Kind>,
    /// Number of clients; each waits for its answer before it asks again
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX as u64))]
    clients: u64,
    /// Bytes of text in a message
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=(CONTENT_BYTES_MAX as u64 - 4096)))]
    size: u64,
    /// Bytes of a large object
    #[arg(long, default_value_t = 64 << 20, value_parser = clap::value_parser!(u64).range(1..=OBJECT_BYTES_MAX))]
    object_size: u64,
    /// Messages per write, or keys per share store or release (at most 256)
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=MESSAGES_PER_CALL_MAX as u64))]
    batch: u64,
    /// Messages per page
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=MESSAGES_PER_CALL_MAX as u64))]
    page: u64,
    /// Seconds for each measurement
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    time: u64,
    /// Number of chats
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    chats: u64,
    /// Number of chats for cold reads
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=COLD_CHATS_MAX))]
    cold_chats: u64,
    /// Chats in one grant of a cold read, as if somebody opened several at once
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=GRANT_CHATS_MAX as u64))]
    together: u64,
    /// Seconds to wait before cold reads, so that leases expire
    #[arg(long, default_value_t = 0)]
    settle: u64,
    /// Custodian for `share-stores` and `releases` [default: the first one]
    #[arg(long, value_name = "NAME")]
    custodian: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// Durable message writes
    Writes,
    /// Reads of single messages whose key is leased
    Reads,
    /// Reads of pages whose key is leased
    Pages,
    /// Reads that first need a quorum of custodians
    Cold,
    /// Durable writes of shares at one custodian
    ShareStores,
    /// Releases of shares by one custodian, each recorded first
    Releases,
    /// Writes, then reads of large objects; items are bytes
    Objects,
}

/// Fails if operations failed, after the results were shown.
pub async fn run(args: BenchArgs, context: &Context) -> CommandResult {
    let kinds = match args.kinds.is_empty() {
        true => vec![Kind::Writes, Kind::Reads, Kind::Pages],
        false => args.kinds.clone(),
    };
    let load = Load {
        clients: args.clients as usize,
        size: args.size as usize,
        batch: args.batch as usize,
        seconds: args.time,
        chats: args.chats as usize,
    };
    let mut failed = 0;
    let mut first = true;
    for kind in kinds {
        for measured in measure(kind, &args, load, context).await? {
            failed += measured.failed;
            context.show(&measured, || line(&measured, std::mem::take(&mut first)))?;
        }
    }
    if failed > 0 {
        let next = "look at the first error and at `quorate status`";
        let what = format!("{failed} operations failed");
        return Err(Failure::new(Exit::Failed, "bench_failed", what, next));
    }
    Ok(Exit::Ok)
}

/// Large objects, written for the time given, then read for as long.
async fn objects(
    args: &BenchArgs,
    load: Load,
    context: &Context,
) -> Result<Vec<Measured>, Failure> {
    let client = context.client()?;
    let one = Load { chats: 1, ..load };
    let ground = Ground::prepare(client.clone(), one, 0).await?;
    let length = usize::try_from(args.object_size).unwrap_or(usize::MAX);
    let shelf = Shelf::new(client, ground.chats()[0].clone(), length);
    let writes = drive(Arc::new(ObjectWrites(shelf.clone())), load).await;
    let reads = drive(Arc::new(ObjectReads(shelf)), load).await;
    for m in [&writes, &reads] {
        remark(format!("{}: {:.1} MB/s", m.case, m.items_per_second / 1e6));
    }
    Ok(vec![writes, reads])
}

async fn measure(
    kind: Kind,
    args: &BenchArgs,
    load: Load,
    context: &Context,
) -> Result<Vec<Measured>, Failure> {
    let prepare = async |load: Load, filled| Ground::prepare(context.client()?, load, filled).await;
    let paged = Load { batch: args.page as usize, ..load };
    let case: Arc<dyn Case> = match kind {
        Kind::Writes => Arc::new(Writes(prepare(load, 0).await?)),
        Kind::Reads => Arc::new(Reads(prepare(load, FILLED).await?)),
        Kind::Pages => Arc::new(Pages(prepare(paged, FILLED).await?)),
        Kind::Cold => return Ok(vec![cold(args, load, context).await?]),
        #[cfg(feature = "embedded")]
        Kind::ShareStores => Arc::new(ShareStores(target(args, context).await?)),
        Kind::Objects => return objects(args, load, context).await,
        #[cfg(feature = "embedded")]
        Kind::Releases => {
            Arc::new(Releases::prepare(target(args, context).await?, load.seconds).await?)
        }
        #[cfg(not(feature = "embedded"))]
        Kind::ShareStores | Kind::Releases => {
            let what = "this build of quorate cannot ask a custodian as a home does";
            let next = "build it with the Cargo feature `embedded`, which is on by default";
            return Err(Failure::usage(what, next));
        }
    };
    Ok(vec![drive(case, load).await])
}

#[cfg(feature = "embedded")]
async fn target(args: &BenchArgs, context: &Context) -> Result<Arc<Target>, Failure> {
    const MAX: usize = quorate_protocol::peer::KEYS_PER_REQUEST_MAX;
    if args.batch > MAX as u64 {
        let what = format!("a request to a custodian names at most {MAX} keys");
        return Err(Failure::usage(what, "give a smaller --batch"));
    }
    let dir = context.deployment()?.dir;
    let target = Target::of(&dir, args.custodian.as_deref(), args.batch as usize).await?;
    remark(target.warning());
    Ok(target)
}

async fn cold(args: &BenchArgs, load: Load, context: &Context) -> Result<Measured, Failure> {
    let client = context.client()?;
    let many = Load { chats: args.cold_chats as usize, ..load };
    let ground = Ground::prepare(client.clone(), many, 0).await?;
    tokio::time::sleep(Duration::from_secs(args.settle)).await;
    let before = client.status().await?.leases;
    let case = ColdReads::new(client.clone(), ground.chats().to_vec(), args.together as usize);
    let measured = drive(Arc::new(case), load).await;
    let after = client.status().await?.leases;
    remark(format!(
        "cold reads: {} keys leased before, {} after, on the asked node (leases last at most {} s)",
        before.live,
        after.live,
        before.age_ms_max / 1000
    ));
    Ok(measured)
}

fn line(m: &Measured, header: bool) -> String {
    let mut out = String::new();
    if header {
        out = format!(
            "{:<18} {:>7} {:>10} {:>10} {:>9} {:>9} {:>9} {:>9} {:>7}\n",
            "case", "clients", "ops/s", "items/s", "p50 ms", "p90 ms", "p99 ms", "max ms", "failed"
        );
    }
    out += &format!(
        "{:<18} {:>7} {:>10.0} {:>10.0} {:>9.2} {:>9.2} {:>9.2} {:>9.2} {:>7}",
        m.case,
        m.clients,
        m.operations_per_second,
        m.items_per_second,
        m.p50_ms,
        m.p90_ms,
        m.p99_ms,
        m.max_ms,
        m.failed
    );
    if let Some(error) = &m.first_error {
        out += &format!("\n  first error: {error}");
    }
    out
}
