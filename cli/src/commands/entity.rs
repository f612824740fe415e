//! Commands for a company's nodes and CA. They need its root keys.

use crate::commands::Context;
use crate::commands::args::slot_kind;
use crate::commands::passphrase::NewKeyArgs;
use crate::prompt::require_consent;
use quorate_authz::unlock::{SlotKind, propose_command};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::NodeId;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::descriptor::{Body, parse_contact};
use quorate_deployment::pki::enrolment::{FirstStart, NodeRequest, TOKEN_HOURS};
use quorate_deployment::pki::entity::{Entity, EntityError, NEXT_IDENTITY_KEY, NodeSpec};
use quorate_deployment::pki::files::{self, Access};
use quorate_deployment::pki::trust::bundle::Bundle;
use quorate_deployment::pki::trust::revisions::is_former_file;
use quorate_terminal::output::{remark, time};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum EntityCommand {
    /// Announce a new node under an unused id, and write its token
    NewNode(NodeChange),
    /// Give a node a new address, and write its token. It keeps its id and its data
    MoveNode(MoveArgs),
    /// Allow a kind of key slot for good, and configure new nodes for it
    AllowSlot(AllowSlotArgs),
    /// Change how the other companies reach your operators
    SetContact {
        /// The company's directory, with ca.key and identity.key
        dir: PathBuf,
        #[command(flatten)]
        change: ContactChange,
    },
    /// Bring an old copy of the company's directory up to date, from signed descriptors
    CatchUp {
        /// The old copy, with ca.key and identity.key
        dir: PathBuf,
        /// The files trust/*.json of a running node of any company
        #[arg(required = true)]
        descriptors: Vec<PathBuf>,
    },
    /// Write a fresh token for a node, for `quorate-node enrol`
    Token {
        /// The company's directory, with ca.key and identity.key
        dir: PathBuf,
        /// The node
        #[arg(long = "node", value_name = "ID")]
        node: NodeId,
        /// The output of `quorate-node prepare`, if the node has a new key. That ends its old key
        #[arg(long)]
        request: Option<NodeRequest>,
    },
    /// Replace the CA. All nodes enrol again, and the other companies accept a revised charter
    ReplaceCa(ReplaceCaArgs),
}

#[derive(Debug, clap::Args)]
pub struct ReplaceCaArgs {
    /// The company's directory, with ca.key and identity.key
    dir: PathBuf,
    /// Confirm: the old CA's key is overwritten
    #[arg(long, required = true)]
    yes: bool,
    /// Make another CA although your last one is not yet in the charter. A revision with that one becomes useless
    #[arg(long)]
    again: bool,
    /// Replace the identity key too, because it is stolen or lost. This needs neither old key
    #[arg(long)]
    new_identity: bool,
    #[command(flatten)]
    new_key: NewKeyArgs,
}

#[derive(Debug, clap::Args)]
pub struct NodeChange {
    /// The company's directory, with ca.key and identity.key
    dir: PathBuf,
    /// The node's id, and the output of `quorate-node prepare` on its machine
    #[arg(long = "node", value_name = "ID=REQUEST", value_parser = parse_node)]
    node: (NodeId, NodeRequest),
    /// Do not contact the running nodes; `quorate setup push` does that later
    #[arg(long)]
    no_push: bool,
}

#[derive(Debug, clap::Args)]
pub struct MoveArgs {
    /// The company's directory, with ca.key and identity.key
    dir: PathBuf,
    /// The node's id, and the output of `quorate-node prepare` on its machine; separate several by commas
    #[arg(long = "node", value_name = "ID=REQUEST", value_parser = parse_node, value_delimiter = ',', required = true)]
    nodes: Vec<(NodeId, NodeRequest)>,
    /// Do not contact the running nodes; `quorate setup push` does that later
    #[arg(long)]
    no_push: bool,
    /// Make exactly these nodes a new, empty cluster for `quorate home restore`; implies --no-push
    ///
    /// On a machine that was a node before, stop the node first. It keeps its passphrase, so prepare it without
    /// --passphrase.
    #[arg(long)]
    restore: bool,
    /// Make exactly these nodes a new, empty cluster, if you replace machines before any node has run; implies --no-push
    #[arg(long, conflicts_with = "restore")]
    new_cluster: bool,
}

#[derive(Debug, clap::Args)]
pub struct AllowSlotArgs {
    /// The company's directory, with ca.key and identity.key
    dir: PathBuf,
    /// One of passphrase, shares, command, pkcs11 and key-file
    #[arg(value_parser = slot_kind)]
    kind: SlotKind,
    /// Allow key files without a question
    #[arg(long)]
    yes: bool,
    /// Do not contact the running nodes; `quorate setup push` does that later
    #[arg(long)]
    no_push: bool,
}

#[derive(Debug, clap::Args)]
pub struct ContactChange {
    /// A phone number, an address or a URL. The other companies' statuses and alerts show it
    ///
    /// It has up to 200 printable ASCII characters, without double quotes, backslashes or angle brackets.
    #[arg(value_parser = parse_contact, required_unless_present = "remove")]
    contact: Option<String>,
    /// Publish no contact
    #[arg(long, conflicts_with = "contact")]
    remove: bool,
    /// Only sign the change; `quorate setup push` or `quorate identity publish` sends it later
    #[arg(long)]
    pub(crate) no_push: bool,
}

impl ContactChange {
    /// Signs the next revision of the descriptor, unless it already has this contact.
    pub(crate) fn sign(&self, entity: &mut Entity) -> Result<Vec<EntityError>, Failure> {
        let contact = self.contact.clone().filter(|_| !self.remove);
        if entity.descriptor.contact == contact {
            return Ok(Vec::new());
        }
        entity.publish(Body { contact, ..(*entity.descriptor).clone() }).map_err(failed)
    }
}

pub(crate) fn report_contact(own: &Descriptor, context: &Context) -> CommandResult {
    context.done(&json!({"contact": own.contact, "revision": own.revision}), || {
        match &own.contact {
            Some(contact) => format!("Set the contact of {} to {contact}.", own.id),
            None => format!("Removed the contact of {}.", own.id),
        }
    })
}

fn parse_node(text: &str) -> Result<(NodeId, NodeRequest), String> {
    let usage = "write ID=REQUEST, with the output of `quorate-node prepare HOST`; ids start at 1";
    let (id, request) = text.split_once('=').ok_or(usage)?;
    let id = id.parse().ok().filter(|id| *id > 0).ok_or(usage)?;
    Ok((id, request.parse::<NodeRequest>().map_err(|e| e.to_string())?))
}

/// Reports the nodes' directories that could not be updated.
pub(crate) fn warn_skipped(skipped: &[EntityError], remedy: &str) {
    for error in skipped {
        remark(format!(
            "warning: skipped {error}; if that node stays in use, repair its directory and {remedy}"
        ));
    }
}

pub(crate) fn failed(e: impl std::fmt::Display) -> Failure {
    let next = "fix the error and run the command again";
    Failure::new(Exit::Failed, "entity", e.to_string(), next)
}

fn node_failure(entity: &Entity, error: EntityError) -> Failure {
    let EntityError::NoNode { .. } = error else { return failed(error) };
    let (role, dir) = (entity.descriptor.role, entity.dir.display());
    let next = format!(
        "name one of them; if {dir} is an old copy, first run `quorate {role} catch-up {dir} FILE...` with trust/*.json of any company's running node"
    );
    Failure { next, ..failed(error) }
}

/// Names the files on other machines that have the former addresses of the company's nodes.
pub(crate) fn outdated_copies(entity: &Entity) -> Result<String, Failure> {
    let (dir, local) = (entity.dir.display(), entity.local_operator().map(|person| person.number));
    let mut text = format!("\nWhen all nodes are in place:\n  Renew the offline copies of {dir}.");
    let mut people = entity.people().map_err(failed)?;
    people.retain(|person| Some(person.number) != local && !entity.has_revoked(person));
    if !people.is_empty() {
        let names = Vec::from_iter(people.into_iter().map(|person| person.name)).join(", ");
        text += &format!(
            "\n  Give {names} the new addresses: `quorate --deployment {dir} person renew NAME`, then `person install` on their machines."
        );
    }
    if entity.descriptor.role == ClusterRole::Home {
        text += &format!("\n  Give users the new `endpoints` in {dir}/client.toml.");
    }
    Ok(text)
}

/// The entity in `dir`, which must have this role.
pub(crate) fn open(role: ClusterRole, dir: &Path) -> Result<Entity, Failure> {
    let next = "name the entity's own directory, which has ca.key and identity.key";
    if !dir.is_dir() {
        let what = format!("there is no directory {}", dir.display());
        let next = "give the path of the company's directory, not its name; it has ca.key and identity.key";
        return Err(Failure::new(Exit::Failed, "entity", what, next));
    }
    let entity =
        Entity::open(dir).map_err(|e| Failure::new(Exit::Failed, "entity", e.to_string(), next))?;
    if entity.descriptor.role != role {
        let what = format!("{} belongs to a {}", dir.display(), entity.descriptor.role);
        return Err(Failure::usage(what, next));
    }
    Ok(entity)
}

pub(crate) async fn run(
    role: ClusterRole,
    command: EntityCommand,
    context: &Context,
) -> CommandResult {
    match command {
        EntityCommand::NewNode(change) => new_node(role, change, context).await,
        EntityCommand::MoveNode(args) => move_nodes(role, args, context).await,
        EntityCommand::AllowSlot(args) => allow_slot(role, args, context).await,
        EntityCommand::SetContact { dir, change } => {
            let mut entity = open(role, &dir)?;
            require_charter(&entity)?;
            let skipped = change.sign(&mut entity)?;
            announce(&entity, &skipped, change.no_push, context).await?;
            report_contact(&entity.descriptor, context)
        }
        EntityCommand::CatchUp { dir, descriptors } => catch_up(role, &dir, &descriptors, context),
        EntityCommand::Token { dir, node, request } => {
            let mut entity = open(role, &dir)?;
            require_charter(&entity)?;
            let mut next = "";
            if let Some(request) = request {
                // A push would cut the node off. It spreads the descriptor itself, once it is enrolled.
                let skipped =
                    entity.rekey_node(node, request).map_err(|e| node_failure(&entity, e))?;
                warn_skipped(&skipped, "run `quorate setup push`");
                next = "\nThat ends its earlier keys. Until then, this directory refuses the node, and any command that pushes from here cuts it off.\nEnrol several nodes in the order in which you made their tokens.";
            }
            report_token(&entity, node, &format!("Wrote a token for node {node}."), next, context)
        }
        EntityCommand::ReplaceCa(args) => replace_ca(role, args, context),
    }
}

/// Refuses to make a token with which a node could not start.
fn require_charter(entity: &Entity) -> Result<(), Failure> {
    if entity.accepted().map_err(failed)?.charter.is_some() {
        return Ok(());
    }
    let (name, dir) = (&entity.descriptor.id, entity.dir.display());
    let next = format!("run `quorate --deployment {dir} setup status` to see the next step");
    Err(Failure::new(Exit::Failed, "entity", format!("{name} has accepted no charter yet"), next))
}

/// Sends the new descriptor to the company's nodes, which pass it on to the other companies.
async fn announce(
    entity: &Entity,
    skipped: &[EntityError],
    no_push: bool,
    context: &Context,
) -> Result<(), Failure> {
    warn_skipped(skipped, "run `quorate setup push`");
    super::setup::write_client_file(entity)?;
    if no_push {
        return Ok(());
    }
    // The token has the descriptor too, and it is needed most when no node runs.
    match super::setup::push_bundle(&entity.dir, context).await {
        Ok(lines) => lines.into_iter().for_each(remark),
        Err(e) => remark(format!(
            "warning: {}; when the nodes run, use `quorate --deployment {} setup push`",
            e.what,
            entity.dir.display()
        )),
    }
    Ok(())
}

fn report_token(
    entity: &Entity,
    node: NodeId,
    done: &str,
    next: &str,
    context: &Context,
) -> CommandResult {
    let token = entity.write_token(node).map_err(|e| node_failure(entity, e))?;
    let address = entity.descriptor.endpoints.get(&node);
    let end_ms = entity.key_end_ms(node).map_err(failed)?;
    let value = json!({ "node": node, "address": address, "token": token, "key_end_ms": end_ms });
    context.done(&value, || {
        format!(
            "{done}\nIts issuing key ends on {}.\nWithin {TOKEN_HOURS} hours, copy {} to the node and run there: quorate-node enrol node-{node}.token{next}",
time(end_ms), token.display()
        )
    })
}

async fn move_nodes(role: ClusterRole, args: MoveArgs, context: &Context) -> CommandResult {
    let MoveArgs { dir, mut nodes, no_push, restore, new_cluster } = args;
    let first_start =
        restore.then_some(FirstStart::Restore).or(new_cluster.then_some(FirstStart::New));
    if restore && role != ClusterRole::Home {
        let next = "replace a lost custodian as docs/operations/companies.md says";
        return Err(Failure::usage("only a home can be restored", next));
    }
    nodes.sort_by_key(|(id, _)| *id);
    if nodes.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return Err(Failure::usage("a node is named twice", "give each machine its own id"));
    }
    let nodes = Vec::from_iter(nodes.into_iter().map(|(id, r)| NodeSpec::of_request(role, id, r)));
    let mut entity = open(role, &dir)?;
    let skipped = entity.move_nodes(&nodes, first_start).map_err(|e| node_failure(&entity, e))?;
    announce(&entity, &skipped, no_push || first_start.is_some(), context).await?;
    let mut closing = outdated_copies(&entity)?;
    if restore {
        let ids = Vec::from_iter(nodes.iter().map(|node| node.id.to_string())).join(", ");
        closing = format!(
            "\nThe new cluster has exactly these nodes: {ids}. When they run, use `quorate home restore`.{closing}"
        );
    }
    for (count, NodeSpec { id, peer, .. }) in (1..).zip(&nodes) {
        let next = if count == nodes.len() { closing.as_str() } else { "" };
        report_token(&entity, *id, &format!("Moved node {id} to {peer}."), next, context)?;
    }
    Ok(Exit::Ok)
}

async fn allow_slot(role: ClusterRole, args: AllowSlotArgs, context: &Context) -> CommandResult {
    let (mut entity, kind) = (open(role, &args.dir)?, args.kind);
    require_charter(&entity)?;
    let mut body = (*entity.descriptor).clone();
    if kind == SlotKind::KeyFile && !body.allows_key_file() {
        let risk =
            "a stolen disk then has a node's keys, and all statuses and audits say so for good";
        require_consent(args.yes, risk)?;
    }
    body.key_slots = body.key_slots.with_first(&[kind]);
    let skipped = entity.publish(body).map_err(failed)?;
    announce(&entity, &skipped, args.no_push, context).await?;
    let own = &entity.descriptor;
    context.done(&json!({"key_slots": own.key_slots, "revision": own.revision}), || {
        format!("Allowed the kind {kind} at {}. New nodes are configured for it.", own.id)
    })
}

fn catch_up(role: ClusterRole, dir: &Path, files: &[PathBuf], context: &Context) -> CommandResult {
    let (mut entity, next) = (open(role, dir)?, "name all files trust/*.json of a running node");
    let all: Result<Vec<_>, _> = files
        .iter()
        .filter(|path| !is_former_file(path))
        .map(|path| Descriptor::load(path))
        .collect();
    let (all, name) = (all.map_err(|e| Failure::usage(e, next))?, entity.descriptor.id.clone());
    if all.iter().all(|descriptor| descriptor.id != name) {
        return Err(Failure::usage(format!("no file is the descriptor of {name}"), next));
    }
    let mut skipped = Vec::new();
    for own in all.iter().filter(|descriptor| descriptor.id == name) {
        skipped.extend(entity.catch_up(own).map_err(failed)?);
    }
    skipped.extend(entity.catch_up_with_others(&all).map_err(failed)?);
    warn_skipped(&skipped, "run `quorate setup push`");
    super::setup::write_client_file(&entity)?;
    let own = &entity.descriptor;
    if entity.authority().cert_pem() != own.ca_pem {
        remark(format!(
            "warning: this copy lacks the key of the present CA; use a later copy, or run `quorate {role} replace-ca`"
        ));
    }
    context.done(&json!({"revision": own.revision, "nodes": own.endpoints}), || {
        let nodes = own.endpoints.iter().map(|(id, at)| format!("\n  node {id} at {at}"));
        let (revision, nodes) = (own.revision, String::from_iter(nodes));
        format!("Caught up with revision {revision} of the descriptor of {name}:{nodes}")
    })
}

async fn new_node(role: ClusterRole, change: NodeChange, context: &Context) -> CommandResult {
    let NodeChange { dir, node: (id, request), no_push } = change;
    let (mut entity, node) = (open(role, &dir)?, NodeSpec::of_request(role, id, request));
    require_charter(&entity)?;
    let like = entity.node_settings().map_err(failed)?;
    let skipped = entity.add_node(&node, &like).map_err(failed)?;
    announce(&entity, &skipped, no_push, context).await?;
    let (cluster, address) = (&entity.descriptor.id, &node.peer);
    let approval = match role {
        ClusterRole::Custodian => {
            let propose = propose_command(cluster, &format!("approve-node {id} FINGERPRINT"));
            format!(
                "\nThe officers must decide {propose}, with the new node's transfer key from `quorate custodian keys show {cluster}`."
            )
        }
        _ => String::new(),
    };
    let next = format!(
        "{approval}\nThen run: quorate --deployment {} cluster add-node {cluster} --node {id} --address {address}{}",
        dir.display(),
        outdated_copies(&entity)?
    );
    report_token(&entity, id, &format!("Created node {id} at {address}."), &next, context)
}

/// Returns whether `replace-ca` has made a CA, or an identity key, that is in no accepted charter.
fn is_pending(dir: &Path, own: &Descriptor, new_identity: bool) -> Result<bool, Failure> {
    let accepted = Bundle::accepted(&dir.join("trust"), own)?;
    let listed = accepted.charter.as_ref().and_then(|charter| charter.members.get(&own.id));
    Ok(match (listed, new_identity) {
        (Some(listed), true) => listed.identity_key != own.identity_key,
        (Some(listed), false) => listed.ca_pem != own.ca_pem,
        (None, true) => !own.former_identities.is_empty(),
        (None, false) => {
            (1..own.revision).any(|n| dir.join(format!("descriptor-{n}.json")).exists())
        }
    })
}

fn replace_ca(role: ClusterRole, args: ReplaceCaArgs, context: &Context) -> CommandResult {
    let (dir, descriptor) = (&args.dir, args.dir.join("descriptor.json"));
    let next = format!("give the path of the {role}'s own directory");
    let own = Descriptor::load(&descriptor).map_err(|e| Failure::usage(e, next.clone()))?;
    if own.role != role {
        return Err(Failure::usage(format!("{} belongs to a {}", dir.display(), own.role), next));
    }
    // This file tells an interrupted command, which starts over, from a finished one.
    let marker = dir.join("replace-ca.unfinished");
    let (entity, done) = if args.again
        || marker.exists()
        || !is_pending(dir, &own, args.new_identity)?
    {
        let (entity, skipped) = if args.new_identity {
            let root = args.new_key.protection(&dir.join(NEXT_IDENTITY_KEY), &mut Vec::new())?;
            files::replace(&marker, b"", Access::Public)?;
            Entity::replace_identity(dir, &root).map_err(failed)?
        } else {
            let mut entity = open(role, dir)?;
            files::replace(&marker, b"", Access::Public)?;
            let skipped = entity.replace_ca().map_err(failed)?;
            (entity, skipped)
        };
        warn_skipped(&skipped, "enrol it with a new key");
        entity.reissue_local_operator().map_err(failed)?;
        std::fs::remove_file(&marker).map_err(|e| Failure::file("remove", &marker, &e))?;
        (entity, "Replaced the CA and operator.crt.")
    } else {
        let done = "Changed nothing: the CA is already replaced. For another one, add --again. Otherwise finish these steps.";
        (open(role, dir)?, done)
    };
    let (fingerprint, mut done, mut option) =
        (entity.descriptor.fingerprint(), done.to_owned(), String::new());
    if args.new_identity {
        done += &format!(
            "\nThe new identity key has the fingerprint {fingerprint}. Read it to the other companies by phone, and follow docs/operations/keys.md."
        );
        option = format!(" --new-identity {fingerprint}");
    }
    let mut remote = entity.descriptor.endpoints.clone();
    remote.retain(|id, _| !entity.is_local(*id));
    let value =
        json!({ "descriptor": descriptor, "fingerprint": fingerprint, "nodes_to_enrol": remote });
    context.done(&value, || {
        let steps = remote.iter().map(|(id, address)| {
            format!(
                "\nOn node {id}: quorate-node prepare {address} --new-key{option}\n  \
                 here: quorate {role} token {} --node {id} --request REQUEST\n  \
                 on node {id}: quorate-node enrol node-{id}.token",
                dir.display()
            )
        });
        format!(
            "{done}\nOther people need `quorate person renew NAME`.\n\
             Send {} to the home, which runs `quorate setup revise descriptor.json`. All companies accept that revision.{}",
            descriptor.display(),
            steps.collect::<String>()
        )
    })
}
