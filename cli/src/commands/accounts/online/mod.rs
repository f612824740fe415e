//! Commands that use a sign-in service, and the logins that they ask for.

pub(super) mod join;
pub(crate) mod logins;
pub(super) mod pairing;
pub(super) mod recovery;

use crate::commands::Context;
use quorate_client::accounts::{Keystore, location, now_ms};
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::signin::api::Redeemed;
use quorate_client::signin::{
    LoginMethod, PendingLogin, SignIn, SignInCode, SignInRecord, is_refused, keep_renewed,
    renew_if_due,
};
use quorate_terminal::output::remark;
use serde_json::{Value, json};
use std::process::{Command, Stdio};
use std::time::Duration;

/// A command waits this long for the renewal of a device that still works.
const RENEWAL_WAIT: Duration = Duration::from_secs(10);

/// Where and how a person logs in.
#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub struct LoginOptions {
    /// The login provider, if the service has several
    #[arg(long, value_name = "NAME")]
    pub(super) provider: Option<String>,
    /// Print a code for a browser on another machine
    #[arg(long)]
    pub(super) no_browser: bool,
    /// Use the trial login of `quorate dev` under this name, without a browser
    #[arg(long, value_name = "NAME", conflicts_with_all = ["provider", "no_browser"])]
    pub(super) trial: Option<String>,
}

impl LoginOptions {
    /// Starts a login, and sends the person there.
    async fn begin(&self, service: &SignIn, context: &Context) -> Result<PendingLogin, Failure> {
        let info = service.info().await?;
        let names = Vec::from_iter(info.providers.iter().map(|p| p.name.as_str())).join(", ");
        let mut providers = info.providers.iter();
        let provider = match (&self.trial, &self.provider) {
            (Some(_), _) => providers.find(|p| p.trial),
            (None, Some(name)) => providers.find(|p| p.name == *name),
            (None, None) => providers.next().filter(|_| info.providers.len() == 1),
        };
        let provider = provider.ok_or_else(|| {
            let what = format!("{} has these login providers: {names}", service.url());
            Failure::usage(what, "choose one with --provider NAME")
        })?;
        let browser = browser().filter(|_| !self.no_browser);
        let method = match (&self.trial, &browser) {
            (Some(name), _) => LoginMethod::Trial(name.clone()),
            (None, Some(_)) => LoginMethod::Browser,
            (None, None) => LoginMethod::Code,
        };
        let login = service.begin_login(Some(&provider.name), &method).await?;
        let (url, title) = (&login.url, &provider.title);
        let event = json!({"event": "log_in", "url": url, "code": login.code});
        match (&method, &login.code, browser) {
            (LoginMethod::Trial(_), ..) => {}
            (LoginMethod::Browser, _, Some(program)) => {
                tell(context, &event, || format!("Log in with {title} in your browser:\n{url}"));
                let mut command = Command::new(program);
                command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
                // If it does not start, the person can still open the printed URL.
                std::thread::spawn(move || command.status());
            }
            (_, code, _) => tell(context, &event, || {
                let code = code.as_deref().unwrap_or_default();
                format!("Open {url} on any machine, log in with {title}, and enter {code}")
            }),
        }
        Ok(login)
    }

    /// Has the person log in. Later calls of `service` carry the proof.
    async fn log_in(&self, service: &mut SignIn, context: &Context) -> Result<Redeemed, Failure> {
        self.begin(service, context).await?.finish(service).await
    }

    /// Returns the record of a keystore whose later logins go the same way.
    fn record(&self, service: Option<String>, login: &Redeemed) -> SignInRecord {
        let (provider, trial) = (Some(login.login.provider.clone()), self.trial.clone());
        SignInRecord { service, provider, trial, ..SignInRecord::default() }
    }
}

/// Returns the program that opens a URL, if this machine has a screen.
fn browser() -> Option<String> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let screen = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY"));
    let mac = cfg!(target_os = "macos").then(|| "open".to_owned());
    variable("BROWSER").or(mac).or_else(|| screen.map(|_| "xdg-open".to_owned()))
}

/// Tells the person, or a program with `--json`, what to do while the command runs.
fn tell(context: &Context, event: &Value, text: impl FnOnce() -> String) {
    remark(if context.global.json { event.to_string() } else { text() });
}

/// Reads a line from standard input.
fn read_answer() -> String {
    std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default().trim().to_owned()
}

/// A keystore's device at its sign-in service.
pub(crate) struct Online<'a> {
    context: &'a Context,
    pub(crate) service: SignIn,
    options: LoginOptions,
}

impl<'a> Online<'a> {
    /// Fails if the keystore did not sign in online.
    pub(crate) fn of(
        context: &'a Context,
        deployment: &Deployment,
        keystore: &Keystore,
    ) -> Result<Self, Failure> {
        let record = SignInRecord::load(&keystore.dir).ok_or_else(|| {
            let what = format!("{} did not sign in online", keystore.name);
            Failure::usage(what, "use a keystore from `quorate login --online`")
        })?;
        let service = record.service(deployment, keystore)?;
        let SignInRecord { provider, trial, .. } = record;
        Ok(Self { context, service, options: LoginOptions { provider, trial, no_browser: false } })
    }

    /// The device of the keystore in use.
    pub(crate) fn open(context: &'a Context) -> Result<Self, Failure> {
        let deployment = context.deployment()?;
        Self::of(context, &deployment, &context.keystore(&deployment)?)
    }

    pub(crate) async fn log_in(&mut self) -> Result<(), Failure> {
        Box::pin(self.options.log_in(&mut self.service, self.context)).await.map(drop)
    }

    /// Runs `calls`, and once more after a login if the service asks for one.
    pub(crate) async fn with_login<T>(
        &mut self,
        calls: impl AsyncFn(&SignIn) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        match Box::pin(calls(&self.service)).await {
            Err(e) if is_refused(&e, &SignInCode::LoginRequired) => self.log_in().await?,
            done => return done,
        }
        Box::pin(calls(&self.service)).await
    }
}

/// Runs a command, and keeps its device renewed if that signed in online.
pub(crate) async fn while_renewing(
    context: &Context,
    command: impl Future<Output = CommandResult>,
) -> CommandResult {
    let find = || {
        let deployment = context.deployment().ok()?;
        let dir = location::find(&context.choice(), Some(&deployment)).ok()?;
        Some((deployment, SignInRecord::load(&dir)?))
    };
    let Some((deployment, record)) = find() else { return command.await };
    let keystore = context.keystore(&deployment)?;
    let report = |e: Failure| {
        let event = json!({"event": "not_renewed", "code": e.code, "detail": e.what});
        tell(context, &event, || {
            format!("Could not renew this device: {}. Try `quorate login`.", e.what)
        });
    };
    let renewal = Box::pin(renew_if_due(&deployment, &keystore));
    let wait = if now_ms() < record.expires_ms { RENEWAL_WAIT } else { 12 * RENEWAL_WAIT };
    match tokio::time::timeout(wait, renewal).await {
        Ok(Err(e))
            if is_refused(&e, &SignInCode::LoginRequired) && record.expires_ms <= now_ms() =>
        {
            let (what, next) = ("this device has expired", "run `quorate login` to renew it");
            return Err(Failure { what: what.into(), next: next.into(), ..e });
        }
        Ok(Err(e)) => report(e),
        Ok(Ok(_)) | Err(_) => {}
    }
    tokio::select! {
        biased;
        done = command => done,
        never = Box::pin(keep_renewed(&deployment, &keystore, report)) => never,
    }
}
