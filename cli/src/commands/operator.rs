//! Requests to the operator planes of a cluster's nodes, and their outcomes.

use super::Context;
use quorate_client::client::Client;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_platform::join_few;
use quorate_protocol::api::operator::OperatorReply;
use quorate_protocol::operation::Operation;
use serde::Serialize;

/// The outcome of a request at one custodian or node.
#[derive(Serialize)]
pub(crate) struct Outcome {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) custodian: Option<String>,
    pub(crate) node: Option<u64>,
    pub(crate) done: bool,
    pub(crate) detail: String,
}

impl Outcome {
    pub(crate) fn at_node(node: u64, result: Result<String, Failure>) -> Self {
        let (done, detail) = detail(result);
        Self { custodian: None, node: Some(node), done, detail }
    }

    pub(crate) fn at_custodian(custodian: &str, result: Result<String, Failure>) -> Self {
        let (done, detail) = detail(result);
        Self { custodian: Some(custodian.to_owned()), node: None, done, detail }
    }

    pub(crate) fn line(&self) -> String {
        match (&self.custodian, self.node) {
            (Some(name), _) => format!("{name}: {}", self.detail),
            (None, Some(id)) => format!("node {id}: {}", self.detail),
            (None, None) => self.detail.clone(),
        }
    }
}

fn detail(result: Result<String, Failure>) -> (bool, String) {
    (result.is_ok(), result.unwrap_or_else(|e| e.what))
}

/// The exit code for all, none or some of the requests having succeeded.
pub(crate) fn exit_of(all: &[Outcome]) -> Exit {
    match all.iter().filter(|o| o.done).count() {
        n if n == all.len() => Exit::Ok,
        0 => Exit::Conflict,
        _ => Exit::Partial,
    }
}

/// Prints one line for each outcome.
pub(crate) fn show(all: &[Outcome], context: &Context) -> CommandResult {
    context.show(&all, || all.iter().map(Outcome::line).collect::<Vec<_>>().join("\n"))?;
    Ok(exit_of(all))
}

/// Sends a request to the cluster's leader and prints the result.
pub(crate) async fn operate(
    cluster: &str,
    operation: &impl Operation<Reply = OperatorReply>,
    context: &Context,
) -> CommandResult {
    let done = context.deployment()?.checked_operator(cluster).await?.call(operation).await?;
    context.done(&done, || with_entry(&done))
}

pub(crate) fn with_entry(done: &OperatorReply) -> String {
    let entry = done.entry.map_or_else(String::new, |entry| format!(" (log entry {entry})"));
    format!("{}{entry}", done.detail)
}

/// Asks every node of a cluster: the answers, and why the others did not answer.
///
/// # Errors
/// If no node answers.
pub(crate) async fn ask_each<O: Operation>(
    cluster: &str,
    operation: &O,
    context: &Context,
) -> Result<(Vec<(Client, O::Reply)>, Vec<Failure>), Failure> {
    let clients = context.deployment()?.checked_operator_of_each(cluster).await?;
    let answers = join_few(clients.iter().map(|client| client.call(operation))).await;
    let (mut answered, mut missing) = (Vec::new(), Vec::new());
    for (client, answer) in clients.into_iter().zip(answers) {
        match answer {
            Ok(answer) => answered.push((client, answer)),
            Err(e) => missing.push(Failure::from(e)),
        }
    }
    if answered.is_empty() {
        let nobody = || Failure::usage(format!("{cluster} has no nodes"), "correct client.toml");
        return Err(missing.into_iter().next().unwrap_or_else(nobody));
    }
    Ok((answered, missing))
}

/// Returns the answer of the node with the longest log.
pub(crate) async fn newest<O: Operation>(
    custodian: &str,
    operation: &O,
    position: impl Fn(&O::Reply) -> u64,
    context: &Context,
) -> Result<O::Reply, Failure> {
    let (answers, _) = ask_each(custodian, operation, context).await?;
    let newest = answers.into_iter().map(|(_, answer)| answer).max_by_key(position);
    newest.ok_or_else(|| Failure::usage("no node answered", "check that the custodian runs"))
}
