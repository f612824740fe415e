//! `quorate home disclosure`: the home's register of disclosed metadata.

use crate::audit::collect;
use crate::commands::Context;
use crate::commands::officers::order::document_hash;
use crate::output::{moment, table, time};
use quorate_client::exit::{CommandResult, Failure};
use quorate_protocol::api::register::{DisclosedMetadata, RecordDisclosure, RegisterPage};
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub enum DisclosureCommand {
    /// Register a disclosure permanently; custodians record its hash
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
    /// List the register, and which custodians have recorded each entry
    List,
}

/// Custodians whose logs have entry `number`.
fn recorded(page: &RegisterPage, number: u64) -> Vec<&str> {
    let seen = page.seen.iter().filter(|(_, s)| s.number >= number);
    seen.map(|(c, _)| c.as_str()).collect()
}

pub async fn run(command: DisclosureCommand, context: &Context) -> CommandResult {
    let deployment = context.deployment()?;
    let DisclosureCommand::Enter { legal_basis, document, categories, accounts, records, date } =
        command
    else {
        let page = collect::register(&deployment).await?;
        return context.done(&page, || list(&page));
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
    let home = deployment.operator(&deployment.file.home)?;
    let page = home.call(&RecordDisclosure { body: entry }).await?;
    let read = page.disclosures.first().map(|d| d.read());
    let number = read.and_then(Result::ok).map_or(page.number, |d| d.number);
    let by = recorded(&page, number);
    context.done(&json!({"number": number, "recorded_by": by}), || {
        let by = match by.is_empty() {
            true => "no custodian yet; the home keeps trying".to_owned(),
            false => by.join(", "),
        };
        format!("Registered disclosure {number}\n  recorded by {by}")
    })
}

fn list(page: &RegisterPage) -> String {
    if page.disclosures.is_empty() {
        return "The register is empty".into();
    }
    let rows = page.disclosures.iter().filter_map(|signed| {
        let d = signed.read().ok()?;
        let categories: Vec<&str> = d.metadata.categories.iter().map(String::as_str).collect();
        let (accounts, records) = (d.metadata.accounts.to_string(), d.metadata.records.to_string());
        let (number, at, by) =
            (d.number.to_string(), time(d.metadata.at_ms), recorded(page, d.number));
        let basis = d.metadata.legal_basis.clone();
        Some([number, at, basis, categories.join(", "), accounts, records, by.join(", ")])
    });
    let header =
        ["number", "disclosed", "legal basis", "what", "accounts", "records", "recorded by"];
    table(header, rows)
}
