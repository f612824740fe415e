//! The demo's court order and audit. They run the commands that a clerk and an auditor would type.

use super::failed;
use crate::commands::local_keyring;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{Decision, OfficerKey, Statement, Subject, Verdict};
use quorate_client::exit::Exit;
use quorate_client::{Deployment, Failure, now_ms};
use quorate_core::crypto::labels::SIGN_OFFICER;
use quorate_core::types::OrderId;
use quorate_protocol::api::officers::{SubmitOfficerStatement, SubmitStatement};
use quorate_review::{Check, CheckState};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Output;

/// Runs commands in a directory that has the keys of the court, its clerk and the auditor.
pub(super) struct Desk<'a> {
    deployment: &'a Deployment,
    dir: &'a Path,
}

/// Whether a step gave the expected result, and what it saw.
type StepResult = Result<(bool, String), Failure>;

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

impl<'a> Desk<'a> {
    pub(super) fn new(deployment: &'a Deployment, dir: &'a Path) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir).map_err(|e| Failure::file("write", dir, &e))?;
        Ok(Self { deployment, dir })
    }

    async fn run(&self, line: &str) -> Result<Output, Failure> {
        let mut command = tokio::process::Command::new(std::env::current_exe().map_err(failed)?);
        let deployment = std::path::absolute(&self.deployment.dir).map_err(failed)?;
        command.arg("--json").arg("--deployment").arg(deployment).args(line.split_whitespace());
        command.env_remove("QUORATE_HOME").env_remove("QUORATE_KEYSTORE");
        command.current_dir(self.dir).stdin(std::process::Stdio::null()).kill_on_drop(true);
        command.output().await.map_err(failed)
    }

    /// Runs a command, and returns what it printed. Fails if it printed only an error.
    async fn ask(&self, line: &str) -> Result<Value, Failure> {
        let output = self.run(line).await?;
        let error = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout).map_err(|_| failed(format!("{line}: {error}")))
    }

    async fn approve(&self, custodian: &str, order: OrderId) -> Result<(), Failure> {
        let keyring = local_keyring(self.deployment, custodian)?;
        let operator = self.deployment.operator(custodian)?;
        for (_, key) in keyring.keys.iter().take(2) {
            let decision = Statement::Decision(Decision {
                custodian: keyring.custodian.clone(),
                subject: Subject::Order(order),
                verdict: Verdict::Approve,
                officer: OfficerKey(key.public()).id(),
                reason: "lawful here".into(),
            });
            let signed = Envelope::sign(SIGN_OFFICER, &keyring.deployment, &decision, &[key]);
            let body = SubmitStatement { statement: (&signed).into() };
            operator.call(&SubmitOfficerStatement { body }).await?;
        }
        Ok(())
    }

    /// Has `custodians` approve an order for `chat`, and tries to execute it during the cool-off.
    pub(super) async fn serve_order(&self, chat: &str, custodians: &[&str]) -> StepResult {
        let ruling = self.dir.join("ruling.txt");
        std::fs::write(&ruling, "a ruling").map_err(|e| Failure::file("write", &ruling, &e))?;
        self.ask("order recipient-key --no-passphrase --out court.key").await?;
        self.ask("officer init-key --no-passphrase --out clerk.key").await?;
        let (at, now_ms) = (custodians.join(" "), now_ms());
        let open = format!(
            "order open {at} --key clerk.key --issuer Court --legal-basis Art.1 --country CH \
             --basis-kind criminal --document ruling.txt --reason served --chat {chat} \
             --from 2020-01-01 --to {now_ms} --recipient court.key.pub --out order.json"
        );
        let order = serde_json::from_value(self.ask(&open).await?["order"].take());
        let order: OrderId = order.map_err(failed)?;
        let mut waiting = 0;
        for custodian in custodians {
            self.approve(custodian, order).await?;
            let shown = self.ask(&format!("order show {custodian} {order}")).await?;
            waiting += usize::from(shown["order"]["status"]["cooling_off"].is_object());
        }
        let tried = self.run("order execute order.json --out result").await?;
        let is_refused = tried.status.code() == Some(Exit::NoQuorum as i32)
            && String::from_utf8_lossy(&tried.stderr).contains("not in force");
        let outcome = if is_refused { "is refused" } else { "was NOT refused as too early" };
        let seen = format!("{waiting} custodians have approved and wait; the execution {outcome}");
        Ok((waiting == custodians.len() && is_refused, seen))
    }

    /// Audits without the drill and the possession check, which take long.
    pub(super) async fn audit(&self) -> StepResult {
        let key = self.ask("audit init-key --no-passphrase --out auditor.key").await?;
        let public = key["public"].as_str().unwrap_or_default();
        self.run(&format!("audit credential issue Auditor={public} --reason demo")).await?;
        let audit = self.ask("audit run --read-only --key auditor.key --keep audit").await?;
        let checks = items(&audit["checklist"]);
        let having = |state: CheckState| checks.iter().filter(move |c| c["state"] == json!(state));
        let left_out = [json!(Check::Drill), json!(Check::Possession)];
        let is_whole = having(CheckState::NotPossible).all(|c| left_out.contains(&c["check"]));
        let (done, not_made) =
            (having(CheckState::Done).count(), having(CheckState::NotPossible).count());
        let (findings, orders) = (&audit["waiting"], items(&audit["orders"]).len());
        let seen = format!(
            "{done} checks made, {not_made} left out; open findings: {findings}; orders in the logs: {orders}"
        );
        Ok((is_whole && done > 0 && *findings == 0 && orders == 1, seen))
    }
}
