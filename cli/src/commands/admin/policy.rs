//! `quorate policy explain|lint FILE`.
//!
//! What a policy means depends on who runs which custodian, and in which jurisdiction. This comes
//! from descriptors or from a topology file. Without them, all custodians count as independent.

use crate::commands::Context;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::small_file::read_limited;
use quorate_core::policy::{
    CustodianFacts, Facts, HomeFacts, LoadError, PolicyFile, Probability, Report, analyse, load,
};
use quorate_core::types::CustodianId;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::charter::{Charter, facts};
use quorate_deployment::pki::trust::revisions::is_former_file;
use quorate_deployment::pki::{Descriptor, TrustStore};
use quorate_deployment::topology::Topology;
use quorate_terminal::output::remark;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Most descriptor files that are read.
const DESCRIPTORS_MAX: usize = 1024;

/// Where policies and the facts about custodians come from.
#[derive(Clone, Debug, clap::Args)]
pub struct Input {
    /// TOML file with [policy.NAME] and [bloc], a whole topology, or a charter
    file: PathBuf,
    /// Charter, or directory with the descriptors of home and custodians (*.json, or one directory for each)
    #[arg(long, value_name = "PATH")]
    descriptors: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
pub enum PolicyCommand {
    /// Explain a policy: which custodians are enough, which can block, and what each loss means
    Explain {
        #[command(flatten)]
        input: Input,
        /// Only this policy of the file
        #[arg(long, value_name = "NAME")]
        policy: Option<String>,
        /// Probability that a custodian answers, such as 0.99, to estimate availability
        #[arg(long, value_name = "P", value_parser = chance)]
        availability: Option<Probability>,
    },
    /// Check policies, and say how to correct them
    Lint {
        #[command(flatten)]
        input: Input,
        /// Fail on warnings, too
        #[arg(long)]
        strict: bool,
    },
}

fn chance(text: &str) -> Result<Probability, String> {
    let chance = text.parse().ok().and_then(Probability::new);
    chance.ok_or_else(|| "give a number between 0 and 1, such as 0.99".to_owned())
}

pub fn run(command: &PolicyCommand, context: &Context) -> CommandResult {
    match command {
        PolicyCommand::Explain { input, policy, availability } => {
            explain(input, policy.as_deref(), *availability, context)
        }
        PolicyCommand::Lint { input, strict } => lint(input, *strict, context),
    }
}

fn explain(
    input: &Input,
    only: Option<&str>,
    chance: Option<Probability>,
    context: &Context,
) -> CommandResult {
    let (file, facts) = read(input)?;
    let mut reports = reports(&file, &facts, chance);
    if let Some(only) = only {
        reports.retain(|r| r.name == only);
        if reports.is_empty() {
            let names: Vec<_> = file.policies.keys().map(String::as_str).collect();
            let what = format!("{} has no policy \"{only}\"", input.file.display());
            let next = format!("it has: {}", names.join(", "));
            return Err(Failure::new(Exit::Conflict, "no_such_policy", what, next));
        }
    }
    for report in &reports {
        context.show(report, || report.to_string())?;
    }
    Ok(Exit::Ok)
}

fn lint(input: &Input, strict: bool, context: &Context) -> CommandResult {
    let (file, facts) = read(input)?;
    let mut count = 0;
    for Report { name, id, text, warnings, .. } in reports(&file, &facts, None) {
        count += warnings.len();
        let found = json!({"policy": name, "id": id, "text": text, "warnings": warnings});
        context.show(&found, || {
            let warnings = warnings.iter().map(|w| format!("\n  warning: {w}"));
            format!("{name}: ok: {text}{}", warnings.collect::<String>())
        })?;
    }
    if strict && count > 0 {
        let what = format!("{count} warnings, which --strict treats as errors");
        let next = "correct the policies, or omit --strict";
        return Err(Failure::new(Exit::Failed, "policy_warnings", what, next));
    }
    Ok(Exit::Ok)
}

fn reports(file: &PolicyFile, facts: &Facts, chance: Option<Probability>) -> Vec<Report> {
    let each = file.policies.values();
    each.map(|named| analyse(named, &file.blocs, facts, chance)).collect()
}

pub(crate) fn read(input: &Input) -> Result<(PolicyFile, Facts), Failure> {
    let (path, name) = (&input.file, input.file.display().to_string());
    let bytes = read_limited(path).map_err(|e| Failure::file("read", path, &e))?;
    // No TOML file starts like JSON.
    if bytes.starts_with(b"{") {
        let next = "give a charter, or a TOML file";
        let charter = Charter::load(path).map_err(|e| Failure::usage(e, next))?;
        return Ok((charter.policies().clone(), charter.facts().clone()));
    }
    let text = String::from_utf8(bytes)
        .map_err(|_| Failure::usage(format!("{name} is not text"), "give a TOML file"))?;
    let (text, facts) = match (&input.descriptors, Topology::parse(&name, &text)) {
        (Some(dir), _) => (text, from_descriptors(dir)?),
        (None, Ok(topology)) => (topology.policy_toml.clone(), from_topology(&topology)?),
        (None, Err(_)) => {
            remark(
                "note: no descriptors were given, so all custodians count as independent, and policy ids differ from the deployment's. Give --descriptors CHARTER",
            );
            (text.clone(), assumed(&text))
        }
    };
    let file = load(&text, &facts).map_err(|e| {
        let next = match e {
            LoadError::Refused(_) => "each line says how to correct it",
            LoadError::Toml(_) => "correct the file",
            LoadError::TooLong(_) => "a policy file is small; is this the right one?",
        };
        Failure::new(Exit::Failed, "policy_refused", format!("{name}: {e}"), next)
    })?;
    if file.policies.is_empty() {
        let next = "write a table [policy.default] with threshold and members";
        return Err(Failure::usage(format!("{name} has no policy"), next));
    }
    Ok((file, facts))
}

/// Adds a custodian's jurisdiction, legal entity, provider and network. Empty means undeclared.
fn add(facts: &mut Facts, name: &str, identity: [u8; 32], about: [&str; 4]) -> Result<(), Failure> {
    let [jurisdiction, entity, provider, network] = about.map(str::to_owned);
    let [provider, network] = [provider, network].map(|s| Some(s).filter(|s| !s.is_empty()));
    let id = CustodianId::new(name).map_err(|e| Failure::usage(e, "correct the name"))?;
    facts
        .custodians
        .insert(id, CustodianFacts { jurisdiction, entity, identity, provider, network });
    Ok(())
}

fn from_topology(topology: &Topology) -> Result<Facts, Failure> {
    let homes = topology.homes.iter().map(|home| HomeFacts::new(&home.jurisdiction, &home.entity));
    let mut facts = Facts { homes: homes.collect(), ..Facts::default() };
    for c in &topology.custodians {
        let identity = blake3::hash(c.name.as_bytes()).into();
        add(&mut facts, &c.name, identity, [&c.jurisdiction, &c.entity, &c.provider, &c.network])?;
    }
    Ok(facts)
}

/// Facts for a policy without descriptors: every custodian is independent.
fn assumed(text: &str) -> Facts {
    let mut names = BTreeSet::new();
    if let Ok(table) = text.parse::<toml::Table>() {
        table.get("policy").into_iter().for_each(|p| members(p, &mut names));
    }
    let homes = vec![HomeFacts::new("jurisdiction of the home", "entity of the home")];
    let mut facts = Facts { homes, ..Facts::default() };
    for name in &names {
        let about = [&format!("jurisdiction of {name}"), &format!("entity of {name}"), "", ""];
        // Loading the policy reports an invalid name.
        let _ = add(&mut facts, name, blake3::hash(name.as_bytes()).into(), about);
    }
    facts
}

fn members(value: &toml::Value, names: &mut BTreeSet<String>) {
    match value {
        toml::Value::Table(table) => {
            if let Some(toml::Value::Array(list)) = table.get("members") {
                names.extend(list.iter().filter_map(toml::Value::as_str).map(str::to_owned));
            }
            table.values().for_each(|v| members(v, names));
        }
        toml::Value::Array(list) => list.iter().for_each(|v| members(v, names)),
        _ => {}
    }
}

fn from_descriptors(path: &Path) -> Result<Facts, Failure> {
    let next =
        "give a charter, or a directory with valid descriptors of the homes and the custodians";
    if path.is_file() {
        return Ok(Charter::load(path).map_err(|e| Failure::usage(e, next))?.facts().clone());
    }
    let loaded = descriptor_files(path)?.into_iter().map(|file| Descriptor::load(&file));
    let mut all: Vec<_> = loaded.collect::<Result<_, _>>().map_err(|e| Failure::usage(e, next))?;
    all.sort_by_key(|d| d.revision);
    let no_home =
        || Failure::usage(format!("{} has no descriptor of a home", path.display()), next);
    let home = all.iter().find(|d| d.role == ClusterRole::Home).ok_or_else(no_home)?.clone();
    all.retain(|d| d.role != ClusterRole::Authority);
    let trust = TrustStore::of(home, all).map_err(|e| Failure::usage(e, next))?;
    Ok(facts(trust.all().iter().map(|member| &**member)))
}

/// `DIR/*.json` and `DIR/*/descriptor.json`.
fn descriptor_files(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = std::fs::read_dir(dir).map_err(|e| Failure::file("read", dir, &e))?;
    let paths = entries.flatten().take(DESCRIPTORS_MAX).map(|entry| entry.path());
    let paths = paths.flat_map(|path| [path.join("descriptor.json"), path]);
    let is_json = |path: &PathBuf| path.is_file() && path.extension().is_some_and(|e| e == "json");
    let mut out: Vec<_> = paths.filter(is_json).filter(|path| !is_former_file(path)).collect();
    out.sort();
    Ok(out)
}
