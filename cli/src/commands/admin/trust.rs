//! `quorate trust`: the file from which browsers and other SDKs learn a deployment.

use crate::commands::Context;
use clap::{Args, Subcommand};
use quorate_client::accounts::trust::trust_file_of_dir;
use quorate_client::exit::{CommandResult, Failure};
use quorate_deployment::config::check_origin;
use quorate_deployment::trust_file::TrustFile;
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
    /// Public address of a home node; repeat it for each. With several homes, name the home [default: those in each home's descriptor]
    #[arg(long, value_name = "[HOME=]URL", value_parser = parse_home_url)]
    home_url: Vec<(Option<String>, String)>,
    /// Sign-in service of an identity authority; repeat it for each
    #[arg(long, value_name = "AUTHORITY=URL", value_parser = parse_sign_in)]
    sign_in: Vec<(String, String)>,
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    let url = text.strip_suffix('/').unwrap_or(text);
    check_origin(url).map(|()| url.to_owned())
}

fn parse_home_url(text: &str) -> Result<(Option<String>, String), &'static str> {
    let (home, url) = text.split_once('=').map_or((None, text), |(home, url)| (Some(home), url));
    Ok((home.map(str::to_owned), parse_url(url)?))
}

/// Replaces the addresses of each home for which `given` has any.
fn set_home_urls(file: &mut TrustFile, given: &[(Option<String>, String)]) -> Result<(), Failure> {
    let names = Vec::from_iter(file.homes.iter().map(|home| home.company.name.clone()));
    for (name, url) in given {
        let what = match name {
            Some(name) if !names.contains(name) => format!("the charter has no home {name}"),
            None if names.len() > 1 => format!("--home-url {url} does not say whose address it is"),
            _ => continue,
        };
        let next = format!("write HOME=URL, with one of these homes: {}", names.join(", "));
        return Err(Failure::usage(what, next));
    }
    for home in &mut file.homes {
        let is_own = |name: &Option<String>| name.as_ref().is_none_or(|n| *n == home.company.name);
        let urls = Vec::from_iter(given.iter().filter(|it| is_own(&it.0)).map(|it| it.1.clone()));
        if !urls.is_empty() {
            home.urls = urls;
        }
    }
    Ok(())
}

fn parse_sign_in(text: &str) -> Result<(String, String), &'static str> {
    let (authority, url) = text.split_once('=').ok_or("write AUTHORITY=URL")?;
    Ok((authority.to_owned(), parse_url(url)?))
}

pub fn run(TrustCommand::Export(args): TrustCommand, context: &Context) -> CommandResult {
    let mut file = load(context)?;
    set_home_urls(&mut file, &args.home_url)?;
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
