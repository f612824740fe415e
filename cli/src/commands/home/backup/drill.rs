//! `quorate home new-drill`, and the result of `quorate home restore --drill`.

use super::sample;
use super::target::{Result, Target};
use crate::commands::accounts::secrets::PassphraseSource;
use crate::commands::{Context, entity, passphrase};
use quorate_client::client::Client;
use quorate_client::deployment::{ClientFile, HomeFile, OperatorFile};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::{ChatId, Dates, MessageId};
use quorate_deployment::config::{ClusterRole, Config};
use quorate_deployment::pki::ca::DRILL_CERT_DAYS;
use quorate_deployment::pki::entity::drill::Drill;
use quorate_deployment::pki::files::{self, encrypted};
use quorate_deployment::pki::people;
use quorate_protocol::backup::{ChatLoss, Manifest, RestoreRequest};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::{list, time};
use serde_json::json;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The default of `--verify`. With the account's own chats, it fits a drill's budget for keys.
const SAMPLE_SIZE: u32 = 500;
/// The newest messages that are read in each of the account's chats.
const MESSAGES_PER_CHAT: usize = 25;

#[derive(Debug, clap::Args)]
pub struct NewDrillArgs {
    /// The copy of the home's directory that a restore would use. You must know its passphrase
    dir: PathBuf,
    /// A new directory, to copy to the drill's machine
    out: PathBuf,
    /// The first of the node's four ports, all on 127.0.0.1
    #[arg(long, default_value_t = 7901, value_parser = clap::value_parser!(u16).range(1..=65_532))]
    port: u16,
    #[command(flatten)]
    source: PassphraseSource,
}

/// Runs `quorate home new-drill`.
pub fn create(args: NewDrillArgs, context: &Context) -> CommandResult {
    let NewDrillArgs { dir, out, port, source } = args;
    if out.exists() {
        let next = "remove it, or name a new directory";
        return Err(Failure::usage(format!("{} exists", out.display()), next));
    }
    passphrase::ask_only(source);
    let home = entity::open(ClusterRole::Home, &dir)?;
    let mut tried = vec!["ca.key", "identity.key", people::KEY_FILE];
    tried.retain(|name| encrypted::is_encrypted(&dir.join(name)));
    tried.iter().try_for_each(|name| files::read_secret(&dir.join(name)).map(drop))?;
    let like = home.node_settings().map_err(entity::failed)?;
    let Drill { config: Config { listen, tls, .. }, operator_key, passphrase } =
        home.write_drill(&out, port, &like).map_err(entity::failed)?;
    let (name, https) = (home.descriptor.id.clone(), |at: SocketAddr| format!("https://{at}"));
    let operator = OperatorFile {
        endpoints: vec![https(listen.operator)],
        ca: tls.ca.clone(),
        certificate: tls.cert,
        key: operator_key.into(),
    };
    let file = ClientFile {
        deployment: home.descriptor.deployment.to_string(),
        homes: vec![HomeFile {
            name: name.clone(),
            endpoints: Vec::from_iter(listen.client.map(https)),
            ca: tls.ca,
        }],
        operator: [(name, operator)].into(),
        ..ClientFile::default()
    };
    file.write(&out).map_err(|e| Failure::file("write", &out.join("client.toml"), &e))?;
    let result = json!({
        "dir": out, "valid_days": DRILL_CERT_DAYS, "passphrases_tried": tried, "passphrase": passphrase,
    });
    let unlock = passphrase.map_or_else(String::new, |text| {
        format!("\nThen run `quorate home unlock` with the drill's passphrase. Keep it off that machine's disk:\n{text}")
    });
    context.done(&result, || {
        let tried = String::from_iter(tried.iter().map(|name| format!("Your passphrase opened {name}.\n")));
        format!(
            "{tried}Created a drill's node in {}. Its certificate is valid for {DRILL_CERT_DAYS} days.\n\
             Copy it to the drill's machine, and start `quorate-node --config config.toml` there.{unlock}",
            out.display()
        )
    })
}

/// Returns the client of the logged-in account. Without one, a drill would prove no key.
pub(super) fn reader(context: &Context) -> Result<Client> {
    super::member(context).map_err(|e| Failure {
        what: format!("a drill needs a login to decrypt messages: {}", e.what),
        ..e
    })
}

/// Leaves out what only shows that production went on after the backup.
pub(super) fn without_later_changes(loss: ChatLoss) -> ChatLoss {
    ChatLoss {
        created_later: false,
        deleted_later: false,
        profile_outdated: false,
        deletions_undecided: false,
        edited_messages: 0,
        later_epochs: 0,
        ..loss
    }
}

/// Reads a sample and the reader's newest messages, and prints the result.
pub(super) async fn prove(
    target: &Target,
    manifest: &Manifest,
    (sample_size, reader, old): (Option<u32>, &Client, Option<Dates>),
    chats_with_losses: usize,
    context: &Context,
) -> CommandResult {
    let (at_ms, sample_size) = (manifest.at_ms, sample_size.unwrap_or(SAMPLE_SIZE));
    let sample = sample::read_back(target, manifest, sample_size, Some(reader)).await?;
    // A random sample of a large home rarely has a message that this account may read.
    let chats: Vec<(ChatId, MessageId)> = match reader.signer() {
        Some(signer) => target.restore(at_ms, RestoreRequest::ChatsOf(signer.account())).await?,
        None => Vec::new(),
    };
    let (mut decrypted, mut failures) = (0, Vec::new());
    for (chat, next) in chats {
        let reader = reader.with_old(&[chat], old);
        let page = reader.page_before(&chat.to_string(), next, MESSAGES_PER_CHAT).await;
        match page.map_err(Failure::from) {
            Ok(page) => decrypted += page.messages.len(),
            // The chat was deleted in production meanwhile.
            Err(e) if e.code == ErrorCode::NotFound => {}
            Err(e) => failures.push(format!("chat {chat} does not open: {}", e.what)),
        }
    }
    if decrypted == 0 && failures.is_empty() {
        failures.push("your account has no message in this backup from the last 30 days; add --since DATE, or use another login".into());
    }
    let has_passed = failures.is_empty() && sample.failures.is_empty();
    let result = json!({
        "backup": at_ms, "drill_passed": has_passed, "messages_decrypted": decrypted,
        "failures": failures, "chats_with_losses": chats_with_losses, "sample": sample,
    });
    context.show(&result, || {
        format!(
            "The drill of backup {at_ms} ({}) {}.\n  \
             chats with known losses: {chats_with_losses}\n  \
             messages decrypted in your chats: {decrypted}{}{}",
            time(at_ms),
            if has_passed { "passed" } else { "FAILED" },
            list("FAILED", failures.iter()),
            sample.text(),
        )
    })?;
    Ok(match (has_passed, chats_with_losses) {
        (false, _) => Exit::Failed,
        (true, 0) => Exit::Ok,
        (true, _) => Exit::Partial,
    })
}
