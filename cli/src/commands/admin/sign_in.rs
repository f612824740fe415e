//! `quorate identity serve`, and the commands of staff for the service's records.

use super::authority::{AuthorityArgs, BRIEF, OwnAuthority};
use crate::commands::Context;
use crate::commands::entity::failed;
use quorate_client::accounts::TrustedCustodians;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::{AccountId, AuthorityId};
use quorate_deployment::layout::SIGN_IN_FILE;
use quorate_deployment::pki::TrustStore;
use quorate_deployment::pki::entity::STATEMENT_KEY;
use quorate_deployment::pki::files::encrypted;
use quorate_signin::api::{Login, LoginId};
use quorate_signin::directory::{AccountRecord, LogEntry};
use quorate_signin::login_id;
use quorate_signin::signing::Authorities;
use quorate_signin::staff::{StaffChange, StaffCommand, StaffReply};
use quorate_signin_server::{Authority, Server, Settings, staff};
use quorate_terminal::output::{remark, time};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

/// How often the service looks for a new key, certificate or charter.
const RELOAD_EVERY: Duration = Duration::from_secs(2);
/// How often it asks the custodians for new addresses.
const PUBLISH_EVERY: Duration = Duration::from_secs(300);

#[derive(Debug, clap::Subcommand)]
pub enum SignInCommand {
    /// Run the sign-in service: sign for people who log in at an OpenID provider
    Serve {
        #[command(flatten)]
        at: ServiceArgs,
        /// Check the settings, the providers and the custodians, and exit
        #[arg(long)]
        check: bool,
    },
    /// List what the sign-in service has signed and changed, oldest first
    Log {
        #[command(flatten)]
        authority: AuthorityArgs,
        /// Only entries about this account
        #[arg(long)]
        account: Option<AccountId>,
        /// Begin after the entry with this number
        #[arg(long, value_name = "NUMBER", default_value_t = 0)]
        after: u64,
    },
    /// Show an account's logins, names and suspension at the sign-in service
    #[command(group = clap::ArgGroup::new("by").required(true))]
    Lookup {
        #[command(flatten)]
        authority: AuthorityArgs,
        /// Find it by its id
        #[arg(long, group = "by")]
        account: Option<AccountId>,
        /// Find it by its username
        #[arg(long, group = "by")]
        username: Option<String>,
        /// Find it by the subject of a login
        #[arg(long, group = "by", requires = "issuer")]
        subject: Option<String>,
        /// The issuer of that login
        #[arg(long, value_name = "URL", requires = "subject")]
        issuer: Option<String>,
    },
    /// Make the sign-in service refuse an account and its bots; its devices work until they expire
    Suspend {
        #[command(flatten)]
        authority: AuthorityArgs,
        /// The account
        #[arg(long)]
        account: AccountId,
        /// Why, for the log
        #[arg(long, value_name = "TEXT", conflicts_with = "lift")]
        reason: Option<String>,
        /// End the suspension
        #[arg(long)]
        lift: bool,
    },
    /// Give a login to an account, after you have checked its owner; or let a bot renew without one
    #[command(group = clap::ArgGroup::new("with").required(true))]
    Link {
        #[command(flatten)]
        at: ServiceArgs,
        /// The account
        #[arg(long)]
        account: AccountId,
        /// The provider's name in the settings
        #[arg(long, value_name = "NAME", group = "with", requires = "subject")]
        provider: Option<String>,
        /// The person's subject (claim `sub`) at that provider
        #[arg(long, requires = "provider")]
        subject: Option<String>,
        /// The account is a bot: its devices renew also after they have expired
        #[arg(long, group = "with")]
        bot: bool,
    },
    /// Take a login or the names from an account
    #[command(group = clap::ArgGroup::new("what").required(true))]
    Unlink {
        #[command(flatten)]
        authority: AuthorityArgs,
        /// The account
        #[arg(long)]
        account: AccountId,
        /// The login's id, as `quorate identity lookup` shows it
        #[arg(long, value_name = "HEX", group = "what")]
        login: Option<LoginId>,
        /// Remove the username and the display name
        #[arg(long, group = "what")]
        names: bool,
    },
    /// Copy the sign-in service's records and log, also while it runs
    Backup {
        #[command(flatten)]
        authority: AuthorityArgs,
        /// A new file, which the service's user can create
        #[arg(long, short, value_name = "FILE")]
        out: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
pub struct ServiceArgs {
    #[command(flatten)]
    authority: AuthorityArgs,
    /// The service's settings [default: sign-in.toml in the authority's directory]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl ServiceArgs {
    fn load(&self, context: &Context) -> Result<(OwnAuthority, Settings), Failure> {
        let own = self.authority.load(context)?;
        let path = self.config.clone().unwrap_or_else(|| own.dir.join(SIGN_IN_FILE));
        Settings::load(&path, &own.dir).map(|settings| (own, settings))
    }
}

pub async fn run(command: SignInCommand, context: &Context) -> CommandResult {
    let (authority, command, done) = match command {
        SignInCommand::Serve { at, check: true } => return check(&at, context).await,
        SignInCommand::Serve { at, check: false } => return serve(at, context).await,
        SignInCommand::Log { authority, account, after } => {
            return log(&authority.load(context)?.dir, account, after, context).await;
        }
        SignInCommand::Backup { authority, out } => {
            staff::back_up(&authority.load(context)?.dir, &out).await?;
            return context.done(&json!({"backup": out}), || format!("Wrote {}", out.display()));
        }
        SignInCommand::Lookup { authority, account, username, subject, issuer } => {
            let login = login_id(&issuer.unwrap_or_default(), &subject.unwrap_or_default());
            let named = account.map(StaffCommand::Show).or(username.map(StaffCommand::FindName));
            (authority, named.unwrap_or(StaffCommand::FindLogin(login)), "Account")
        }
        SignInCommand::Suspend { authority, account, lift: true, .. } => {
            (authority, StaffCommand::Change(account, StaffChange::Lift), "Resumed account")
        }
        SignInCommand::Suspend { authority, account, reason, .. } => {
            let change = StaffChange::Suspend(reason.unwrap_or_else(|| "no reason given".into()));
            (authority, StaffCommand::Change(account, change), "Suspended account")
        }
        SignInCommand::Link { at, account, provider, subject, .. } => {
            let change = match provider.zip(subject) {
                Some((name, subject)) => StaffChange::Link(login(&at, name, &subject, context)?),
                None => StaffChange::MakeBot,
            };
            // The service would keep a record of a mistyped account for ever.
            at.authority.load(context)?.registry()?.views(&account).await?;
            (at.authority, StaffCommand::Change(account, change), "Linked account")
        }
        SignInCommand::Unlink { authority, account, login, .. } => {
            let change = login.map_or(StaffChange::RemoveName, StaffChange::Unlink);
            (authority, StaffCommand::Change(account, change), "Changed account")
        }
    };
    let reply = staff::run(&authority.load(context)?.dir, command).await?;
    let StaffReply::Account(account, record) = reply else { return Err(unexpected()) };
    let AccountRecord { logins, username, display_name, bot, owner, bots, suspended, .. } =
        &*record;
    let value = json!({
        "account": account, "username": username, "display_name": display_name, "logins": logins,
        "bot": bot, "owner": owner, "bots": bots, "suspended": suspended, "served": record.is_served(),
    });
    context.done(&value, || format!("{done} {account}{}", describe(&record)))
}

fn unexpected() -> Failure {
    Failure::bad_answer("the sign-in service answered another command")
}

fn login(
    at: &ServiceArgs,
    name: String,
    subject: &str,
    context: &Context,
) -> Result<Login, Failure> {
    let found = at.load(context)?.1.provider.into_iter().find(|provider| provider.name == name);
    let unknown =
        || Failure::usage(format!("no provider is named {name}"), "name one of the settings");
    let issuer = found.ok_or_else(unknown)?.issuer;
    Ok(Login { id: login_id(&issuer, subject), provider: name, issuer, linked_ms: None })
}

fn describe(record: &AccountRecord) -> String {
    let mut lines = Vec::new();
    lines.extend(record.username.as_ref().map(|name| format!("username @{name}")));
    lines.extend(record.display_name.as_ref().map(|name| format!("display name {name}")));
    for Login { id, provider, linked_ms, .. } in &record.logins {
        lines.push(format!("login {id} at {provider}, since {}", time(linked_ms.unwrap_or(0))));
    }
    let owner = record.owner.map_or_else(|| "staff".into(), |owner| owner.to_string());
    lines.extend(record.bot.then(|| format!("a bot of {owner}")));
    lines.extend(record.bots.iter().map(|bot| format!("owns the bot {bot}")));
    lines.extend(record.claim.as_ref().map(|_| "not confirmed by the custodians yet".into()));
    lines.extend(record.suspended.as_ref().map(|reason| format!("suspended: {reason}")));
    lines.iter().map(|line| format!("\n  {line}")).collect()
}

async fn log(
    dir: &Path,
    account: Option<AccountId>,
    mut after: u64,
    context: &Context,
) -> CommandResult {
    loop {
        let read = StaffCommand::Log { account, from: after.saturating_add(1) };
        let StaffReply::Log(page) = staff::run(dir, read).await? else { return Err(unexpected()) };
        let Some(last) = page.last() else { return Ok(Exit::Ok) };
        after = last.number;
        for entry in &page {
            let LogEntry { number, at_ms, event, account, device, login, statement, note } = entry;
            context.show(entry, || {
                let fields = [
                    Some(
                        device
                            .map_or_else(|| "without a device".into(), |id| format!("device {id}")),
                    ),
                    login.map(|id| format!("login {id}")),
                    statement.map(|hash| format!("statement {hash}")),
                    note.clone(),
                ];
                let fields = Vec::from_iter(fields.into_iter().flatten()).join(", ");
                format!("{number} {} {event}: account {account}, {fields}", time(*at_ms))
            })?;
        }
    }
}

fn authority_of(own: &OwnAuthority) -> Result<Authority, Failure> {
    let dir = own.dir.join("trust");
    let trust = TrustStore::load(&own.dir.join("descriptor.json"), &dir).map_err(failed)?;
    let others = trust.authorities().into_iter().map(|(record, _)| record);
    let all = others.chain(own.descriptor.authority()).collect();
    Ok(Authority {
        authorities: Authorities {
            own: AuthorityId::new(&own.descriptor.id).map_err(failed)?,
            all,
        },
        key: own.statement_key()?,
        registry: own.registry()?,
        trusted: TrustedCustodians::of_dir(&dir)?,
    })
}

/// Refuses every secret in the clear from now on, unless the authority has chosen no passphrase.
fn require_encryption(own: &OwnAuthority, context: &Context) {
    if encrypted::is_encrypted(&own.dir.join(STATEMENT_KEY)) {
        encrypted::require();
    } else if !context.output.json {
        remark(
            "warning: whoever has this disk can sign as the authority; see docs/operations/sign-in.md",
        );
    }
}

async fn check(at: &ServiceArgs, context: &Context) -> CommandResult {
    let (own, settings) = at.load(context)?;
    require_encryption(&own, context);
    let uris = quorate_signin_server::check(&settings, authority_of(&own)?).await?;
    context.done(&json!({"url": settings.url, "redirect_uris": uris}), || {
        let uris =
            uris.iter().map(|uri| format!("\nRegister this redirect URI at its provider: {uri}"));
        format!(
            "The settings are valid. Providers and custodians answer.{}",
            String::from_iter(uris)
        )
    })
}

async fn serve(at: ServiceArgs, context: &Context) -> CommandResult {
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let (own, settings) = at.load(context)?;
    require_encryption(&own, context);
    let (url, name) = (settings.url.clone(), own.descriptor.id.clone());
    let trial = if settings.trial { "\nIts trial login believes any name." } else { "" };
    let mut service = SignInService::start(at.authority, &own, settings, context).await?;
    context.show(&json!({"event": "ready", "url": url, "authority": name}), || {
        format!("The sign-in service of {name} runs at {url}{trial}")
    })?;
    let result = tokio::select! {
        failure = service.run() => Err(failure),
        _ = terminate.recv() => Ok(Exit::Ok),
        _ = tokio::signal::ctrl_c() => Ok(Exit::Ok),
    };
    service.stop().await;
    result
}

/// When each file was last changed.
type Stamp = BTreeMap<PathBuf, Option<SystemTime>>;

/// Lists the files that [`authority_of`] reads.
fn stamp(dir: &Path) -> Stamp {
    let trust = std::fs::read_dir(dir.join("trust")).into_iter().flatten().flatten();
    let own = ["descriptor.json", "authority.crt", "authority.key"].map(|name| dir.join(name));
    let modified = |path: &Path| std::fs::metadata(path).ok()?.modified().ok();
    trust.map(|file| file.path()).chain(own).map(|path| (path.clone(), modified(&path))).collect()
}

/// A running service that follows the files of its authority.
pub struct SignInService {
    server: Server,
    args: AuthorityArgs,
    /// With `--json`, so that a reload repeats no warning.
    quiet: Context,
    dir: PathBuf,
    loaded: Stamp,
}

impl SignInService {
    async fn start(
        args: AuthorityArgs,
        own: &OwnAuthority,
        settings: Settings,
        context: &Context,
    ) -> Result<Self, Failure> {
        quorate_net::logging::exit_on_panic();
        let (mut quiet, loaded) = (context.clone(), stamp(&own.dir));
        quiet.output.json = true;
        let server = Server::start(settings, &own.dir, authority_of(own)?).await?;
        Ok(Self { server, args, quiet, dir: own.dir.clone(), loaded })
    }

    /// Starts the service of an embedded deployment, if it has one.
    #[cfg(feature = "embedded")]
    pub async fn of_layout(
        layout: &quorate_deployment::layout::Layout,
        context: &Context,
    ) -> Result<Option<Self>, Failure> {
        let Some(first) = layout.sign_in.as_ref().and(layout.authorities.first()) else {
            return Ok(None);
        };
        let authority = AuthorityArgs { authority: Some(first.dir.clone()), registry: Vec::new() };
        let at = ServiceArgs { authority, config: None };
        let (own, settings) = at.load(context)?;
        Self::start(at.authority, &own, settings, context).await.map(Some)
    }

    /// Returns when the service cannot go on.
    pub async fn run(&mut self) -> Failure {
        let (mut publish_at, mut last_warning) = (Instant::now(), String::new());
        loop {
            if let Ok(failure) = tokio::time::timeout(RELOAD_EVERY, self.server.failure()).await {
                return failure;
            }
            if stamp(&self.dir) == self.loaded && Instant::now() < publish_at {
                continue;
            }
            publish_at = Instant::now() + PUBLISH_EVERY;
            let warning = self.reload().await.err().map_or_else(String::new, |e| e.what);
            if !warning.is_empty() && warning != last_warning {
                remark(format!("warning: the service keeps the keys that it has: {warning}"));
            }
            last_warning = warning;
        }
    }

    async fn reload(&mut self) -> Result<(), Failure> {
        let (files, own) = (stamp(&self.dir), self.args.load(&self.quiet)?);
        // Custodians must know a key before it signs. The health check reports if none answers.
        let _ = own.publish(BRIEF).await;
        if files != self.loaded {
            self.server.replace_authority(authority_of(&own)?);
            self.loaded = files;
        }
        Ok(())
    }

    pub async fn stop(self) {
        self.server.stop().await;
    }
}
