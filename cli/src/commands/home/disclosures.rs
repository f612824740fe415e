//! `quorate home disclosure`: the home's register of disclosed metadata.

use crate::commands::Context;
use crate::commands::officers::order::document_hash;
use quorate_audit::journal;
use quorate_client::exit::{CommandResult, Failure};
use quorate_protocol::api::register::{
    DisclosedMetadata, HomeEvent, RecordDisclosure, RegisterPage,
};
use quorate_terminal::output::{moment, table, time};
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub enum DisclosureCommand {
    /// Register a disclosure permanently; custodians record its hash
    ///
    /// Entering the same values twice makes one entry. If a restore loses an entry, enter it again
    /// with the same values. Audits warn if --date is over 30 days from today.
    Enter {
        /// The law and file number
        #[arg(long)]
        legal_basis: String,
        /// The document that was served; the register has its BLAKE3 hash
        #[arg(long, value_name = "FILE")]
        document: PathBuf,
        /// Kind of disclosed metadata, such as times, members or addresses; repeat for more
        #[arg(long = "category", value_name = "TEXT", required = true)]
        categories: Vec<String>,
        /// Number of accounts
        #[arg(long, value_name = "N")]
        accounts: u64,
        /// Number of disclosed records
        #[arg(long, value_name = "N")]
        records: u64,
        /// Date of the disclosure: 2026-11-21, 2026-11-21T02:15:00Z or Unix milliseconds
        #[arg(long, value_parser = moment)]
        date: u64,
    },
    /// List the disclosures, and which custodians have recorded each
    List,
}

/// Custodians whose logs have entry `number`.
fn recorded(page: &RegisterPage, number: u64) -> Vec<&str> {
    let seen = page.seen.iter().filter(|(_, s)| s.number >= number);
    seen.map(|(c, _)| c.as_str()).collect()
}

/// A disclosure, as the commands show it.
#[derive(serde::Serialize)]
struct ListedDisclosure<'a> {
    /// Counts the disclosures, from 1.
    number: u64,
    /// Its number among all entries of the register.
    entry: u64,
    entered_ms: u64,
    by: &'a str,
    metadata: &'a DisclosedMetadata,
    recorded_by: Vec<&'a str>,
}

fn disclosures(whole: &RegisterPage) -> Vec<ListedDisclosure<'_>> {
    let mut out = Vec::new();
    for entry in &whole.entries {
        let HomeEvent::Disclosure { by, metadata } = &entry.event else { continue };
        out.push(ListedDisclosure {
            number: out.len() as u64 + 1,
            entry: entry.number,
            entered_ms: entry.time_ms,
            by,
            metadata,
            recorded_by: recorded(whole, entry.number),
        });
    }
    out
}

pub async fn run(command: DisclosureCommand, context: &Context) -> CommandResult {
    let deployment = context.deployment()?;
    let name = &deployment.home()?.name;
    let DisclosureCommand::Enter { legal_basis, document, categories, accounts, records, date } =
        command
    else {
        let whole = journal::register(&deployment, name).await?;
        let all = disclosures(&whole);
        return context.done(&json!({"disclosures": all}), || list(&all));
    };
    let entry = DisclosedMetadata {
        at_ms: date,
        legal_basis,
        document_hash: document_hash(&document)?,
        categories: categories.into_iter().collect(),
        accounts,
        records,
    };
    entry.check().map_err(|why| Failure::usage(why, "correct the command line"))?;
    let home = deployment.home_operator()?;
    home.call(&RecordDisclosure { body: entry.clone() }).await?;
    let whole = journal::register(&deployment, name).await?;
    let entered = disclosures(&whole).into_iter().rfind(|listed| *listed.metadata == entry);
    let entered =
        entered.ok_or_else(|| Failure::bad_answer("the register lacks the disclosure"))?;
    context.done(&entered, || {
        let by = match entered.recorded_by.is_empty() {
            true => "no custodian yet; the home keeps trying".to_owned(),
            false => entered.recorded_by.join(", "),
        };
        format!("Registered disclosure {}\n  recorded by {by}", entered.number)
    })
}

fn list(all: &[ListedDisclosure<'_>]) -> String {
    if all.is_empty() {
        return "The register has no disclosure".into();
    }
    let rows = all.iter().map(|ListedDisclosure { number, metadata, recorded_by, .. }| {
        [
            number.to_string(),
            time(metadata.at_ms),
            metadata.legal_basis.clone(),
            Vec::from_iter(metadata.categories.iter().map(String::as_str)).join(", "),
            metadata.accounts.to_string(),
            metadata.records.to_string(),
            recorded_by.join(", "),
        ]
    });
    let header =
        ["number", "disclosed", "legal basis", "what", "accounts", "records", "recorded by"];
    table(header, rows)
}
