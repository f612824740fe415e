//! `quorate freeze drill`.

use crate::commands::names::ChatArg;
use crate::commands::officers::statements::{decide_locally, local_keyring};
use crate::commands::{Context, temporary_dir};
use crate::local::create;
use crate::local::drill::FreezeCase::{CutOff, Notified, Restarted};
use crate::local::drill::{FreezeDrill, FreezeResult, failed};
use futures::future::try_join_all;
use quorate_authz::officers::{Action, ThawScope};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_node::embedded::Embedded;
use quorate_protocol::api::operator::FreezeRequest;
use quorate_protocol::peer::FreezeScope;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub enum FreezeCommand {
    /// Freeze a blocking set of custodians, measure until no home node serves reads, and thaw
    ///
    /// Without --chat it uses a new local deployment, in three cases: the home hears of the freeze, it is cut off, and it
    /// restarts meanwhile. With --chat it runs on the current deployment, for this chat only.
    Drill(FreezeDrillArgs),
}

#[derive(Debug, clap::Args)]
pub struct FreezeDrillArgs {
    /// Topology of the drill's own deployment [default: the built-in one]
    #[arg(long, value_name = "FILE", conflicts_with = "chat")]
    topology: Option<PathBuf>,
    /// Keep the drill's own deployment in this new or empty directory
    #[arg(long, value_name = "DIR", conflicts_with = "chat")]
    dir: Option<PathBuf>,
    /// How often to measure each case
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// A chat that you may read, on a running deployment. The drill opens all its dates to the home
    #[arg(long, value_name = "CHAT", requires_all = ["at", "reason"])]
    chat: Option<ChatArg>,
    /// The message to read
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    message: u64,
    /// A custodian that you operate and that freezes; name enough to block every policy
    #[arg(long, value_name = "CUSTODIAN", requires = "chat")]
    at: Vec<String>,
    /// Reason, recorded in the custodians' logs
    #[arg(long, requires = "chat")]
    reason: Option<String>,
    /// Do not thaw afterwards; required unless the deployment is local, because only officers can thaw
    #[arg(long, requires = "chat", conflicts_with = "rounds")]
    leave_frozen: bool,
}

pub async fn run(command: FreezeCommand, context: &Context) -> CommandResult {
    let FreezeCommand::Drill(args) = command;
    if let Some(chat) = &args.chat {
        let chat = context.chat_to_open(chat).await?.0;
        let scope = ThawScope::Chat(chat);
        let deployment = context.deployment()?;
        let unsigned = || Failure::internal("a user's client has no signer");
        let user = context.client_of(chat).await?.signer().cloned().ok_or_else(unsigned)?;
        let reason = args.reason.clone().unwrap_or_default();
        let freeze = FreezeRequest { scope: FreezeScope::Chat(chat), reason };
        let (chat, message, custodians) = (chat.to_string(), args.message, args.at.clone());
        let drill = FreezeDrill { deployment, user, chat, message, custodians, freeze };
        return measure(&drill, &args, scope, None, context).await;
    }
    let temporary = temporary_dir("quorate-drill-")?;
    let dir = args.dir.clone().unwrap_or_else(|| temporary.path().join("deployment"));
    let layout = create(args.topology.as_deref(), &[], &dir)?;
    let mut embedded = Embedded::start(layout).await.map_err(failed)?;
    let result = match FreezeDrill::prepare(&embedded).await {
        Ok(drill) => measure(&drill, &args, ThawScope::All, Some(&mut embedded), context).await,
        Err(e) => Err(e),
    };
    embedded.shutdown().await;
    result
}

/// Runs and prints all rounds. Fails afterwards if one of them missed its limit.
async fn measure(
    drill: &FreezeDrill,
    args: &FreezeDrillArgs,
    scope: ThawScope,
    mut embedded: Option<&mut Embedded>,
    context: &Context,
) -> CommandResult {
    // Fail before the freeze if nobody here can end it.
    let thawing = drill.custodians.iter().filter(|_| !args.leave_frozen);
    let keyrings: Vec<_> =
        thawing.map(|c| local_keyring(&drill.deployment, c)).collect::<Result<_, _>>()?;
    let cases = if embedded.is_some() { vec![Notified, CutOff, Restarted] } else { vec![Notified] };
    let mut outcome = Ok(Exit::Ok);
    for case in cases.repeat(args.rounds as usize) {
        let thaws = keyrings.iter().map(async |keyring| {
            let operator = drill.deployment.operator(keyring.custodian.as_str())?;
            decide_locally(&operator, keyring, Action::Thaw { scope }, &drill.freeze.reason).await
        });
        let thaw = (!args.leave_frozen).then_some(async { try_join_all(thaws).await.map(drop) });
        let result = drill.measure(case, embedded.as_deref_mut(), thaw).await?;
        let (mark, text) = (if result.held { "ok  " } else { "FAIL" }, describe(&result));
        context.show(&result, || format!("{mark} {text}"))?;
        if !result.held {
            let what = format!("the freeze did not stop reads in time: {text}");
            let next = "check with `quorate policy` that these custodians block every policy, and check the home's clocks and network";
            outcome = outcome.and(Err(Failure::new(Exit::Failed, "still_readable", what, next)));
        }
    }
    outcome
}

fn describe(result: &FreezeResult) -> String {
    let FreezeResult { confirmed_ms, last_read_ms, limit_ms, reads_after, thaw_ms, .. } = result;
    let case = match result.case {
        Notified => "told",
        CutOff => "cut off",
        Restarted => "home restarted",
    };
    let by = result.frozen.join(", ");
    let end =
        thaw_ms.map_or("still frozen".into(), |ms| format!("readable {ms} ms after the thaw"));
    format!(
        "{case}: {by} froze in {confirmed_ms} ms; last read {last_read_ms} ms later (limit {limit_ms} ms), {reads_after} reads since; {end}"
    )
}
