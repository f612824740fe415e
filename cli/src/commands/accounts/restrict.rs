//! Revocations and vetoes. They need no tip, so they go on if the account cannot be read.

use super::device_names::DeviceNames;
use super::session::{self, Sent, Session};
use super::{announce, changes};
use crate::commands::Context;
use quorate_authz::chain::{Assurance, STATEMENT_AHEAD_MS_MAX};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    ANNOUNCEMENT_WAIT_MS, AccountChange, AccountStatement, Intent, RECOVERY_WAIT_MS_MIN, Restrict,
};
use quorate_client::accounts::enrolment::sign_restriction;
use quorate_client::accounts::registry::AccountViews;
use quorate_client::accounts::submission::{Submitted, Submitter, refusal_code};
use quorate_client::accounts::{Acceptance, now_ms};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::names;
use quorate_core::types::{DeviceId, StatementHash};
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_terminal::output::list;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a revocation or veto waits to read the account.
const READ_WAIT: Duration = Duration::from_secs(7);
const CONFIRMED_WAIT: Duration = Duration::from_secs(30);
const REPEAT_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct ConfirmArgs {
    /// Wait up to 30 s until it also holds against the home with one custodian, or exit with 3
    #[arg(long)]
    confirmed: bool,
}

impl ConfirmArgs {
    /// Returns `true` after a pause, if the user waits for a confirmation that is missing.
    pub(crate) async fn should_repeat(
        self,
        acceptance: &Acceptance,
        started: Instant,
    ) -> Result<bool, Failure> {
        if !self.confirmed || acceptance.assurance == Assurance::Confirmed {
            return Ok(false);
        }
        if started.elapsed() >= CONFIRMED_WAIT {
            let next = "run the command again when these custodians are back";
            return Err(Failure::new(Exit::Unavailable, "not_confirmed", acceptance, next));
        }
        tokio::time::sleep(REPEAT_PAUSE).await;
        Ok(true)
    }

    /// Verifies the answer to a restriction, tells all homes, and waits as the user has asked.
    pub(crate) async fn finish(
        self,
        submitter: &Submitter,
        signed: &Envelope,
        answer: &Submitted,
        context: &Context,
    ) -> Result<Sent, Failure> {
        let (mut acceptance, started) = (submitter.confirm(signed, answer)?, Instant::now());
        context.remark_missing(&submitter.tell_all_homes(signed).await);
        while self.should_repeat(&acceptance, started).await? {
            let again = submitter.submit(signed, Instant::now()).await;
            acceptance =
                again.and_then(|again| submitter.confirm(signed, &again)).unwrap_or(acceptance);
        }
        Ok(Sent::Done { acceptance, bypassed_home: answer.bypassed_home })
    }
}

/// Signs and submits a restriction. The wait for the home counts from `started`.
pub(super) async fn send(
    session: &Session<'_>,
    change: Restrict,
    confirm: ConfirmArgs,
    started: Instant,
) -> Result<Sent, Failure> {
    let (submitter, key) = (session.submitter()?, session.keystore.key()?);
    let of = (session.keystore.deployment, session.keystore.account);
    // The device's own time comes first, so that a home cannot spoil a revocation.
    let mut signed = sign_restriction(of, now_ms(), change.clone(), &[&key]);
    let mut answer = submitter.submit(&signed, started).await;
    if refusal_code(&answer) == Some(&StatementCode::BadDate)
        && let Some(at_ms) = session.home_time_ms().await
    {
        signed = sign_restriction(of, at_ms, change, &[&key]);
        answer = submitter.submit(&signed, Instant::now()).await;
    }
    confirm.finish(&submitter, &signed, &answer?, session.context).await
}

/// Whether at least half of the custodians would take a veto of `device`.
pub(super) fn may_veto(views: &AccountViews, device: &DeviceId) -> bool {
    let ended = views.values().filter(|view| view.restrictions.revoked.get(device) == Some(&true));
    2 * ended.count() <= views.len()
}

/// Returns lines to append to the result of a revocation.
pub(crate) fn describe_kept(kept: &[DeviceId]) -> String {
    list("Devices that it added stay; revoke those that the owner does not have", kept.iter())
}

/// `quorate device revoke`.
pub(super) async fn revoke(
    session: &mut Session<'_>,
    device: DeviceId,
    confirm: ConfirmArgs,
) -> CommandResult {
    let started = Instant::now();
    let _ = timeout(READ_WAIT, session.read_devices()).await;
    let sent = send(session, session.keystore.revocation(device), confirm, started).await?;
    session.keystore.known.revoked.insert(device);
    session.keystore.known.without_veto.insert(device);
    let is_own = session.keystore.device()? == device;
    let bypassed_home = matches!(sent, Sent::Done { bypassed_home: true, .. });
    let names = match is_own || bypassed_home || session.context.global.json {
        true => DeviceNames::default(),
        false => DeviceNames::read(session.homes()).await,
    };
    let heading = format!("Revoked device {}", names.describe(device));
    let (mut value, mut text) = session::describe(&sent, &heading);
    if is_own {
        names::forget_all(&session.keystore.dir);
    } else if bypassed_home {
        text += "\nThen check `quorate device list`, and `quorate device changes DEVICE`.";
    } else {
        let before = session.keystore.known.revoked.clone();
        let _ = timeout(READ_WAIT, session.read_devices()).await;
        let mut fallen = Vec::from_iter(&session.keystore.known.revoked - &before);
        text += &list("Also revoked", fallen.iter().map(|id| names.describe(*id)));
        value["fallen"] = json!(fallen);
        fallen.push(device);
        changes::append(session, &fallen, &mut value, &mut text).await;
        if session.is_online() {
            text += "\nIf it was stolen with your login, also run `quorate login --recover --keystore NEW-DIR`.";
        }
    }
    let kept = session.keystore.known.descendants(device);
    value["kept"] = json!(kept);
    // A full disk must not make a revocation look failed.
    let _ = session.keystore.save();
    session.context.done(&value, || text + &describe_kept(&kept))
}

/// Returns the account's verified changes, or none if they cannot be read in time.
async fn read_changes(session: &mut Session<'_>) -> Vec<(StatementHash, AccountStatement)> {
    let chain = timeout(READ_WAIT, session.read_chain(None)).await;
    chain.ok().and_then(Result::ok).map(|chain| chain.changes()).unwrap_or_default()
}

/// Returns the time before which no custodian ends the wait that `s` began.
fn earliest_end_ms(s: &AccountStatement) -> u64 {
    let wait_ms = match s.change {
        AccountChange::RecoverBegin { .. } => RECOVERY_WAIT_MS_MIN,
        AccountChange::Announce { code: None, .. } => ANNOUNCEMENT_WAIT_MS,
        _ => 0,
    };
    s.at_ms.saturating_add(wait_ms).saturating_sub(STATEMENT_AHEAD_MS_MAX)
}

/// Whether `later` does what `begun` waited for.
fn completes(begun: &AccountChange, later: &AccountChange) -> bool {
    use AccountChange::{Announce, RecoverBegin, RecoverFinish, SetAuthorities, SetCode};
    match (begun, later) {
        (RecoverBegin { .. }, RecoverFinish { .. }) => begun.device() == later.device(),
        (Announce { intent: Intent::Code { next_code: a }, .. }, SetCode { next_code: b, .. }) => {
            a == b
        }
        (
            Announce { intent: Intent::Authorities { authorities: a }, .. },
            SetAuthorities { authorities: b },
        ) => a == b,
        _ => false,
    }
}

/// `quorate recover veto`. A finish that custodians have vouched for wins over a later veto.
pub(super) async fn veto(
    session: &mut Session<'_>,
    given: Option<StatementHash>,
    confirm: ConfirmArgs,
) -> CommandResult {
    let started = Instant::now();
    let all = read_changes(session).await;
    // The home's unsigned report could name an earlier recovery, or a longer wait.
    let direct = match &session.authorities {
        Some(local) => local.registry.views(&session.keystore.account).await.unwrap_or_default(),
        None => AccountViews::new(),
    };
    let direct = announce::waiting(&direct);
    let pending = direct.iter().find(|w| w.what == announce::RECOVERY).map(|w| w.statement);
    let last = all.iter().rfind(|(_, s)| matches!(s.change, AccountChange::RecoverBegin { .. }));
    let statement = given.or(pending).or(last.map(|(hash, _)| *hash)).ok_or_else(|| {
        let what = "no recovery has begun, or the account could not be read";
        let next = "give the hash from a notice, `quorate account waiting`, or an authority's `quorate identity card`";
        Failure::new(Exit::Conflict, ErrorCode::Statement("no_recovery".into()), what, next)
    })?;
    let sent = send(session, Restrict::Veto { statement }, confirm, started).await;
    let mut sent = sent.map_err(|mut e| {
        // Custodians answer an unknown hash as if they were behind.
        if e.exit == Exit::Conflict && all.iter().all(|(hash, _)| *hash != statement) {
            e.next = "this device found no recovery or announcement with this hash; compare the hash with the notice, or with `quorate account waiting`".into();
        }
        e
    })?;
    let end_ms = all.iter().find(|(hash, _)| *hash == statement).map(|(_, s)| earliest_end_ms(s));
    let end_ms = direct.iter().find(|w| w.statement == statement).map(|w| w.ready_ms).or(end_ms);
    if end_ms.is_some_and(|end_ms| now_ms() < end_ms) {
        return session::show(
            &sent,
            &format!("Stopped {statement} during its wait"),
            session.context,
        );
    }
    let next =
        "check `quorate device list` now and in an hour, and revoke devices that you do not have";
    let newer = read_changes(session).await;
    let all = if newer.is_empty() { all } else { newer };
    let mut rest = all.iter().skip_while(|(hash, _)| *hash != statement).map(|(_, s)| &s.change);
    if let Some(begun) = rest.next()
        && rest.any(|later| completes(begun, later))
    {
        let what = format!("the veto came too late: {statement} was completed");
        return Err(Failure::new(Exit::Conflict, "veto_too_late", what, next));
    }
    let doubt = "the wait may have ended before the veto";
    if confirm.confirmed {
        return Err(Failure::new(Exit::Unavailable, "not_confirmed", doubt, next));
    }
    if let Sent::Done { acceptance, .. } = &mut sent {
        acceptance.assurance = Assurance::InForce;
    }
    session::show(&sent, &format!("Vetoed {statement}, but {doubt}; {next}"), session.context)
}
