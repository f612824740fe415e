//! What a sign-in service keeps of an account: logins, names and bots.

use super::{LoginOptions, Online, tell};
use crate::commands::Context;
use crate::commands::accounts::announce::{self, CodeArgs};
use crate::commands::accounts::session::{Sent, Session, show, unverified};
use quorate_authz::identity::{AccountChange, Intent};
use quorate_client::accounts::Keystore;
use quorate_client::accounts::enrolment::{device_expiry_ms, sign_genesis_with_code};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::names::{clean, pin_username};
use quorate_client::signin::api::{Call, Login, LoginId, Logins, Name};
use quorate_client::signin::{SignIn, SignInCode, SignInRecord, is_refused};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::StatementHash;
use quorate_terminal::output::{table, time};
use serde_json::json;
use std::path::Path;
use tokio::time::Instant;

#[derive(Debug, clap::Subcommand)]
pub enum LoginsCommand {
    /// Show or change your username and display name; an empty value removes one
    Name {
        /// The name by which others find you, as @NAME
        #[arg(long, value_name = "NAME")]
        username: Option<String>,
        /// The name that apps show
        #[arg(long, value_name = "TEXT")]
        display_name: Option<String>,
    },
    /// List the logins that belong to the account
    Logins,
    /// Add a login: log in with one that the account has, and then with the new one
    Link(LoginOptions),
    /// Remove a login; needs a fresh login, and the recovery code or a wait
    Unlink {
        /// Its id, from `quorate account logins`
        login: LoginId,
        #[command(flatten)]
        code: CodeArgs,
    },
    /// Add a second identity authority, so that you can recover without the recovery code
    AddAuthority {
        /// The URL of its sign-in service
        service: String,
        #[command(flatten)]
        login: LoginOptions,
    },
}

pub async fn run(command: LoginsCommand, context: &Context) -> CommandResult {
    let mut online = Online::open(context)?;
    match command {
        LoginsCommand::Name { username, display_name } => {
            let mut name = online.service.read_account().await?.1.name;
            if username.is_some() || display_name.is_some() {
                let username = username.or(name.username).filter(|text| !text.is_empty());
                let display_name = display_name.or(name.display_name).filter(|t| !t.is_empty());
                name = online.service.call(Call::SetName { username, display_name }).await?;
            }
            context.done(&name, || describe(&name))
        }
        LoginsCommand::Logins => {
            show_logins("", online.service.read_account().await?.1.logins, context)
        }
        LoginsCommand::Link(options) => {
            tell(context, &json!({"event": "present_login"}), || {
                "First use a login that the account has.".into()
            });
            online.log_in().await?;
            tell(context, &json!({"event": "new_login"}), || "Now use the new login.".into());
            let service = &online.service;
            let other = options.begin(service, context).await?.redeem(service).await?.proof;
            let Logins { logins } = service.call(Call::Link { other }).await?;
            show_logins("Linked the login\n", logins, context)
        }
        LoginsCommand::Unlink { login, code } => Box::pin(unlink(online, login, code)).await,
        LoginsCommand::AddAuthority { service, login } => {
            Box::pin(add_authority(online, &service, &login)).await
        }
    }
}

async fn unlink(mut online: Online<'_>, login: LoginId, args: CodeArgs) -> CommandResult {
    let call = async |service: &SignIn| service.call::<Logins>(Call::Unlink { login }).await;
    let mut result = online.with_login(call).await;
    if result.as_ref().is_err_and(|e| is_refused(e, &SignInCode::Unannounced)) {
        let (service, mut session) = (&online.service, Session::open(online.context)?);
        let logins = service.read_account().await?.1.logins;
        let linked_ms = logins.iter().find(|l| l.id == login).and_then(|l| l.linked_ms);
        let linked_ms = linked_ms.ok_or_else(|| Failure::bad_answer("the login is not listed"))?;
        let intent = Intent::Unlink { authority: service.info().await?.authority, linked_ms };
        if !args.without_code {
            let (change, key) = announce::with_code(&mut session, intent, args.code_fd).await?;
            service.change(&session.submitter()?, (&change, &[&key]), |_| Ok(())).await?;
            result = service.call(Call::Unlink { login }).await;
        } else if announce::find_or_begin(&mut session, &intent).await?.is_none() {
            return Ok(Exit::Ok);
        }
    }
    show_logins("Removed the login\n", result?.logins, online.context)
}

fn show_logins(heading: &str, logins: Vec<Login>, context: &Context) -> CommandResult {
    context.done(&json!({"logins": logins}), || {
        let row = |l: Login| {
            [l.id.to_string(), l.provider, l.issuer, l.linked_ms.map(time).unwrap_or_default()]
        };
        let rows = logins.iter().cloned().map(row);
        format!("{heading}{}", table(["login", "provider", "issuer", "linked"], rows))
    })
}

fn describe(name: &Name) -> String {
    let shown = |text: &Option<String>| text.as_deref().map_or_else(|| "none".into(), clean);
    let bot = if name.bot { " (a bot)" } else { "" };
    let (username, display_name) = (shown(&name.username), shown(&name.display_name));
    format!(
        "account      {}{bot}\nusername     {username}\ndisplay name {display_name}",
        name.account
    )
}

async fn add_authority(mut online: Online<'_>, url: &str, options: &LoginOptions) -> CommandResult {
    let (context, mut session) = (online.context, Session::open(online.context)?);
    let mut other = SignIn::new(url, session.keystore.deployment, session.keystore.key()?)?;
    let authority = other.info().await?.authority;
    let mut authorities = online.service.read_account().await?.0.authorities;
    // Neither answer is signed. A service that is believed alone could add an accomplice.
    let at_custodians = session.state().await?.authorities;
    if !authorities.iter().map(ToString::to_string).eq(at_custodians) {
        return Err(Failure::bad_answer("the service and the home list different authorities"));
    }
    let is_new = authorities.insert(authority.clone());
    online.log_in().await?;
    options.log_in(&mut other, context).await?;
    let change = AccountChange::SetAuthorities { authorities };
    let statement = online.service.sign_next(change, &[]).await?;
    let statement = online.service.countersign(&statement).await?;
    let with_both = other.countersign(&statement).await?;
    // An authority that the account has must see the statement, but its signature is not needed.
    let statement = if is_new { with_both } else { statement };
    let answer = session.submitter()?.submit(&statement, Instant::now()).await?;
    let sent: Sent = session.accept(&statement, &answer)?;
    // The service takes the login only when it sees the statement as the tip.
    other.account = Some(session.keystore.account);
    if other.read_account().await?.1.state.hash != StatementHash(statement.hash()).to_string() {
        let what = format!("{authority} may not have taken the login");
        return Err(Failure::new(Exit::Unavailable, "unavailable", what, "repeat the command"));
    }
    show(&sent, &format!("Added authority {authority}"), context)
}

/// Finds the account behind a username. Fails if this device has seen another, unless `accept`.
pub(crate) async fn find(username: &str, accept: bool, context: &Context) -> Result<Name, Failure> {
    let (online, deployment) = (Online::open(context)?, context.deployment()?);
    let name: Name = online.service.call(Call::Find { username: username.to_owned() }).await?;
    let signer = deployment.signer(&context.keystore(&deployment)?)?;
    pin_username(&signer, username, name.account, accept)?;
    Ok(name)
}

/// `quorate contact find`.
pub(crate) async fn show_found(username: &str, accept: bool, context: &Context) -> CommandResult {
    let name = find(username, accept, context).await?;
    context.done(&name, || describe(&name))
}

/// `quorate bot create`. Repeating it continues with the keystore in `dir`.
pub(crate) async fn create_bot(
    dir: &Path,
    username: Option<String>,
    context: &Context,
) -> CommandResult {
    let (mut online, deployment) = (Online::open(context)?, context.deployment()?);
    let trusted = context.trusted(Some(&deployment))?.ok_or_else(|| unverified("a new bot"))?;
    let mut bot = if Keystore::exists(dir) {
        Keystore::load(dir)?
    } else {
        let key = SigningKey::generate(&mut rand::rng());
        let home = match &context.global.home {
            Some(chosen) => deployment.home_named(chosen.as_str())?.id()?,
            None => context.homes()?.name_for_new_chats().await?,
        };
        let authorities = [online.service.info().await?.authority].into();
        let (id, now_ms) = (trusted.deployment(), online.service.now_ms());
        let genesis = sign_genesis_with_code(id, &home, authorities, &key, None, now_ms)?;
        let service = Some(online.service.url().to_owned());
        let service = service.filter(|url| deployment.sign_in_url().ok().as_ref() != Some(url));
        SignInRecord { service, expires_ms: device_expiry_ms(), ..SignInRecord::default() }
            .save(dir)?;
        let bot = Keystore::new(dir, "bot", genesis, key)?;
        bot.save()?;
        bot
    };
    let Some(genesis) = bot.genesis().filter(|_| !bot.enrolled && bot.name == "bot") else {
        let what = format!("{} already has a keystore", dir.display());
        return Err(Failure::new(
            Exit::Conflict,
            "already_logged_in",
            what,
            "name a new directory",
        ));
    };
    online.with_login(async |service: &SignIn| service.sign_up(genesis, &trusted).await).await?;
    let service = Online::of(context, &deployment, &bot)?.service;
    let name: Name = service.call(Call::SetName { username, display_name: None }).await?;
    bot.enrolled = true;
    bot.save()?;
    let value = json!({"account": bot.account, "username": name.username, "keystore": dir});
    context.done(&value, || {
        format!(
            "Created a bot, which renews itself without a login\n{}\nkeystore     {}",
            describe(&name),
            dir.display()
        )
    })
}
