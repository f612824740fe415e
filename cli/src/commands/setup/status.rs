//! `setup status`: who waits for whom, and their next command.

use super::company::{Company, PROPOSED_FILE, SetupPlan, directory};
use super::production::{self, ProductionCheck};
use super::push::fetch_descriptors;
use crate::commands::Context;
use quorate_client::client::{Client, ClientOptions};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::charter::Charter;
use quorate_platform::join_few;
use quorate_protocol::api::audit::GetCharter;
use quorate_protocol::api::moves::{GetMove, MoveState};
use quorate_protocol::api::officers::CharterView;
use quorate_protocol::api::operator::{GetHomeStatus, GetNodeStatus, GetTrust, OperatorStatus};
use serde::Serialize;
use serde_json::json;
use std::time::Duration;

const POLL: Duration = Duration::from_secs(2);
/// Each node is asked once: `--wait` repeats the whole round.
pub(super) const ONE_ATTEMPT: ClientOptions =
    ClientOptions { attempt_ms_max: 5_000, connect_ms_max: 3_000, attempts_max: 1 };
const ENROL: &str = "if its nodes have run before, see `quorate status`. Otherwise `quorate setup accept CHARTER` if that is not done, then `quorate-node enrol TOKEN` on each node. Unlock nodes that are locked. For a custodian that is gone for good, the home runs `quorate setup revise --lost NAME`";
const NEW_CA: &str = "if it has a new CA, it enrols all its nodes again, the home runs `quorate setup revise` with its descriptor.json, and everybody accepts that. Otherwise find out who answers at this address";
const BEHIND: &str = "you are behind: get that revision, and accept it. In a person's directory, install a new file from `quorate person renew NAME`";
const MERGE: &str = "there are two charters with one number: call all companies. Then a home runs `quorate setup revise --merge CHARTER` with the one that it has not accepted, and everybody accepts the result";
const ACCEPT: &str = "its officers run `quorate officer accept CHARTER`, then its operator `quorate setup accept CHARTER`";

#[derive(Debug, clap::Args)]
pub struct SetupStatusArgs {
    /// Wait until nothing is left to do, or until it is your turn
    #[arg(long)]
    wait: bool,
}

/// How far one company has come.
#[derive(Clone, PartialEq, Serialize)]
struct Standing {
    name: String,
    state: String,
    /// Absent if the company has nothing left to do.
    next: Option<String>,
    /// How to reach the company's operators, if it was asked and has published that.
    #[serde(skip_serializing_if = "Option::is_none")]
    contact: Option<String>,
    /// Whether only a command of the caller can change it.
    is_your_turn: bool,
}

impl Standing {
    fn done(name: &str, state: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            state: state.into(),
            next: None,
            contact: None,
            is_your_turn: false,
        }
    }

    fn waits(name: &str, state: impl Into<String>, next: impl Into<String>) -> Self {
        Self { next: Some(next.into()), ..Self::done(name, state) }
    }

    fn your_turn(name: &str, state: impl Into<String>, next: impl Into<String>) -> Self {
        Self { is_your_turn: true, ..Self::waits(name, state, next) }
    }
}

pub(super) async fn run(args: &SetupStatusArgs, context: &Context) -> CommandResult {
    let mut shown = Vec::new();
    loop {
        let company = Company::load_for_viewing(directory(context)?)?;
        let all = standings(&company).await?;
        let is_complete = all.iter().all(|standing| standing.next.is_none());
        if all != shown {
            let charter = company.accepted.charter.as_ref();
            let (revision, hash) = charter.map(|c| (c.revision, c.hash())).unzip();
            let checks = match is_complete {
                true => production::check(&company, ONE_ATTEMPT).await,
                false => Vec::new(),
            };
            let value = json!({"revision": revision, "hash": hash, "complete": is_complete, "parties": all, "production": checks});
            context.show(&value, || describe(&all, &checks, is_complete))?;
        }
        if is_complete || !args.wait {
            return Ok(Exit::Ok);
        }
        if all.iter().any(|standing| standing.is_your_turn) {
            let what = "stopped waiting, because the set-up needs a command from you";
            return Err(Failure::new(Exit::Conflict, "your_turn", what, "see the lines above"));
        }
        shown = all;
        tokio::time::sleep(POLL).await;
    }
}

fn describe(all: &[Standing], checks: &[ProductionCheck], is_complete: bool) -> String {
    let line = |Standing { name, state, next, contact, .. }: &Standing| match (next, contact) {
        (Some(next), Some(at)) => format!("{name}: {state}\n  next: {next}\n  contact: {at}\n"),
        (Some(next), None) => format!("{name}: {state}\n  next: {next}\n"),
        (None, _) => format!("{name}: {state}\n"),
    };
    let summary =
        if is_complete { "The set-up is complete." } else { "The set-up is not complete." };
    all.iter().map(line).collect::<String>() + &production::describe(checks) + summary
}

async fn standings(company: &Company) -> Result<Vec<Standing>, Failure> {
    let (own, proposed) = (&company.own, company.proposed()?);
    let mut all = Vec::from_iter(proposed.iter().map(|charter| {
        let path = company.dir.join(PROPOSED_FILE);
        let next = format!(
            "send it to everybody, and during the call run `quorate setup accept {}`",
            path.display()
        );
        Standing::your_turn(&own.id, format!("has written revision {}", charter.revision), next)
    }));
    let Some(charter) = &company.accepted.charter else {
        return if all.is_empty() { before_charter(company) } else { Ok(all) };
    };
    if company.has_unlisted_ca() && proposed.is_none() {
        let next = match own.role {
            ClusterRole::Home => "`quorate setup revise`".into(),
            _ => format!("send descriptor.json to the home; with the home's revision, {ACCEPT}"),
        };
        all.push(Standing::your_turn(&own.id, "has a new CA, which the charter lacks", next));
    }
    let has_nodes = own.role != ClusterRole::Authority;
    let fetched = if has_nodes { fetch_descriptors(company).await } else { Ok(()) };
    let trusted = company.trusted()?;
    let members: Vec<_> = charter.members.keys().filter_map(|name| trusted.get(name)).collect();
    let answers = join_few(members.iter().map(|member| ask(member, charter))).await;
    if has_nodes {
        // Homes move their keys independently of each other.
        let is_done = |it: &Standing| charter.home(&it.name).is_some() || it.next.is_none();
        let are_others_done = answers.iter().all(is_done);
        let tasks = match fetched {
            Ok(()) => own_tasks(company, charter, are_others_done).await,
            Err(e) => Err(e),
        };
        all.extend(tasks.unwrap_or_else(|e| {
            vec![Standing::waits(&own.id, format!("operator plane: {}", e.what), e.next)]
        }));
    }
    all.extend(answers);
    Ok(all)
}

fn before_charter(company: &Company) -> Result<Vec<Standing>, Failure> {
    let name = &company.own.id;
    if !SetupPlan::load(&company.dir)?.invitation.is_empty() {
        let next = format!(
            "send {name}.answer to the home; with its charter, run `quorate setup accept CHARTER`"
        );
        return Ok(vec![Standing::your_turn(name, "waits for the charter", next)]);
    }
    let join = "`quorate setup join INVITATION NAME`, and send you the answer";
    let invited = SetupPlan::load(&company.dir)?.custodians().into_iter();
    let invited = invited.map(|id| Standing::waits(id.as_str(), "is invited", join));
    let state = "waits for their answers, and for that of an identity authority";
    Ok(invited
        .chain([Standing::your_turn(name, state, "`quorate setup charter *.answer`")])
        .collect())
}

/// Asks the company's own nodes for what only its operator can see.
async fn own_tasks(
    company: &Company,
    charter: &Charter,
    are_others_done: bool,
) -> Result<Vec<Standing>, Failure> {
    let (name, mut tasks) = (&company.own.id, Vec::new());
    let nodes = company.deployment()?.operator(name)?;
    let installed = nodes.call(&GetTrust {}).await?.charter.map_or(0, |known| known.number);
    if installed > charter.revision {
        let state = format!("its nodes have revision {installed}");
        return Ok(vec![Standing::your_turn(name, state, BEHIND)]);
    }
    if installed < charter.revision {
        let state = format!("its nodes lack revision {}", charter.revision);
        tasks.push(Standing::waits(name, state, "`quorate setup push`"));
    }
    let status = nodes.call(&GetNodeStatus {}).await?;
    tasks.extend(nodes_to_add(&company.own, &status));
    if company.own.role == ClusterRole::Custodian {
        return Ok(tasks);
    }
    let policy = &charter.policy().policy;
    if nodes.call(&GetHomeStatus {}).await?.policy.id != policy.id() {
        let state = "still uses the former policy";
        tasks.push(match are_others_done {
            true => Standing::your_turn(name, state, "`quorate move start`"),
            false => Standing::waits(name, state, "wait for the custodians, then start the move"),
        });
    } else if !matches!(nodes.call(&GetMove {}).await?.state, MoveState::None | MoveState::Finished)
    {
        tasks.push(Standing::waits(name, "is moving keys", "`quorate move status`"));
    } else {
        let members = charter.members.values().filter_map(Descriptor::custodian);
        tasks.extend(members.filter(|id| !policy.custodians().contains(id)).map(|id| {
            let when = if charter.homes().count() > 1 { " once all homes say so" } else { "" };
            let next =
                format!("to end its membership{when}, run `quorate setup revise --remove {id}`");
            Standing::done(name, format!("uses a policy without {id}; {next}"))
        }));
    }
    Ok(tasks)
}

/// Lists the nodes in the company's descriptor that have no vote in its cluster.
fn nodes_to_add(own: &Descriptor, status: &OperatorStatus) -> Vec<Standing> {
    let voters = Vec::from_iter(status.groups.iter().flat_map(|group| &group.voters));
    // A node that is not added knows no voters, so it can only speak for itself.
    let is_outside =
        |id: &u64| if voters.is_empty() { *id == status.node } else { !voters.contains(&id) };
    let name = &own.id;
    let task = |(id, address)| {
        let next = format!(
            "if it has run before, check its volume. Otherwise, once it is enrolled, `quorate cluster add-node {name} --node {id} --address {address}`. If it is gone for good, revoke it"
        );
        Standing::waits(name, format!("node {id} is not a voter of the cluster"), next)
    };
    let nodes = own.endpoints.iter().filter(|(id, _)| !own.removed_nodes.contains(id));
    nodes.filter(|(id, _)| is_outside(id)).map(task).collect()
}

/// Asks each node of a member on its public plane.
async fn ask(member: &Descriptor, charter: &Charter) -> Standing {
    let name = &member.id;
    if member.custodian().is_some_and(|id| charter.lost.contains(&id)) {
        return Standing::done(name, "is declared lost");
    }
    let ask_node = async |address: String| {
        let (url, ca) = ([format!("https://{address}")], member.ca_pem.as_bytes());
        let answer = match Client::new(&url, ca, None, ONE_ATTEMPT) {
            Ok(node) if member.role == ClusterRole::Home => ask_home(&node, name).await,
            Ok(node) => ask_custodian(&node, name, charter).await,
            Err(e) => Err(Failure::internal(e)),
        };
        answer.unwrap_or_else(|e| {
            // The HTTP client reports TLS errors only as text.
            if ["BadSignature", "UnknownIssuer"].iter().any(|error| e.what.contains(error)) {
                let state = format!("{address} has a certificate from another CA");
                return Standing::waits(name, state, NEW_CA);
            }
            Standing::waits(name, format!("no answer from {address} ({})", e.what), ENROL)
        })
    };
    let addresses = member.addresses(|ports| ports.client.or(ports.audit));
    let nodes = join_few(addresses.into_iter().map(ask_node)).await;
    let slowest = nodes.into_iter().min_by_key(|node| node.next.is_none());
    let mut standing = slowest.unwrap_or_else(|| Standing::done(name, "has no node to ask"));
    standing.contact.clone_from(&member.contact);
    standing
}

async fn ask_home(node: &Client, name: &str) -> Result<Standing, Failure> {
    Ok(match node.availability().await?.available {
        true => Standing::done(name, "serves users"),
        false => Standing::waits(
            name,
            "waits for its other nodes, or for custodians",
            "`quorate status` there",
        ),
    })
}

/// Returns whether `charter` has an ancestor with the number of `known`, but not `known` itself.
pub(super) fn is_on_other_branch(charter: &Charter, known: &CharterView) -> bool {
    charter.hash_of(known.number).is_some()
        && !known.hash.parse().is_ok_and(|hash| charter.includes(known.number, hash))
}

async fn ask_custodian(node: &Client, name: &str, charter: &Charter) -> Result<Standing, Failure> {
    let answer = node.call(&GetCharter {}).await?;
    let details = format!("`quorate custodian status {name}` there");
    let Some(known) = answer.in_effect else {
        return Ok(Standing::waits(
            name,
            "has a node that is starting, locked or not yet added",
            details,
        ));
    };
    let state = format!("has revision {} in effect", known.number);
    Ok(if known.hash == charter.hash().to_string() {
        match answer.is_ready {
            true => Standing::done(name, state),
            false => {
                Standing::waits(name, format!("{state}, but has not loaded its keys"), details)
            }
        }
    } else if known.number > charter.revision {
        Standing::your_turn(name, state, BEHIND)
    } else if is_on_other_branch(charter, &known) {
        Standing::your_turn(name, format!("{state}, but ANOTHER one than you"), MERGE)
    } else if answer.is_waiting {
        Standing::waits(name, format!("{state}; a later one waits for cosignatures"), details)
    } else {
        Standing::waits(name, state, ACCEPT)
    })
}
