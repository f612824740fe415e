//! `quorate trust`: the file from which browsers and other SDKs learn a deployment.

use crate::commands::Context;
use clap::{Args, Subcommand};
use quorate_client::accounts::trust::trust_file_of_dir;
use quorate_client::exit::{CommandResult, Failure};
use quorate_net::config::check_origin;
use quorate_net::trust_file::TrustFile;
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum TrustCommand {
    /// Write the trust file of an app, from the charter that you have accepted
    ///
    /// Compare the charter's hash with the other companies, and ship the file with the app. Export it again after each
    /// revision of the charter. docs/api/trust.md describes it.
    Export(ExportArgs),
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// File to write [default: standard output]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Public address of a home node; repeat it for each [default: those in the home's descriptor]
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    home_url: Vec<String>,
    /// Sign-in service of an identity authority; repeat it for each
    #[arg(long, value_name = "AUTHORITY=URL", value_parser = parse_sign_in)]
    sign_in: Vec<(String, String)>,
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    let url = text.strip_suffix('/').unwrap_or(text);
    check_origin(url).map(|()| url.to_owned())
}

fn parse_sign_in(text: &str) -> Result<(String, String), &'static str> {
    let (authority, url) = text.split_once('=').ok_or("write AUTHORITY=URL")?;
    Ok((authority.to_owned(), parse_url(url)?))
}

pub fn run(TrustCommand::Export(args): TrustCommand, context: &Context) -> CommandResult {
    let mut file = load(context)?;
    if !args.home_url.is_empty() {
        file.homes[0].urls = args.home_url;
    }
    let names = Vec::from_iter(file.authorities.iter().map(|a| a.company.name.clone()));
    if let Some((unknown, _)) = args.sign_in.iter().find(|(name, _)| !names.contains(name)) {
        let what = format!("the charter has no identity authority {unknown}");
        return Err(Failure::usage(what, format!("name one of these: {}", names.join(", "))));
    }
    for authority in file.authorities.iter_mut().filter(|_| !args.sign_in.is_empty()) {
        let own = args.sign_in.iter().filter(|(name, _)| *name == authority.company.name);
        authority.sign_in_urls = own.map(|(_, url)| url.clone()).collect();
    }
    let Some(out) = args.out else {
        return context.done(&file, || file.to_json().trim_end().to_owned());
    };
    file.save(&out)?;
    let (path, charter) = (out.display(), &file.charter);
    let result = json!({ "file": out, "charter": charter });
    context.done(&result, || {
        format!(
            "Wrote {path} from revision {} of the charter, with the hash {}.",
            charter.revision, charter.hash
        )
    })
}

fn load(context: &Context) -> Result<TrustFile, Failure> {
    match &context.global.trust {
        Some(dir) => trust_file_of_dir(dir),
        None => context.deployment()?.trust_file(),
    }
}
