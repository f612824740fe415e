//! `quorate freeze drill`.

use crate::commands::{Context, temporary_dir};
use crate::local::create;
use crate::local::drill::{self, Case, Drill, Measured};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::ChatId;
use quorate_node::embedded::Embedded;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub enum FreezeCommand {
    /// Freeze a blocking set of custodians, measure until no home node serves reads, and thaw
    ///
    /// Without --chat it uses a new local deployment, in three cases: the home hears of the freeze, it is cut off, and it
    /// restarts meanwhile. With --chat it runs on the current deployment, for this chat only.
    Drill(DrillArgs),
}

#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// Topology of the drill's own deployment [default: the built-in one]
    #[arg(long, value_name = "FILE", conflicts_with = "chat")]
    topology: Option<PathBuf>,
    /// Keep the drill's own deployment in this new or empty directory
    #[arg(long, value_name = "DIR", conflicts_with = "chat")]
    dir: Option<PathBuf>,
    /// How often to measure each case
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// A chat that you may read, on a running deployment
    #[arg(long, value_name = "ID", requires_all = ["at", "reason"])]
    chat: Option<ChatId>,
    /// The message to read
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    message: u64,
    /// A custodian that you operate and that freezes; name enough to block every policy
    #[arg(long, value_name = "CUSTODIAN", requires = "chat")]
    at: Vec<String>,
    /// Reason, recorded in the custodians' logs
    #[arg(long, requires = "chat")]
    reason: Option<String>,
    /// Do not thaw afterwards; required if only officers can thaw
    #[arg(long, requires = "chat", conflicts_with = "rounds")]
    leave_frozen: bool,
}

pub async fn run(command: FreezeCommand, context: &Context) -> CommandResult {
    let FreezeCommand::Drill(args) = command;
    if let Some(chat) = args.chat {
        let deployment = context.deployment()?;
        let keystore = context.keystore(&deployment)?;
        let drill = Drill {
            client: deployment.client(Some(deployment.signer(&keystore)?))?,
            deployment,
            chat: chat.to_string(),
            message: args.message,
            scope: chat.to_string(),
            custodians: args.at,
            reason: args.reason.unwrap_or_default(),
            leave_frozen: args.leave_frozen,
        };
        return judge(&rounds(&drill, &[Case::Told], args.rounds, None, context).await?);
    }
    let temporary = temporary_dir("quorate-drill-")?;
    let dir = args.dir.unwrap_or_else(|| temporary.path().join("deployment"));
    let layout = create(args.topology.as_deref(), &dir)?;
    let mut embedded = Embedded::start(layout).await.map_err(|e| {
        Failure::new(Exit::Failed, "drill", e, "correct it and run the drill again")
    })?;
    let measured = async {
        let drill = drill::prepare(&embedded).await?;
        rounds(&drill, &Case::ALL, args.rounds, Some(&mut embedded), context).await
    };
    let measured = measured.await;
    embedded.shutdown().await;
    judge(&measured?)
}

/// Measures each case some times, and prints each measurement.
async fn rounds(
    drill: &Drill,
    cases: &[Case],
    count: u32,
    mut embedded: Option<&mut Embedded>,
    context: &Context,
) -> Result<Vec<Measured>, Failure> {
    let mut all = Vec::new();
    for case in (0..count).flat_map(|_| cases) {
        let m = drill.measure(*case, embedded.as_deref_mut()).await?;
        context.show(&m, || text(&m))?;
        all.push(m);
    }
    Ok(all)
}

fn text(m: &Measured) -> String {
    let thawed = match m.light_ms {
        Some(ms) => format!("readable again {ms} ms after the thaw"),
        None => "still frozen".to_owned(),
    };
    let (mark, case, by) =
        (if m.held { "ok  " } else { "FAIL" }, m.case.text(), m.frozen.join(", "));
    let Measured { confirmed_ms, dark_ms, limit_ms, reads_after, .. } = m;
    format!(
        "{mark} {case}: {by} froze in {confirmed_ms} ms; last read {dark_ms} ms later (limit {limit_ms} ms), {reads_after} reads since; {thawed}"
    )
}

fn judge(all: &[Measured]) -> CommandResult {
    let Some(m) = all.iter().find(|m| !m.held) else {
        return Ok(Exit::Ok);
    };
    let (case, by, dark_ms, limit_ms) = (m.case.text(), m.frozen.join(", "), m.dark_ms, m.limit_ms);
    let what = format!(
        "{case}: reads still succeeded {dark_ms} ms after {by} had frozen ({limit_ms} ms are allowed), or the chat did not stay dark"
    );
    let next = "check with `quorate policy` that these custodians block every policy, and check the home's clocks and network";
    Err(Failure::new(Exit::Failed, "not_dark", what, next))
}
