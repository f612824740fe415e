//! `unlock`, `lock` and `keys` of `quorate home` and `quorate custodian`.
//!
//! This machine derives a slot's unlock key from the passphrase, which never leaves it. Share files
//! are read and written with mode 0600.

use crate::commands::Context;
use crate::commands::accounts::secrets::{PassphraseSource, passphrase, read_share, wrong};
use crate::commands::operator::{Outcome, show};
use quorate_authz::officers::KeyHash;
use quorate_authz::unlock::{
    Gathering, HeldShare, KeyProvider, Passphrase, PassphraseParams, Provider, SlotPublic,
    approval_steps,
};
use quorate_client::client::{Client, ClientError, ClientOptions};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::crypto::seal::Place;
use quorate_core::types::{CustodianId, Secret};
use quorate_platform::join_few;
use quorate_protocol::api::keys::{
    CancelCeremony, CollectRequest, ConfirmRequest, FetchShare, GetKeys, KeyKindName, KeysReply,
    KeysView, LockNode, LockRequest, NamedRequest, OpenRequest, OpenSlot, ProviderName, Purpose,
    PutSlot, RekeyRequest, RekeyView, RemoveSlot, RotateKey, RotateRequest, SecretText, SlotView,
    VerifyShare,
};
use quorate_protocol::api::operator::{FreezeRequest, FreezeShares};
use quorate_protocol::operation::Operation;
use quorate_protocol::peer::FreezeScope;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use zeroize::Zeroize;

/// How long a node may take to start after an unlock, or to stop after a lock.
const SWITCH_WAIT_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Subcommand)]
pub enum SlotsCommand {
    /// Unlock nodes: with a passphrase, unlock shares, or the nodes' own provider
    ///
    /// The command prints one line for each node. The exit code is 6 if some refused or did not answer, and 5 if
    /// all did.
    Unlock {
        #[command(flatten)]
        args: UnlockArgs,
        /// Freeze a custodian before it releases or erases anything
        #[arg(long, conflicts_with = "node")]
        frozen: bool,
    },
    /// Lock nodes: they drop their keys and serve nothing until they are unlocked
    ///
    /// A locked node takes no freeze, and learns of a revocation only from `setup push --fingerprint`.
    ///
    /// The command prints one line for each node. The exit code is 6 if some refused or did not answer, and 5 if
    /// all did.
    Lock(LockArgs),
    /// Manage key slots: what unlocks the nodes
    #[command(subcommand)]
    Keys(KeysCommand),
}

#[derive(Debug, clap::Args)]
pub struct ClusterAndReason {
    /// The custodian or home
    #[arg(value_name = "NAME")]
    custodian: String,
    /// Reason, recorded in the log
    #[arg(long)]
    reason: String,
}

#[derive(Debug, clap::Args)]
pub struct LockedNodes {
    /// Each locked node's file unlock.fingerprint. Read it on that node's own machine
    #[arg(long, value_name = "HEX,...", value_delimiter = ',')]
    pub(crate) fingerprint: Vec<KeyHash>,
}

#[derive(Debug, clap::Args)]
pub struct UnlockArgs {
    /// The custodian or home
    #[arg(value_name = "NAME")]
    custodian: String,
    /// Only this node [default: all]
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    #[command(flatten)]
    locked: LockedNodes,
    /// Key slot [default: the only one that a passphrase opens]
    #[arg(long, value_name = "NAME")]
    slot: Option<String>,
    /// A holder's unlock share file; each holder runs the command with their own
    #[arg(long, value_name = "FILE", group = "source")]
    share: Option<PathBuf>,
    #[command(flatten)]
    passphrase: PassphraseSource,
    /// Ask the provider in the node's configuration (key file, token, command)
    #[arg(long, group = "source")]
    own: bool,
    /// Reason, recorded in the log
    #[arg(long, default_value = "requested by an operator")]
    reason: String,
}

#[derive(Debug, clap::Args)]
pub struct LockArgs {
    #[command(flatten)]
    locked: LockedNodes,
    #[command(flatten)]
    at: ClusterAndReason,
    /// Only this node [default: all]
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
}

#[derive(Debug, clap::Subcommand)]
pub enum KeysCommand {
    /// Show each node's key slots and ceremonies
    Show {
        /// The custodian or home
        #[arg(value_name = "NAME")]
        custodian: String,
        #[command(flatten)]
        locked: LockedNodes,
    },
    /// Check that a slot would unlock the nodes, without unlocking them
    ///
    /// For the passphrase of a slot that still waits for the officers, the exit code is 5.
    Check(UnlockArgs),
    /// Add a key slot or replace it: a passphrase, new unlock shares, or the node's own provider
    ///
    /// Once the custodian holds shares, the slot waits until officers decide `approve-slot` and you run `sync-slot`.
    /// The exit code is 5 while it waits. With --holders, this command only begins a ceremony, and the last `verify-share` has that exit code.
    ReplaceSlot(ReplaceSlot),
    /// Fetch your unlock share of a ceremony
    FetchShare {
        /// The custodian or home
        #[arg(value_name = "NAME")]
        custodian: String,
        /// Your name in the ceremony
        #[arg(long, value_name = "NAME")]
        holder: String,
        /// New file for your unlock share, mode 0600
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Prove that you have your unlock share; the last holder's proof completes the new slot
    ///
    /// The last holder gets the exit code 5 if the slot waits for the officers' approval.
    VerifyShare {
        /// The custodian or home
        #[arg(value_name = "NAME")]
        custodian: String,
        /// Your unlock share file
        #[arg(long, value_name = "FILE")]
        share: PathBuf,
    },
    /// Cancel a ceremony; the old slot stays in use
    Cancel {
        #[command(flatten)]
        at: ClusterAndReason,
        /// The ceremony, as `keys show` prints it
        #[arg(long, value_name = "HEX")]
        ceremony: String,
        #[command(flatten)]
        locked: LockedNodes,
    },
    /// Put a slot that officers approved into use, or copy a slot to the nodes that lack it
    ///
    /// The exit code is 0 only if every node uses the slot. Repeat the command if the approval still waits for
    /// cosignatures.
    SyncSlot {
        #[command(flatten)]
        slot: Slot,
        /// Copy the slot that this node uses, if the nodes have different ones
        #[arg(long, value_name = "ID")]
        from: Option<u64>,
    },
    /// Put the next versions of a custodian's wrapping and sealing keys into use; shares follow in the background
    ///
    /// Former sealing keys are destroyed after about 30 minutes. Shares that a home has not delivered by then are lost.
    Rotate {
        #[command(flatten)]
        at: ClusterAndReason,
        /// `wrapping` (stored shares) or `sealing` (shares in transit) [default: both]
        #[arg(long, value_parser = ["wrapping", "sealing"])]
        kind: Option<String>,
    },
    /// Remove a key slot after the officers' `approve-slot-removal`; the other slots get a new storage key
    Remove(Slot),
}

#[derive(Debug, clap::Args)]
pub struct ReplaceSlot {
    #[command(flatten)]
    at: ClusterAndReason,
    /// Key slot: a new name adds one, an existing name replaces it [default: main, except with --own]
    #[arg(long, value_name = "NAME")]
    slot: Option<String>,
    /// Split the key among these holders, such as `2 of (anna, bo, cy)`; thresholds may be nested
    #[arg(long, value_name = "TREE", group = "source")]
    holders: Option<String>,
    #[command(flatten)]
    passphrase: PassphraseSource,
    /// Use the provider in the node's configuration
    #[arg(long, group = "source")]
    own: bool,
}

#[derive(Debug, clap::Args)]
pub struct Slot {
    #[command(flatten)]
    at: ClusterAndReason,
    /// The key slot
    #[arg(long, value_name = "NAME")]
    slot: String,
}

struct Node {
    /// Accepts only a given fingerprint while the node is locked, and else only its certificate.
    client: Client,
    /// Accepts only its certificate.
    running: Client,
    view: KeysView,
}

fn once(client: &Client) -> Client {
    client.with_options(ClientOptions { attempts_max: 1, ..ClientOptions::default() })
}

impl Node {
    async fn find(running: Client, pinned: Option<Client>) -> Result<Self, Failure> {
        if let Some(client) = pinned {
            match once(&client).call(&GetKeys {}).await.map_err(Failure::from) {
                Ok(view) => return Ok(Self { client, running, view }),
                Err(refused) if refused.exit == Exit::Denied => return Err(refused),
                Err(_) => {}
            }
        }
        let view = running.call(&GetKeys {}).await?;
        if !view.open {
            let what = format!("node {} has a certificate, but says that it is locked", view.node);
            let next = "if it is not just stopping, somebody else has its keys: revoke it";
            return Err(Failure::new(Exit::Conflict, "refused", what, next));
        }
        Ok(Self { client: running.clone(), running, view })
    }

    /// Sends a request. If that locks or unlocks the node, waits until it answers in its new state.
    async fn switch(&self, operation: &impl Operation<Reply = KeysReply>) -> (Outcome, bool) {
        let (mut outcome, reply) = self.ask(operation).await;
        let is_open = reply.map_or(self.view.open, |reply| reply.view.open);
        let has_switched = |answer: Result<KeysView, ClientError>| match answer {
            Ok(_) => is_open,
            Err(e) => !is_open && e.claims_locked(),
        };
        let switched = async {
            while is_open != self.view.open
                && !has_switched(once(&self.running).call(&GetKeys {}).await)
            {
                tokio::time::sleep(POLL).await;
            }
        };
        if tokio::time::timeout(SWITCH_WAIT_MAX, switched).await.is_err() {
            outcome.done = false;
            outcome.detail += "; but it has not answered since, so read its log";
        }
        (outcome, is_open)
    }

    async fn ask(
        &self,
        operation: &impl Operation<Reply = KeysReply>,
    ) -> (Outcome, Option<KeysReply>) {
        let (result, done) = match self.client.call(operation).await {
            Ok(done) => (Ok(done.detail.clone()), Some(done)),
            Err(e) => (Err(e.into()), None),
        };
        (Outcome::at_node(self.view.node, result), done)
    }
}

/// Returns the running nodes, and an outcome for each of the others.
async fn nodes(
    custodian: &str,
    only: Option<u64>,
    context: &Context,
) -> Result<(Vec<Node>, Vec<Outcome>), Failure> {
    nodes_with(custodian, only, &[], context).await
}

/// Like [`nodes`], but also returns the locked nodes with these fingerprints.
async fn nodes_with(
    custodian: &str,
    only: Option<u64>,
    fingerprints: &[KeyHash],
    context: &Context,
) -> Result<(Vec<Node>, Vec<Outcome>), Failure> {
    let deployment = context.deployment()?;
    let mut pinned = deployment.locked_nodes(custodian, fingerprints)?.into_iter();
    let running = deployment.checked_operator_of_each(custodian).await?;
    let (mut nodes, mut missing) = (Vec::new(), Vec::new());
    for found in join_few(running.into_iter().map(|node| Node::find(node, pinned.next()))).await {
        found.map_or_else(|e| missing.push(e), |node| nodes.push(node));
    }
    if nodes.is_empty() {
        let nobody = || Failure::usage(format!("{custodian} has no nodes"), "correct client.toml");
        return Err(missing.into_iter().next().unwrap_or_else(nobody));
    }
    let Some(id) = only else {
        let unreached = |e: Failure| {
            let detail = format!("Could not reach a node: {}", e.what);
            Outcome { custodian: None, node: None, done: false, detail }
        };
        return Ok((nodes, missing.into_iter().map(unreached).collect()));
    };
    nodes.retain(|n| n.view.node == id);
    match nodes.is_empty() {
        true => Err(wrong(format!(
            "node {id} of {custodian} does not answer, or is locked and no --fingerprint matches"
        ))),
        false => Ok((nodes, Vec::new())),
    }
}

async fn ask_all(nodes: &[Node], operation: &impl Operation<Reply = KeysReply>) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for node in nodes {
        outcomes.push(node.ask(operation).await.0);
    }
    outcomes
}

/// `unlock` and `keys check`.
async fn open(
    args: UnlockArgs,
    purpose: Purpose,
    frozen: bool,
    context: &Context,
) -> CommandResult {
    let (mut nodes, mut outcomes) =
        nodes_with(&args.custodian, args.node, &args.locked.fingerprint, context).await?;
    let locked_count = nodes.iter().filter(|node| !node.view.open).count();
    if locked_count < args.locked.fingerprint.len().min(nodes.len()) {
        let what = "a --fingerprint matches no node; if its machine still shows it, somebody else answers at that address";
        outcomes.push(Outcome::at_custodian(&args.custodian, Err(wrong(what))));
    }
    // Running nodes must know of a freeze before the others give them a majority.
    nodes.sort_by_key(|node| !node.view.open);
    let mut is_any_open = false;
    let share = args.share.as_deref().map(read_share).transpose()?.map(|share| share.to_text());
    let mut typed: Option<Passphrase> = None;
    let mut derived: Vec<(SlotPublic, Secret<32>)> = Vec::new();
    // Nodes with the same slot have the same unlock key, which is slow to derive.
    let mut unlock_key = |slot: &SlotPublic| -> Result<(SecretText, bool), Failure> {
        let known = derived.iter().position(|(s, _)| s == slot);
        let index = known.unwrap_or(derived.len());
        if known.is_none() {
            let text = typed.take().map_or_else(|| passphrase(args.passphrase, false), Ok)?;
            derived.push((slot.clone(), typed.insert(text).unlock_key(slot).map_err(wrong)?));
        }
        let (_, key) = &derived[index];
        Ok((SecretText(hex::encode(key.expose())), slot.is_of(key)))
    };
    for node in &nodes {
        let mut request = OpenRequest {
            purpose,
            reason: args.reason.clone(),
            slot: args.slot.clone(),
            unlock_key: None,
            share: None,
            ceremony: None,
            frozen,
        };
        if purpose == Purpose::Unlock && node.view.open {
            // It gets no secret. If it refuses the freeze, no other node is unlocked.
            let reply = node.client.call(&OpenSlot { body: request }).await?;
            outcomes.push(Outcome::at_node(node.view.node, Ok(reply.detail)));
            is_any_open = true;
            continue;
        }
        if let Some(text) = &share {
            if node.view.open {
                outcomes.push(Outcome::at_node(node.view.node, check_share(&node.view, text)));
                continue;
            }
            request.share = Some(SecretText(text.to_string()));
            request.ceremony = node.view.gathering.as_ref().map(|g| g.ceremony.clone());
        } else if !args.own {
            let (view, name) = (&node.view, args.slot.as_deref());
            if let Ok(waiting) = passphrase_slot(view.node, &view.waiting, name)
                && matches!(waiting.provider, Provider::Passphrase(_))
                && let (_, true) = unlock_key(&waiting)?
                // The slot in use may have the same passphrase.
                && !passphrase_slot(view.node, &view.slots, name)
                    .is_ok_and(|slot| unlock_key(&slot).is_ok_and(|(_, opens)| opens))
            {
                let steps = approval_steps(
                    &args.custodian,
                    waiting.name.as_str(),
                    &waiting.fingerprint().to_string(),
                );
                let detail =
                    format!("the passphrase is right, but its slot is NOT in use yet: {steps}");
                outcomes.push(Outcome::at_node(view.node, Err(wrong(detail))));
                continue;
            }
            let slot = passphrase_slot(view.node, &view.slots, name)?;
            let (key, opens) = unlock_key(&slot)?;
            if view.open {
                // Only a certificate identifies this node, and an old disk may have its key.
                let checked = match opens {
                    true => Ok(format!("slot {} would open; no secret was sent", slot.name)),
                    false => Err(wrong(format!("the passphrase does not open slot {}", slot.name))),
                };
                outcomes.push(Outcome::at_node(view.node, checked));
                continue;
            }
            request.slot = Some(slot.name.to_string());
            request.unlock_key = Some(key);
        }
        let (outcome, is_open) = node.switch(&OpenSlot { body: request }).await;
        outcomes.push(outcome);
        is_any_open |= is_open;
    }
    outcomes.sort_by_key(|o| o.node);
    if frozen && is_any_open {
        let patient = ClientOptions { attempts_max: 20, ..ClientOptions::default() };
        let leader = context.deployment()?.operator(&args.custodian)?.with_options(patient);
        let body = FreezeRequest { scope: FreezeScope::All, reason: args.reason.clone() };
        let confirmed = leader.call(&FreezeShares { body }).await.map(|reply| reply.detail);
        let confirmed = confirmed.map_err(|e| wrong(format!("the freeze is not confirmed: {e}")));
        outcomes.push(Outcome::at_custodian(&args.custodian, confirmed));
    }
    show(&outcomes, context)
}

/// Compares a share with its commitment here, because a certificate is not enough to get it.
fn check_share(view: &KeysView, text: &str) -> Result<String, Failure> {
    let held = HeldShare::parse(text).map_err(wrong)?;
    let public = public_of(&view.slots, held.slot.as_str());
    let public = public.ok_or_else(|| wrong(format!("no slot {} is in use", held.slot)))?;
    let slot = SlotPublic::decode(&hex::decode(public).map_err(wrong)?).map_err(wrong)?;
    let place = Place { deployment: held.deployment, custodian: held.custodian.clone() };
    let mut gathering = Gathering::begin(&slot, 0, &mut rand::rng()).map_err(wrong)?;
    let (nonce, holder) = (*gathering.nonce(), held.holder.clone());
    gathering.add(&place, &nonce, held, 0).map_err(wrong)?;
    Ok(format!("the unlock share of {holder} is valid for slot {}; no secret was sent", slot.name))
}

/// Returns the slot of this name, or else the only passphrase slot.
fn passphrase_slot(
    node: u64,
    slots: &[SlotView],
    name: Option<&str>,
) -> Result<SlotPublic, Failure> {
    let mut found = Vec::new();
    for slot in slots {
        let bytes = hex::decode(&slot.public).map_err(wrong)?;
        let slot = SlotPublic::decode(&bytes).map_err(wrong)?;
        if name
            .map_or(matches!(slot.provider, Provider::Passphrase(_)), |n| slot.name.as_str() == n)
        {
            found.push(slot);
        }
    }
    match (found.pop(), found.is_empty()) {
        (Some(slot), true) => Ok(slot),
        (Some(_), false) => {
            Err(wrong("the node has several passphrase slots; choose one with --slot"))
        }
        (None, _) => Err(wrong(format!(
            "node {node} has no matching passphrase slot; give --share or --own"
        ))),
    }
}

async fn lock(LockArgs { at, node, locked }: LockArgs, context: &Context) -> CommandResult {
    let (nodes, mut outcomes) =
        nodes_with(&at.custodian, node, &locked.fingerprint, context).await?;
    let lock = LockNode { body: LockRequest { reason: at.reason } };
    let locked = nodes.iter().map(|n| n.switch(&lock));
    outcomes.extend(join_few(locked).await.into_iter().map(|(o, _)| o));
    show(&outcomes, context)
}

pub async fn run(command: SlotsCommand, context: &Context) -> CommandResult {
    let command = match command {
        SlotsCommand::Unlock { args, frozen } => {
            return open(args, Purpose::Unlock, frozen, context).await;
        }
        SlotsCommand::Lock(args) => return lock(args, context).await,
        SlotsCommand::Keys(command) => command,
    };
    match command {
        KeysCommand::Show { custodian, locked } => show_keys(&custodian, &locked, context).await,
        KeysCommand::Check(args) => open(args, Purpose::Check, false, context).await,
        KeysCommand::ReplaceSlot(args) => replace_slot(args, context).await,
        KeysCommand::FetchShare { custodian, holder, out } => {
            fetch_share(&custodian, holder, &out, context).await
        }
        KeysCommand::VerifyShare { custodian, share } => {
            verify_share(&custodian, &share, context).await
        }
        KeysCommand::Cancel { at: ClusterAndReason { custodian, reason }, ceremony, locked } => {
            let (nodes, _) = nodes_with(&custodian, None, &locked.fingerprint, context).await?;
            let is = |n: &&Node| {
                let split = n.view.rekey.as_ref().map(|r| &r.ceremony);
                let gathering = n.view.gathering.as_ref().map(|g| &g.ceremony);
                split == Some(&ceremony) || gathering == Some(&ceremony)
            };
            let node =
                nodes.iter().find(is).ok_or_else(|| wrong("no such ceremony is in progress"))?;
            let request = NamedRequest { name: ceremony.clone(), reason };
            show(&[node.ask(&CancelCeremony { body: request }).await.0], context)
        }
        KeysCommand::Rotate { at: ClusterAndReason { custodian, reason }, kind } => {
            let operator = context.deployment()?.checked_operator(&custodian).await?;
            let rotate = async |kind: KeyKindName| -> Result<KeysReply, Failure> {
                let request = RotateRequest { kind, reason: reason.clone() };
                Ok(operator.call(&RotateKey { body: request }).await?)
            };
            let mut done =
                rotate(kind.as_deref().map_or(KeyKindName::Wrapping, Into::into)).await?;
            if kind.is_none() {
                let next = rotate(KeyKindName::Sealing).await?;
                done = KeysReply { detail: format!("{}; {}", done.detail, next.detail), ..next };
            }
            context.done(&done, || done.detail.clone())
        }
        KeysCommand::SyncSlot { slot: Slot { at, slot }, from } => {
            let (nodes, missing) = nodes(&at.custodian, None, context).await?;
            let mut outcomes = sync_slot(&nodes, from, &slot, &at.reason).await?;
            outcomes.extend(missing);
            show(&outcomes, context)
        }
        KeysCommand::Remove(Slot { at, slot }) => {
            let (nodes, mut outcomes) = nodes(&at.custodian, None, context).await?;
            let request = NamedRequest { name: slot, reason: at.reason };
            outcomes.extend(ask_all(&nodes, &RemoveSlot { body: request }).await);
            show(&outcomes, context)
        }
    }
}

async fn show_keys(custodian: &str, locked: &LockedNodes, context: &Context) -> CommandResult {
    let (nodes, missing) = nodes_with(custodian, None, &locked.fingerprint, context).await?;
    let views: Vec<&KeysView> = nodes.iter().map(|n| &n.view).collect();
    context.show(&views, || {
        let missing = missing.iter().map(Outcome::line);
        views.iter().map(|v| node_text(custodian, v)).chain(missing).collect::<Vec<_>>().join("\n")
    })?;
    Ok(if missing.is_empty() { Exit::Ok } else { Exit::Partial })
}

fn node_text(custodian: &str, v: &KeysView) -> String {
    let state = if v.open { "unlocked" } else { "LOCKED" };
    let mut out = format!("node {}: {state} (configured: {})", v.node, v.provider);
    if let Some(key) = &v.transfer_key {
        out += &format!("\n  transfer key {key}");
    }
    for s in &v.waiting {
        let holders = s.holders.as_ref().map_or(String::new(), |h| format!(", {h}"));
        out += &format!(
            "\n  WAITING: new slot {} ({}{holders}): {}",
            s.name,
            s.provider,
            approval_steps(custodian, &s.name, &s.fingerprint)
        );
    }
    for s in &v.slots {
        let holders = s.holders.as_ref().map_or(String::new(), |h| format!(", {h}"));
        let development =
            if s.provider == ProviderName::KeyFile { ", for development only" } else { "" };
        out += &format!("\n  slot {}: {}{holders}{development}", s.name, s.provider);
    }
    if let Some(g) = &v.gathering {
        let have = g.have.join(", ");
        out += &format!(
            "\n  collecting unlock shares for slot {}: received {have} of {} (ceremony {})",
            g.slot, g.holders, g.ceremony
        );
    }
    if let Some(r) = &v.rekey {
        let by = if r.confirmed.is_empty() { "nobody yet".into() } else { r.confirmed.join(", ") };
        out += &format!(
            "\n  new unlock shares of slot {} for {}: confirmed by {by} (ceremony {})",
            r.slot, r.holders, r.ceremony
        );
    }
    out
}

async fn replace_slot(args: ReplaceSlot, context: &Context) -> CommandResult {
    let name = args.slot.or((!args.own).then(|| "main".to_owned()));
    let name = name.ok_or_else(|| wrong("--own needs --slot NAME"))?;
    let (nodes, mut outcomes) = nodes(&args.at.custodian, None, context).await?;
    let mut request = RekeyRequest {
        slot: Some(name.clone()),
        reason: args.at.reason,
        holders: args.holders,
        public: None,
        own: args.own,
    };
    if request.holders.is_some() {
        // One node splits the key; the others get the public half once every holder has confirmed.
        let node = &nodes[0];
        if let Some(n) = nodes.iter().find(|n| n.view.rekey.is_some()) {
            let id = n.view.node;
            return Err(wrong(format!(
                "node {id} is in the middle of a ceremony; cancel it first"
            )));
        }
        return show(&[node.ask(&PutSlot { body: request }).await.0], context);
    }
    if !args.own {
        let typed = passphrase(args.passphrase, true)?;
        let params = PassphraseParams::recommended(&mut rand::rng());
        let key = params.derive(&typed).map_err(wrong)?;
        let name = CustodianId::new(&name).map_err(wrong)?;
        let slot = SlotPublic::new(name, Provider::Passphrase(params), &key);
        (request.public, request.slot) = (Some(hex::encode(slot.encode())), None);
    }
    let put = PutSlot { body: request };
    for node in &nodes {
        let (mut outcome, reply) = node.ask(&put).await;
        // After a success, a script may retire the old secret.
        outcome.done = reply.is_some_and(|r| public_of(&r.view.waiting, &name).is_none());
        outcomes.push(outcome);
    }
    show(&outcomes, context)
}

/// Returns the node that runs the ceremony for new shares.
fn ceremony_node(nodes: &[Node]) -> Result<(&Node, &RekeyView), Failure> {
    let found = nodes.iter().find_map(|n| Some((n, n.view.rekey.as_ref()?)));
    let next = "begin with `quorate custodian keys replace-slot --holders`";
    found.ok_or_else(|| Failure::usage("no ceremony with new unlock shares is in progress", next))
}

async fn fetch_share(
    custodian: &str,
    holder: String,
    out: &Path,
    context: &Context,
) -> CommandResult {
    let (nodes, _) = nodes(custodian, None, context).await?;
    let (node, rekey) = ceremony_node(&nodes)?;
    // Create the file first: a share can be fetched only once.
    let mut options = std::fs::OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(out);
    let mut file = file.map_err(|e| Failure::file("create", out, &e))?;
    let request = CollectRequest { ceremony: rekey.ceremony.clone(), holder: holder.clone() };
    let (mut outcome, done) = node.ask(&FetchShare { body: request }).await;
    let Some(mut share) = done.and_then(|d| d.share) else {
        // The file is still empty.
        let _ = std::fs::remove_file(out);
        let next = "see `quorate custodian keys show`";
        return Err(Failure::new(Exit::Conflict, "refused", outcome.detail, next));
    };
    let written = file.write_all(share.0.as_bytes()).and_then(|()| file.sync_all());
    share.0.zeroize();
    written.map_err(|e| Failure::file("write", out, &e))?;
    let out = out.display();
    outcome.detail = format!(
        "wrote the unlock share of {holder} to {out}; verify it with `quorate custodian keys verify-share {custodian} --share {out}`"
    );
    show(&[outcome], context)
}

async fn verify_share(custodian: &str, share: &Path, context: &Context) -> CommandResult {
    let held = read_share(share)?;
    let (mut nodes, missing) = nodes(custodian, None, context).await?;
    let (node, rekey) = ceremony_node(&nodes)?;
    let mut challenge = [0u8; 32];
    hex::decode_to_slice(&rekey.challenge, &mut challenge).map_err(wrong)?;
    let request = ConfirmRequest {
        ceremony: rekey.ceremony.clone(),
        holder: held.holder.to_string(),
        proof: hex::encode(held.prove(&challenge)),
    };
    let (outcome, done) = node.ask(&VerifyShare { body: request.clone() }).await;
    let id = node.view.node;
    let mut outcomes = vec![outcome];
    // The last holder's proof ends the ceremony: the other nodes get the slot, unless it waits.
    if let Some(done) = done.filter(|d| d.view.rekey.is_none()) {
        if public_of(&done.view.waiting, held.slot.as_str()).is_some() {
            // After a success, the holders may destroy their old unlock shares.
            outcomes[0].done = false;
            return show(&outcomes, context);
        }
        if let Some(n) = nodes.iter_mut().find(|n| n.view.node == id) {
            n.view = done.view;
        }
        let reason = format!("ceremony {}", request.ceremony);
        let others = sync_slot(&nodes, Some(id), held.slot.as_str(), &reason).await?;
        outcomes.extend(others.into_iter().filter(|o| o.node != Some(id)).chain(missing));
    }
    show(&outcomes, context)
}

fn public_of<'a>(slots: &'a [SlotView], name: &str) -> Option<&'a String> {
    slots.iter().find(|s| s.name == name).map(|s| &s.public)
}

/// Installs a slot at all nodes: that of node `from`, or else the one that the nodes agree on.
///
/// Without `from`, a slot that waits goes before the one in use.
async fn sync_slot(
    nodes: &[Node],
    from: Option<u64>,
    slot: &str,
    reason: &str,
) -> Result<Vec<Outcome>, Failure> {
    let waiting = |n: &Node| public_of(&n.view.waiting, slot).filter(|_| from.is_none()).cloned();
    let mut found: Vec<String> = nodes.iter().filter_map(waiting).collect();
    if found.is_empty() {
        let source = |n: &&Node| from.is_none_or(|id| n.view.node == id);
        let in_use = nodes.iter().filter(source).filter_map(|n| public_of(&n.view.slots, slot));
        found.extend(in_use.cloned());
    }
    found.dedup();
    let common = || match &found[..] {
        [one] => Ok(one.clone()),
        [] => Err(wrong(format!("no unlocked node has a slot {slot}"))),
        _ => Err(wrong(format!(
            "the nodes have different slots {slot}; find the right one with `keys check`, and name its node with --from"
        ))),
    };
    // A key file or a token gives each node a slot of its own.
    let each = nodes.iter().map(|n| waiting(n).map_or_else(common, Ok));
    let mut outcomes = Vec::new();
    for (node, public) in nodes.iter().zip(each.collect::<Result<Vec<_>, _>>()?) {
        let (reason, public) = (reason.to_owned(), Some(public));
        let body = RekeyRequest { slot: None, reason, holders: None, public, own: false };
        let put = PutSlot { body };
        let (mut outcome, reply) = node.ask(&put).await;
        outcome.done =
            reply.is_some_and(|r| public_of(&r.view.slots, slot) == put.body.public.as_ref());
        outcomes.push(outcome);
    }
    Ok(outcomes)
}
