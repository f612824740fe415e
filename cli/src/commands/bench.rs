//! `quorate bench`: the command line of [`crate::bench`].

use super::Context;
use super::names::ChatArg;
use crate::bench::messages::{Dataset, MessageBench};
use crate::bench::objects::ObjectBench;
use crate::bench::search::SearchBench;
use crate::bench::{self, BenchResult, Load};
use clap::builder::RangedU64ValueParser;
use quorate_authz::grant::GRANT_CHATS_MAX;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_protocol::api::{CONTENT_BYTES_MAX, MESSAGES_PER_CALL_MAX};
use quorate_terminal::output::remark;
use std::path::PathBuf;
use std::time::Duration;

/// Largest object. The benchmark holds it in memory.
const OBJECT_BYTES_MAX: usize = 1 << 30;

fn up_to(max: usize) -> RangedU64ValueParser<usize> {
    (1..=max as u64).into()
}

#[derive(Debug, clap::Args)]
pub struct BenchArgs {
    /// What to measure
    #[arg(value_enum, default_values = ["writes", "reads", "pages"])]
    kinds: Vec<BenchCase>,
    /// Number of clients; each waits for its answer before it asks again
    #[arg(long, default_value_t = 16, value_parser = up_to(1024))]
    clients: usize,
    /// Bytes of text in a message
    #[arg(long, default_value_t = 100, value_parser = up_to(CONTENT_BYTES_MAX - 4096))]
    size: usize,
    /// Take messages from this file instead, which has one JSON object in each line
    #[arg(long, value_name = "FILE", conflicts_with = "size")]
    contents: Option<PathBuf>,
    /// Bytes of a large object
    #[arg(long, default_value_t = 64 << 20, value_parser = up_to(OBJECT_BYTES_MAX))]
    object_size: usize,
    /// Messages per write (at most 256), or keys per share store or release (at most 128)
    #[arg(long, default_value_t = 1, value_parser = up_to(MESSAGES_PER_CALL_MAX))]
    batch: usize,
    /// Messages per page
    #[arg(long, default_value_t = 50, value_parser = up_to(MESSAGES_PER_CALL_MAX))]
    page: usize,
    /// Seconds for each measurement
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    time: u64,
    /// Use each chat once and run for this long, before `writes`, `reads` or `pages` are measured
    #[arg(long = "warm-up", value_name = "SECONDS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=3_600))]
    warm_up_s: u64,
    /// End `writes` after this many messages, unless `--time` ends it first
    #[arg(long, value_name = "N")]
    total: Option<usize>,
    /// Number of chats
    #[arg(long, default_value_t = 16, value_parser = up_to(10_000))]
    chats: usize,
    /// Messages that each chat gets for `reads` and `pages`; at least one page
    #[arg(long, value_name = "N", default_value_t = 512, value_parser = up_to(1 << 20))]
    history: usize,
    /// Use the chats in this file for `writes`, `reads` and `pages`; the first run creates them and the file
    #[arg(long, value_name = "FILE")]
    chats_file: Option<PathBuf>,
    /// The chat for `searches`
    #[arg(long)]
    chat: Option<ChatArg>,
    /// The words for `searches`
    #[arg(long, default_value = "absent")]
    words: String,
    /// Full epochs for `deletions`; each loses one message
    #[arg(long, default_value_t = 100, value_parser = up_to(10_000))]
    epochs: usize,
    /// Number of chats for cold reads
    #[arg(long, default_value_t = 200, value_parser = up_to(100_000))]
    cold_chats: usize,
    /// Chats in one grant of a cold read, as if a user opened several at once
    #[arg(long, default_value_t = 1, value_parser = up_to(GRANT_CHATS_MAX))]
    together: usize,
    /// Messages in one chat for `scale`; it adds N/10 chats, N/100 accounts and 10 N keys
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = up_to(1 << 30))]
    messages: usize,
    /// Keys that `fill-keys` adds to `--chats` new chats
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = up_to(1 << 30))]
    keys: usize,
    /// Second running deployment, which `scale` fills to a thousandth and measures in turns
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
    /// Seconds to wait before cold reads, so that leases expire
    #[arg(long = "settle", value_name = "SETTLE", default_value_t = 0)]
    lease_wait_s: u64,
    /// Custodian for `share-stores` and `releases` [default: the first one]
    #[arg(long, value_name = "NAME")]
    custodian: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum BenchCase {
    /// Durable message writes
    Writes,
    /// Reads of single messages whose key is leased
    Reads,
    /// Reads of pages whose key is leased
    Pages,
    /// Reads that first need a quorum of custodians
    Cold,
    /// Searches of `--chat`, each until it has 20 hits or reaches the beginning
    Searches,
    /// Deletions until they are unreadable; items are deletions
    Deletions,
    /// Edits, then deletions until they are hidden
    Hiding,
    /// Durable writes of shares at one custodian
    ShareStores,
    /// Releases of shares by one custodian, each recorded first
    Releases,
    /// Latency as the data grows; fills the deployment, and continues where the last run stopped
    Scale,
    /// Adds epochs without messages, to measure a move of shares; the home must be stopped
    FillKeys,
    /// Writes, then reads of large objects; items are bytes
    Objects,
}

/// Fails if operations failed, after the results were shown.
pub async fn run(args: BenchArgs, context: &Context) -> CommandResult {
    let (mut failed, mut first) = (0, true);
    for kind in &args.kinds {
        for result in measure(*kind, &args, context).await? {
            failed += result.failed;
            context.show(&result, || line(&result, std::mem::take(&mut first)))?;
        }
    }
    if failed > 0 {
        let next = "look at the first error and at `quorate status`";
        let what = format!("{failed} operations failed");
        return Err(Failure::new(Exit::Failed, "bench_failed", what, next));
    }
    Ok(Exit::Ok)
}

/// Describes the chats that a case needs. Kept chats are always filled, because reads may follow.
fn dataset(kind: BenchCase, args: &BenchArgs) -> Result<Dataset<'_>, Failure> {
    let mut dataset = match &args.contents {
        Some(file) => Dataset::of_lines(file)?,
        None => Dataset::of_size(args.size),
    };
    let chats_file = args.chats_file.as_deref();
    if matches!(
        (kind, chats_file),
        (BenchCase::Reads | BenchCase::Pages, _) | (BenchCase::Writes, Some(_))
    ) {
        (dataset.filled, dataset.chats_file) = (args.history.max(args.page), chats_file);
    }
    Ok(dataset)
}

async fn measure(
    kind: BenchCase,
    args: &BenchArgs,
    context: &Context,
) -> Result<Vec<BenchResult>, Failure> {
    let BenchArgs { clients, size, batch, time: seconds, chats, .. } = *args;
    let load = Load { clients, size, batch, seconds, chats };
    let prepare =
        async |load| MessageBench::prepare(context.client()?, load, dataset(kind, args)?).await;
    let result = match kind {
        BenchCase::Writes => {
            prepare(load).await?.writes(args.warm_up_s, args.total.unwrap_or(usize::MAX)).await?
        }
        BenchCase::Reads => prepare(load).await?.reads(args.warm_up_s).await?,
        BenchCase::Pages => {
            prepare(Load { batch: args.page, ..load }).await?.pages(args.warm_up_s).await?
        }
        BenchCase::Cold => {
            let many = Load { chats: args.cold_chats, batch: args.together, ..load };
            let state = prepare(many).await?;
            tokio::time::sleep(Duration::from_secs(args.lease_wait_s)).await;
            let before = state.client.status().await?.leases.live;
            let result = bench::run("cold reads", load, state.clone(), MessageBench::cold).await;
            let leases = state.client.status().await?.leases;
            let (after, life_s) = (leases.live, leases.age_ms_max / 1000);
            remark(format!(
                "cold reads: {before} keys leased before, {after} after, on the asked node (leases last at most {life_s} s)"
            ));
            result
        }
        BenchCase::Searches => {
            let missing = || Failure::usage("`searches` needs a chat", "name one with --chat");
            let chat = context.chat(args.chat.as_ref().ok_or_else(missing)?).await?;
            let state = SearchBench {
                client: context.client_of(chat).await?,
                chat,
                words: args.words.clone(),
            };
            bench::run("searches", load, state.into(), SearchBench::search).await
        }
        BenchCase::Deletions => {
            bench::deletions::until_unreadable(context.client()?, load, args.epochs).await?
        }
        BenchCase::Hiding => {
            return bench::deletions::edits_and_hiding(context.client()?, load).await;
        }
        BenchCase::Objects => {
            let one = prepare(Load { chats: 1, ..load }).await?;
            let state =
                ObjectBench::new(one.client.clone(), one.chats()[0].to_string(), args.object_size);
            let writes = bench::run("object writes", load, state.clone(), ObjectBench::write).await;
            let reads = bench::run("object reads", load, state, ObjectBench::read).await;
            for m in [&writes, &reads] {
                remark(format!("{}: {:.1} MB/s", m.case, m.items_per_second / 1e6));
            }
            return Ok(vec![writes, reads]);
        }
        #[cfg(feature = "embedded")]
        BenchCase::ShareStores | BenchCase::Releases => {
            use crate::bench::custodian::CustodianBench;
            let dir = context.deployment()?.dir;
            let state = CustodianBench::of(&dir, args.custodian.as_deref(), batch).await?;
            remark(format!("note: unused shares and accounts will stay at {}", state.custodian));
            if kind == BenchCase::Releases {
                let state = state.with_accounts(seconds).await?;
                bench::run("releases", load, state.into(), CustodianBench::release).await
            } else {
                bench::run("share stores", load, state.into(), CustodianBench::store).await
            }
        }
        #[cfg(feature = "embedded")]
        BenchCase::Scale => {
            let dir = context.deployment()?.dir;
            let steps = bench::scale::run(&dir, args.baseline.as_deref(), args.messages).await?;
            context.show(&steps, || bench::scale::growth_table(&steps))?;
            return Ok(Vec::new());
        }
        #[cfg(feature = "embedded")]
        BenchCase::FillKeys => {
            bench::keys::fill(&context.deployment()?.dir, context.client()?, load, args.keys)
                .await?;
            return Ok(Vec::new());
        }
        #[cfg(not(feature = "embedded"))]
        BenchCase::ShareStores | BenchCase::Releases | BenchCase::Scale | BenchCase::FillKeys => {
            return Err(super::local::unavailable());
        }
    };
    Ok(vec![result])
}

fn line(m: &BenchResult, header: bool) -> String {
    const HEADER: &str = "case               clients      ops/s    items/s    p50 ms    p90 ms    p99 ms    max ms  failed\n";
    let BenchResult { case, clients, p50_ms, p90_ms, p99_ms, max_ms, failed, .. } = m;
    let (operations, items) = (m.operations_per_second, m.items_per_second);
    let mut out = if header { HEADER } else { "" }.to_owned();
    out += &format!("{case:<18} {clients:>7} {operations:>10.0} {items:>10.0} ");
    out += &format!("{p50_ms:>9.2} {p90_ms:>9.2} {p99_ms:>9.2} {max_ms:>9.2} {failed:>7}");
    if let Some(error) = &m.first_error {
        out += &format!("\n  first error: {error}");
    }
    out
}
