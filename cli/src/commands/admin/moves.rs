//! `quorate move`: start and follow a move of shares.

use crate::commands::Context;
use quorate_client::client::Client;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::CustodianId;
use quorate_protocol::api::moves::{
    GetMove, KEYS_PER_SECOND_DEFAULT, MovePace, MovePlan, MoveProgress, MoveRequest, MoveState,
    MoveTarget, PaceMove, PlanMove, PlannedPolicy, StartMove,
};
use quorate_terminal::output::{list, remark};
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(250);
/// Least time between two lines of progress.
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Options of every command that starts a move.
#[derive(Clone, Debug, clap::Args)]
pub struct MoveArgs {
    /// Start the move. Without this, only its plan is shown
    #[arg(long)]
    yes: bool,
    /// Return once the move has started. The home continues it in any case
    #[arg(long, requires = "yes")]
    no_wait: bool,
    /// Most keys to move in a second
    #[arg(long, value_name = "KEYS", default_value_t = KEYS_PER_SECOND_DEFAULT, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Accept that fewer custodians may be lost afterwards
    #[arg(long)]
    lower_fault_tolerance: bool,
}

#[derive(Debug, clap::Subcommand)]
pub enum MoveCommand {
    /// Move the shares of all keys to the policy of the accepted charter
    ///
    /// No key is opened, and everything stays readable. The custodians must have accepted that revision.
    ///
    /// Without --yes, the exit code is 0 for any plan. With it, the code is 5 if obstacles prevent the start, and 6
    /// if some keys could not move.
    Start {
        /// Also go on without this custodian, which the charter does not declare lost; repeat for more
        #[arg(long, value_name = "NAME")]
        lost: Vec<CustodianId>,
        #[command(flatten)]
        args: MoveArgs,
    },
    /// Show how far the latest move has come, and what it waits for
    ///
    /// With --wait, the exit code is 5 if the move is paused, and 6 if some keys could not move.
    Status {
        /// Show progress until the move has finished or is paused
        #[arg(long)]
        wait: bool,
    },
    /// Stop moving keys and destroying old shares. All keys stay readable
    Pause,
    /// Continue a paused move, or change its rate
    Resume {
        /// Most keys to move in a second [default: as before]
        #[arg(long, value_name = "KEYS", value_parser = clap::value_parser!(u32).range(1..))]
        rate: Option<u32>,
    },
}

fn home(context: &Context) -> Result<Client, Failure> {
    context.deployment()?.home_operator()
}

pub async fn run(command: MoveCommand, context: &Context) -> CommandResult {
    let home = home(context)?;
    let pace = match command {
        MoveCommand::Start { lost, args } => {
            let charter = context.deployment()?.charter(context.global.trust.as_deref())?;
            let revision = charter.map_or(0, |charter| charter.revision);
            return start(MoveTarget::Charter { revision }, &lost, &args, context).await;
        }
        MoveCommand::Status { wait } => {
            return follow(&home, home.call(&GetMove {}).await?, wait, context).await;
        }
        MoveCommand::Pause => MovePace { paused: true, keys_per_second: None },
        MoveCommand::Resume { rate } => MovePace { paused: false, keys_per_second: rate },
    };
    follow(&home, home.call(&PaceMove { body: pace }).await?, false, context).await
}

/// Fails while a move is unfinished, or while keys depend on `custodian`.
pub async fn require_unneeded(home: &Client, custodian: &CustodianId) -> Result<(), Failure> {
    let MoveProgress { state, needed, unproven, unmovable, .. } = home.call(&GetMove {}).await?;
    let (why, next) = if state > MoveState::Finished {
        ("a move of shares is unfinished".into(), "run `quorate move status --wait` first".into())
    } else if !needed.contains(custodian) {
        return Ok(());
    } else if unproven + unmovable > 0 {
        (
            format!(
                "keys still depend on it ({unproven} are unproven, {unmovable} could not move)"
            ),
            format!(
                "see `quorate move status`; once the policy does not name it, `quorate move start --lost {custodian} --yes` gives up its shares"
            ),
        )
    } else {
        (
            "keys still depend on it".into(),
            format!(
                "run `quorate move start --yes`; if the policy still names {custodian}, first have `quorate setup revise --replace {custodian}=NEW` accepted. Keys of deleted content under a legal hold do not move, so wait for the end of that hold"
            ),
        )
    };
    let what = format!("{custodian} cannot be removed: {why}");
    Err(Failure::new(Exit::Conflict, "custodian_needed", what, next))
}

/// Shows the plan and, with `--yes`, starts the move and follows it.
pub async fn start(
    target: MoveTarget,
    lost: &[CustodianId],
    args: &MoveArgs,
    context: &Context,
) -> CommandResult {
    let changes_policy = !matches!(target, MoveTarget::Refresh);
    let request = MoveRequest {
        id: rand::random(),
        target,
        lost: lost.iter().cloned().collect(),
        lower_fault_tolerance: args.lower_fault_tolerance,
        keys_per_second: args.rate,
    };
    let home = home(context)?;
    let plan = home.call(&PlanMove { body: request.clone() }).await?;
    context.show(&plan, || describe_plan(&plan, args.rate))?;
    if !args.yes {
        let first = if plan.obstacles.is_empty() { "" } else { "remove the obstacles and " };
        remark(format!(
            "Nothing was changed. To start the move, {first}run the command again with --yes."
        ));
        return Ok(Exit::Ok);
    }
    if !plan.obstacles.is_empty() {
        let what = format!("the move cannot start:\n  {}", plan.obstacles.join("\n  "));
        return Err(Failure::new(
            Exit::Conflict,
            "move_refused",
            what,
            "remove these obstacles, then repeat the command",
        ));
    }
    let progress = home.call(&StartMove { body: request }).await?;
    if changes_policy && !context.output.json {
        remark("Started the move. Afterwards, make a backup: see docs/operations/companies.md.");
    }
    follow(&home, progress, !args.no_wait, context).await
}

async fn follow(
    home: &Client,
    mut progress: MoveProgress,
    wait: bool,
    context: &Context,
) -> CommandResult {
    let mut shown = (Instant::now(), None);
    while wait && matches!(progress.state, MoveState::Moving | MoveState::Retiring) {
        let text = describe(&progress);
        if shown.0.elapsed() >= REPORT_EVERY && shown.1.as_ref() != Some(&text) {
            context.show(&progress, || text.clone())?;
            shown = (Instant::now(), Some(text));
        }
        tokio::time::sleep(POLL).await;
        progress = home.call(&GetMove {}).await.map_err(|e| Failure {
            next:
                "the home continues the move by itself; follow it with `quorate move status --wait`"
                    .into(),
            ..Failure::from(e)
        })?;
    }
    context.show(&progress, || describe(&progress))?;
    Ok(match progress.state {
        MoveState::Paused if wait => Exit::Conflict,
        _ if wait && progress.unmovable > 0 => Exit::Partial,
        _ => Exit::Ok,
    })
}

fn count_keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}

fn describe_plan(plan: &MovePlan, rate: u32) -> String {
    let line = |label, PlannedPolicy { id, text, keys, fault_tolerance, .. }: &PlannedPolicy| {
        let tolerance = fault_tolerance.map_or("none".into(), |n| n.to_string());
        let keys = count_keys(*keys);
        format!("{label:<5} {text}: {keys}, fault tolerance {tolerance}\n      policy {id}\n")
    };
    let mut text: String = plan.from.iter().map(|from| line("from", from)).collect();
    let time = duration(plan.to.keys.div_ceil(rate.into()));
    let rate = count_keys(rate.into());
    text += &format!("{}time  at least {time}, at {rate} a second", line("to", &plan.to));
    text + &list("warnings", plan.warnings.iter()) + &list("obstacles", plan.obstacles.iter())
}

fn describe(progress: &MoveProgress) -> String {
    let MoveProgress { policy, moved, remaining, unproven, unmovable, .. } = progress;
    let moved = count_keys(*moved);
    let left = progress.seconds_left.filter(|_| progress.waits_for.is_empty());
    let left = left.map_or_else(String::new, |seconds| format!(", {} left", duration(seconds)));
    let mut text = match progress.state {
        MoveState::None => "No move was started.".to_owned(),
        MoveState::Moving => {
            format!("Moving to {policy}: {moved} moved, {remaining} remaining{left}.")
        }
        MoveState::Paused => {
            format!("Paused the move to {policy}: {moved} moved, {remaining} remaining.")
        }
        MoveState::Retiring => {
            format!("Moved {moved} to {policy}. Old shares are being destroyed.")
        }
        MoveState::Finished => format!("Finished: moved {moved} to {policy}."),
    };
    if *unproven > 0 {
        text += &format!(
            "\n{} moved without a full check. Such a key keeps its old shares until its first read.",
            count_keys(*unproven)
        );
    }
    if *unmovable > 0 {
        text += &format!(
            "\n{} could not move, so the old custodians are still needed.",
            count_keys(*unmovable)
        );
    }
    if progress.state == MoveState::Finished {
        text += &list("declared lost, so their old shares may still exist", progress.lost.iter());
    }
    text + &list("waiting", progress.waits_for.iter()) + &list("findings", progress.findings.iter())
}
