//! `quorate order`: disclosure orders and what officers decide about them. Results are in [`result`].

use super::decide::{another, decide};
use super::result::{self, Execute, OpenResult};
use super::statements::{deployment_id, load, officers, read_key, save, signed, submit, wrong};
use super::text;
use crate::commands::Context;
use crate::commands::args::{At, Signer};
use crate::commands::operator::{Outcome, exit_of, newest};
use crate::commands::passphrase::KeyFileArgs;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{
    BasisKind, DocumentHash, OfficerKey, Order, OrderScope, Statement, Subject, Verdict,
};
use quorate_authz::orders::{OrderStatus, order_id};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, ChatId, DeploymentId, OrderId, PROFILE_EPOCH};
use quorate_protocol::api::officers::{
    ChatScope, GetOrder, ListOrders, OfficersView, OrderDetail, OrderView, OrdersQuery,
};
use quorate_terminal::output::{moment, time};
use std::path::{Path, PathBuf};

/// Key epochs of one chat that are printed; `--json` has them all.
const EPOCHS_SHOWN_MAX: usize = 64;

#[derive(Debug, clap::Subcommand)]
pub enum OrderCommand {
    /// Write and sign an order, and submit it to custodians that you operate
    ///
    /// An order names up to 64 chats and 64 accounts. Its accounts may lead to 256 chats and 16,384
    /// memberships at a custodian; split a larger order by dates, by accounts or with --chat-range.
    ///
    /// It ends with exit code 6 if some custodians refused or did not answer, and with 5 if all
    /// did. Repeat it within 12 hours with the same --out to submit the same order again.
    Open(Box<OrderArgs>),
    /// Show an order, its state, and every chat and key epoch that it covers
    Show {
        /// The custodian
        custodian: String,
        /// The order's id: the hash of its bytes
        order: OrderId,
    },
    /// List a custodian's orders
    List {
        /// The custodian
        custodian: String,
        /// List only orders that still need approvals
        #[arg(long)]
        pending: bool,
    },
    /// Approve an order; its submitter cannot
    ///
    /// An approval stops counting when its officer leaves. The exit code is 0 once your signature
    /// is accepted, even if other officers still have to decide.
    Approve(VoteArgs),
    /// Reject an order permanently; this also revokes your own approval
    Reject(VoteArgs),
    /// Withdraw an order that you submitted
    Withdraw(VoteArgs),
    /// Create the key pair that results are encrypted for
    ///
    /// It writes the public half to FILE.pub, and prints the name of that file.
    RecipientKey(KeyFileArgs),
    /// Have a home disclose its part of what enough custodians approved, encrypted for the recipient
    ///
    /// It ends with exit code 4 if too few custodians have approved the order and ended their
    /// cool-off, and with 6 if it wrote a result that may lack content.
    ///
    /// If it fails after it has opened some keys, it keeps those parts in DIR.failed-TIME. Give
    /// that directory to the auditors, together with the later result.
    Execute(Execute),
    /// Verify the homes' results, check that none is missing, and decrypt them with the recipient's key
    ///
    /// Name a copy of any company's trust directory with --trust. It ends with exit code 6 if it
    /// decrypted a result that is incomplete or unproven, and with 2 if that directory lacks the
    /// signers.
    ///
    /// If you interrupt it, decrypted files may stay in FILE.quorate-partial. Repeat the command,
    /// or delete that directory.
    OpenResult(OpenResult),
}

#[derive(Debug, clap::Args)]
pub struct OrderArgs {
    /// Custodians to submit it to [default: none, only write it to a file]
    custodians: Vec<String>,
    /// The submitter's key file; this key cannot decide about the order
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// The court or authority
    #[arg(long)]
    issuer: String,
    /// The law and file number
    #[arg(long)]
    legal_basis: String,
    /// The issuer's country, such as CH; transparency reports publish it
    #[arg(long, value_name = "CODE")]
    country: Option<String>,
    /// Kind of legal basis, which transparency reports publish: criminal, civil, administrative, national-security, emergency or mutual-assistance
    #[arg(long, value_name = "KIND")]
    basis_kind: Option<BasisKind>,
    /// The document that was served; the order has its BLAKE3 hash
    #[arg(long, value_name = "FILE")]
    document: PathBuf,
    /// A chat, with messages of all members; repeat for more
    #[arg(long = "chat", value_name = "ID", required_unless_present = "accounts")]
    chats: Vec<ChatId>,
    /// An account: its messages, in every chat where it is or was a member; repeat for more
    #[arg(long = "account", value_name = "ID")]
    accounts: Vec<AccountId>,
    /// Cover only those chats of the accounts whose ids begin with FIRST through LAST, such as 0-7 or 8-f
    #[arg(long, value_name = "FIRST-LAST", value_parser = chat_range, requires = "accounts")]
    chat_range: Option<(ChatId, ChatId)>,
    /// First date: 2026-11-21, 2026-11-21T02:15:00Z or Unix milliseconds
    #[arg(long, value_parser = moment)]
    from: u64,
    /// End date, which is not included; it must not be in the future
    #[arg(long, value_parser = moment)]
    to: u64,
    /// Reason on one line, recorded in each custodian's log
    #[arg(long)]
    reason: String,
    /// Key that results are encrypted for: hex, or the file that `order recipient-key` wrote
    #[arg(long, value_name = "HEX|FILE")]
    recipient: String,
    /// Days until the order expires, at most 90
    #[arg(long, value_name = "N", default_value_t = 30)]
    days: u64,
    /// Write the order to a file, too, for the other custodians' `officer submit`
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct VoteArgs {
    #[command(flatten)]
    at: At,
    /// The order's id: the hash of its bytes
    order: OrderId,
    #[command(flatten)]
    signer: Signer,
}

pub async fn run(command: OrderCommand, context: &Context) -> CommandResult {
    let vote = async |args: VoteArgs, verdict| {
        let (detail, view, order) = fetch(&args.at.custodian, &args.order, context).await?;
        let shown = describe(&detail, &view, &order);
        decide(args.at, Subject::Order(args.order), verdict, &shown, &args.signer, context).await
    };
    match command {
        OrderCommand::Open(args) => open(*args, context).await,
        OrderCommand::Show { custodian, order } => {
            let (detail, view, order) = fetch(&custodian, &order, context).await?;
            context.done(&detail, || describe(&detail, &view, &order))
        }
        OrderCommand::List { custodian, pending } => list(&custodian, pending, context).await,
        OrderCommand::Approve(args) => vote(args, Verdict::Approve).await,
        OrderCommand::Reject(args) => vote(args, Verdict::Reject).await,
        OrderCommand::Withdraw(args) => vote(args, Verdict::Withdraw).await,
        OrderCommand::RecipientKey(file) => {
            file.init(context, result::create_key, result::publish_key)
        }
        OrderCommand::Execute(args) => result::execute(&args, context).await,
        OrderCommand::OpenResult(args) => result::open_result(&args, context),
    }
}

/// Parses two beginnings of ids into the lowest id with the first, and the highest with the second.
fn chat_range(text: &str) -> Result<(ChatId, ChatId), &'static str> {
    let range = text.split_once('-').filter(|(first, last)| !first.is_empty() && !last.is_empty());
    let parse = |(first, last)| {
        format!("{first:0<64}").parse().ok().zip(format!("{last:f<64}").parse().ok())
    };
    range.and_then(parse).ok_or("give two beginnings of chat ids in hex, such as 0-7")
}

/// BLAKE3 of a document that was served.
pub(crate) fn document_hash(path: &Path) -> Result<DocumentHash, Failure> {
    let failed = |e: std::io::Error| Failure::file("read", path, &e);
    let mut file = std::fs::File::open(path).map_err(failed)?;
    let mut hasher = blake3::Hasher::new();
    std::io::copy(&mut file, &mut hasher).map_err(failed)?;
    Ok(DocumentHash(*hasher.finalize().as_bytes()))
}

async fn open(args: OrderArgs, context: &Context) -> CommandResult {
    if args.custodians.is_empty() && args.out.is_none() {
        return Err(wrong("name a custodian to submit it to, or --out FILE"));
    }
    let key = read_key(&args.key)?;
    let order = Order {
        issuer: args.issuer,
        legal_basis: args.legal_basis,
        country: args.country.map(|code| code.to_ascii_uppercase()),
        basis_kind: args.basis_kind,
        document_hash: document_hash(&args.document)?,
        scope: OrderScope {
            chats: args.chats.into_iter().collect(),
            accounts: args.accounts.into_iter().collect(),
            chat_range: args.chat_range,
            from_ms: args.from,
            to_ms: args.to,
        },
        reason: args.reason,
        submitted_by: OfficerKey(key.public()),
        expires_ms: now_ms().saturating_add(args.days.saturating_mul(super::propose::DAY_MS)),
        recipient: result::recipient(&args.recipient)?,
    };
    let deployment = deployment_id(context)?;
    let envelope = match &args.out {
        Some(path) if path.metadata().is_ok_and(|file| file.len() > 0) => {
            load_same(path, order, &deployment, &key)?
        }
        out => {
            let envelope = signed(&Statement::Order(order), &deployment, &[&key])?;
            out.iter().try_for_each(|path| save(&envelope, path))?;
            envelope
        }
    };
    let id = order_id(&envelope);
    let mut all = Vec::new();
    for custodian in &args.custodians {
        let mut submitted = submit(custodian, &envelope, context).await.map(|done| done.detail);
        let is_refused = submitted.as_ref().is_err_and(|e| e.exit == Exit::Conflict);
        if is_refused && fetch(custodian, &id, context).await.is_ok() {
            submitted = Ok("it already has this order".into());
        }
        all.push(Outcome::at_custodian(custodian, submitted));
    }
    let value = serde_json::json!({"order": id, "file": args.out, "submitted": all});
    context.show(&value, || {
        let lines = all.iter().map(|o| format!("\n  {}", o.line()));
        format!("order {id}{}", lines.collect::<String>())
    })?;
    Ok(exit_of(&all))
}

/// Loads the order that an earlier attempt has saved. A new one would have another id.
fn load_same(
    path: &Path,
    order: Order,
    deployment: &DeploymentId,
    key: &SigningKey,
) -> Result<Envelope, Failure> {
    let envelope = load(path)?;
    match Statement::read(&envelope) {
        Ok(Statement::Order(saved))
            if saved.expires_ms.abs_diff(order.expires_ms) < super::propose::DAY_MS / 2
                && saved == (Order { expires_ms: saved.expires_ms, ..order })
                && envelope == signed(&Statement::Order(saved.clone()), deployment, &[key])? =>
        {
            Ok(envelope)
        }
        _ => Err(Failure::usage(
            format!("{} already has another or an older order", path.display()),
            "send that one with `quorate officer submit`, or give another --out for a new one",
        )),
    }
}

async fn fetch(
    custodian: &str,
    id: &OrderId,
    context: &Context,
) -> Result<(OrderDetail, OfficersView, Order), Failure> {
    let detail = newest(custodian, &GetOrder { order: *id }, |d| d.position, context).await?;
    if detail.order.id != id.to_string() {
        return Err(another(id));
    }
    let order = order_of(&detail.order)?;
    Ok((detail, officers(custodian, context).await?, order))
}

/// Parses the order, after checking that the node sent the statement with this id.
fn order_of(view: &OrderView) -> Result<Order, Failure> {
    let envelope = Envelope::from(&view.statement);
    if order_id(&envelope).to_string() != view.id {
        return Err(another(&view.id));
    }
    match Statement::read(&envelope).map_err(wrong)? {
        Statement::Order(order) => Ok(order),
        _ => Err(wrong(format!("{} is not an order", view.id))),
    }
}

fn status(s: &OrderStatus) -> String {
    match s {
        OrderStatus::Open { missing } => format!("open, needs {missing} more approvals"),
        OrderStatus::CoolingOff { until_ms } => {
            format!("approved, waits until {}", time(*until_ms))
        }
        OrderStatus::Releasable => "approved, shares can be released".into(),
        OrderStatus::Executed => "executed, more shares can be released".into(),
        OrderStatus::Rejected => "rejected".into(),
        OrderStatus::Withdrawn => "withdrawn".into(),
        OrderStatus::Expired => "expired".into(),
        OrderStatus::Uncosigned => "approved, waits for cosignatures of other custodians".into(),
    }
}

fn describe(detail: &OrderDetail, view: &OfficersView, order: &Order) -> String {
    let o = &detail.order;
    let mut out = format!(
        "order {} at {}: {}\n{}",
        o.id,
        view.custodian,
        status(&o.status),
        text::order(order)
    );
    for (id, at) in &o.approvals {
        out += &format!("\n  approved by {} at {}", text::name_of(view, id), time(*at));
    }
    for (id, why) in &o.rejections {
        out += &format!("\n  rejected by {}: {why}", text::name_of(view, id));
    }
    if let Some(entry) = o.executed {
        out += &format!("\n  first release in log entry {entry}");
    }
    out + "\nKeys of this custodian that the order covers:"
        + &detail.scope.iter().map(chat_scope).collect::<String>()
}

fn chat_scope(chat: &ChatScope) -> String {
    let whose = match chat.named {
        true => "messages of all members",
        false => "an account of the order is or was a member: its records only",
    };
    let home = chat.home.as_ref().map_or("unknown here".into(), |home| format!("at home {home}"));
    let mut out =
        format!("\n  chat {} ({home}), {whose}: {} key epochs", chat.chat, chat.epochs.len());
    for e in chat.epochs.iter().take(EPOCHS_SHOWN_MAX) {
        if e.epoch == PROFILE_EPOCH {
            out += "\n    the chat's profile, which has no date";
            continue;
        }
        let (from, to) = (time(e.from_ms), time(e.to_ms));
        out += &format!("\n    epoch {} from {from} to {to}", e.epoch);
    }
    if chat.more || chat.epochs.len() > EPOCHS_SHOWN_MAX {
        out += "\n    and more";
    }
    out
}

async fn list(custodian: &str, pending: bool, context: &Context) -> CommandResult {
    let wanted = |o: &OrderView| !pending || matches!(o.status, OrderStatus::Open { .. });
    let (mut orders, mut after) = (Vec::new(), None);
    loop {
        let list = ListOrders { query: OrdersQuery { after } };
        let page = newest(custodian, &list, |v| v.position, context).await?;
        orders.extend(page.orders.into_iter().filter(wanted));
        match page.next {
            None => break,
            next if next > after => after = next,
            _ => return Err(wrong("the custodian's list of orders does not end")),
        }
    }
    let mut lines = Vec::new();
    for o in &orders {
        let Order { issuer, legal_basis, scope, .. } = order_of(o)?;
        let (chats, accounts) = (scope.chats.len(), scope.accounts.len());
        let (from, to, expires) = (time(scope.from_ms), time(scope.to_ms), time(o.expires_ms));
        lines.push(format!(
            "{} {}\n  {issuer}, {legal_basis}: {chats} chats, {accounts} accounts, {from} to {to}, expires {expires}",
            o.id,
            status(&o.status)
        ));
    }
    context.done(&orders, || match lines.is_empty() {
        true => "No orders".into(),
        false => lines.join("\n"),
    })
}
