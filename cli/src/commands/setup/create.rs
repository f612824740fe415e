//! `setup new` and `setup join`: a company creates its root keys and its descriptor.

use super::company::{PLAN_FILE, SetupPlan, directory, failed, lock};
use super::invitation::Invitation;
use super::text;
use crate::commands::Context;
use crate::commands::args::slot_kind;
use crate::commands::officers::propose::{WaitsArgs, floor, officer};
use crate::commands::passphrase::NewKeyArgs;
use crate::prompt::{Required, parsed};
use quorate_authz::officers::{Bootstrap, Floor, Officer, Roster};
use quorate_authz::unlock::SlotKind;
use quorate_client::exit::{CommandResult, Failure};
use quorate_core::policy::{CustodianFacts, Facts, HomeFacts, load};
use quorate_core::types::{CustodianId, DeploymentId};
use quorate_deployment::config::{ClusterRole, HomeOptions, RaftOptions, StoreKind};
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::descriptor::parse_contact;
use quorate_deployment::pki::enrolment::NodeRequest;
use quorate_deployment::pki::entity::{self, EntitySpec, NodeSpec};
use quorate_deployment::pki::files;
use quorate_deployment::pki::files::encrypted::{Protection, is_encrypted};
use quorate_terminal::output::remark;
use serde_json::json;
use std::path::{Path, PathBuf};

const NAME: Required<CustodianId> =
    Required { flag: "NAME", what: "your company's short name, such as ch", parse: parsed };
const ENTITY: Required<String> =
    Required { flag: "--entity", what: "your company's legal name", parse: parsed };
const JURISDICTION: Required<String> =
    Required { flag: "--jurisdiction", what: "your country's code, such as ch", parse: parsed };
const NODES: Required<NodeRequest> = Required {
    flag: "--nodes",
    what: "the request that `quorate-node prepare` printed on each node",
    parse: parsed,
};
const KEYS: Required<SlotKind> = Required {
    flag: "--keys",
    what: "what unlocks your nodes: passphrase, shares, command, pkcs11, or key-file for a trial",
    parse: slot_kind,
};
const CUSTODIANS: Required<CustodianId> =
    Required { flag: "--custodians", what: "each custodian's short name", parse: parsed };
const THRESHOLD: Required<u8> = Required {
    flag: "--threshold",
    what: "the number of custodians that a read needs",
    parse: parsed,
};
const OFFICERS: Required<Officer> = Required {
    flag: "--officer",
    what: "NAME=KEY for each officer, with the public key from `quorate officer init-key`",
    parse: officer,
};

#[derive(Debug, clap::Args)]
struct CompanyArgs {
    /// Your short name, unique in the deployment, such as ch
    name: Option<CustodianId>,
    /// Your company's legal name
    #[arg(long)]
    entity: Option<String>,
    /// The country whose courts can compel you, as a code [default: NAME, if it has two letters]
    #[arg(long, value_name = "CODE")]
    jurisdiction: Option<String>,
    /// The provider that hosts your nodes
    #[arg(long, default_value = "undeclared")]
    provider: String,
    /// The network that your nodes are connected to
    #[arg(long, default_value = "undeclared")]
    network: String,
    /// How the other companies reach your operators, such as a phone number. Their statuses and alerts show it
    #[arg(long, value_name = "TEXT", value_parser = parse_contact)]
    contact: Option<String>,
    /// The request that `quorate-node prepare` printed on each node. They become nodes 1, 2, 3 in this order
    #[arg(long, value_name = "REQUEST,...", value_delimiter = ',')]
    nodes: Vec<NodeRequest>,
    /// What may unlock your nodes: passphrase, shares, command, pkcs11, or key-file for a trial. Nodes are configured for the first; see docs/operations/keys.md
    #[arg(long, value_name = "KIND,...", value_delimiter = ',', value_parser = slot_kind)]
    keys: Vec<SlotKind>,
    #[command(flatten)]
    new_key: NewKeyArgs,
    /// Your own name, for your personal certificate and the logs
    #[arg(long, value_name = "PERSON", default_value = "operator")]
    operator: String,
}

#[derive(Debug, clap::Args)]
pub struct NewArgs {
    #[command(flatten)]
    company: CompanyArgs,
    /// The name by which users know your chat service; transparency reports show it
    #[arg(long, value_name = "TEXT")]
    service_name: Option<String>,
    /// The short names of the custodians; five are recommended
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    custodians: Vec<CustodianId>,
    /// The number of custodians that a read needs; three of five are recommended
    #[arg(long, value_name = "N")]
    threshold: Option<u8>,
    /// A policy file instead of --custodians and --threshold, for example with failure domains
    #[arg(long, value_name = "FILE", conflicts_with_all = ["custodians", "threshold"])]
    policy: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct JoinArgs {
    /// The line that the home sent you
    invitation: Invitation,
    #[command(flatten)]
    company: CompanyArgs,
    /// Join as an identity authority, which has neither nodes nor officers
    #[arg(long, conflicts_with_all = ["nodes", "officers", "quorum", "floor", "keys", "cool_off_hours", "recovery_days"])]
    authority: bool,
    /// Join as a further home, which stores the chats of its region. See docs/operations/companies.md
    #[arg(long, conflicts_with_all = ["authority", "officers", "quorum", "floor", "cool_off_hours", "recovery_days"])]
    as_home: bool,
    /// As a home: the name by which users know your chat service
    #[arg(long, value_name = "TEXT", requires = "as_home")]
    service_name: Option<String>,
    /// An officer, with the public key from `officer init-key`; repeat for each. Three are recommended
    #[arg(long = "officer", value_name = "NAME=KEY", value_parser = officer)]
    officers: Vec<Officer>,
    /// The number of officers who must agree to a decision
    #[arg(long, value_name = "N", default_value_t = 2)]
    quorum: u8,
    /// A higher minimum for policies, as CUSTODIANS,ENTITIES,FAILURE-DOMAINS
    #[arg(long, value_name = "N,N,N", value_parser = floor)]
    floor: Option<Floor>,
    #[command(flatten)]
    waits: WaitsArgs,
}

impl CompanyArgs {
    fn into_spec(self, role: ClusterRole, deployment: DeploymentId) -> Result<EntitySpec, Failure> {
        let id = NAME.one(self.name)?.to_string();
        let is_country = id.len() == 2 && id.chars().all(|c| c.is_ascii_alphabetic());
        let legal_entity = ENTITY.one(self.entity)?;
        let jurisdiction =
            JURISDICTION.one(self.jurisdiction.or(is_country.then(|| id.clone())))?;
        let requests = match role {
            ClusterRole::Authority => Vec::new(),
            ClusterRole::Home => NODES.many(self.nodes)?,
            ClusterRole::Custodian => NODES.many(self.nodes).map_err(|e| Failure {
                next: format!("{}; an identity authority adds --authority instead", e.next),
                ..e
            })?,
        };
        let kinds = if requests.is_empty() { Vec::new() } else { KEYS.many(self.keys)? };
        Ok(EntitySpec {
            deployment,
            role,
            id,
            jurisdiction,
            legal_entity,
            service_name: None,
            provider: self.provider,
            network: self.network,
            contact: self.contact,
            nodes: (1..).zip(requests).map(|(id, r)| NodeSpec::of_request(role, id, r)).collect(),
            store: StoreKind::Redb,
            raft: RaftOptions::for_new_cluster(),
            home: (role == ClusterRole::Home).then(HomeOptions::default),
            key_slots: kinds.into(),
            first_officers: None,
            operator: self.operator,
        })
    }
}

/// Creates the company in `dir`. A repeated command finishes the work, and keeps finished keys.
fn create(
    dir: &Path,
    spec: &EntitySpec,
    mut plan: SetupPlan,
    new_key: NewKeyArgs,
) -> Result<Descriptor, Failure> {
    let (shown, descriptor) = (dir.display(), dir.join("descriptor.json"));
    let mut present = std::fs::read_dir(dir).into_iter().flatten().flatten();
    // On a trial machine, the nodes' directories are inside the company's.
    let is_ours = |name: &str| name.starts_with("node-") || name.starts_with(PLAN_FILE);
    let has_others = present.any(|file| !is_ours(&file.file_name().to_string_lossy()));
    if has_others && !dir.join(PLAN_FILE).exists() {
        let next = "name a new directory for your company's keys with --deployment DIR";
        return Err(Failure::usage(format!("{shown} has other files"), next));
    }
    files::make_dir(dir)?;
    let _lock = lock(dir)?;
    // The home draws a new deployment id in each attempt.
    let options =
        (EntitySpec { deployment: DeploymentId([0; 16]), ..spec.clone() }, &plan.invitation);
    plan.options_hash = blake3::hash(format!("{options:?}").as_bytes()).to_string();
    if descriptor.exists() {
        let known = SetupPlan::load(dir)?;
        plan.first_revision = known.first_revision;
        let is_same = known.options_hash == plan.options_hash;
        if known.first_revision > 0 && !(is_same && known.policy_file == plan.policy_file) {
            let what = format!("the company in {shown} has already accepted a charter");
            return Err(Failure::usage(what, "for changes, the home runs `quorate setup revise`"));
        }
        if !is_same {
            let next = "to start again with new keys, name another directory with --deployment DIR";
            return Err(Failure::usage(format!("{shown} was created with other options"), next));
        }
    }
    plan.save(dir)?;
    if descriptor.exists() {
        return Descriptor::load(&descriptor).map_err(failed);
    }
    let taken = &mut Vec::new();
    let root = new_key.protection(&dir.join("ca.key"), taken)?;
    let online = match spec.role {
        ClusterRole::Authority => new_key.protection(&dir.join(entity::STATEMENT_KEY), taken)?,
        // A home's operator can add a key slot alone.
        ClusterRole::Home => root.clone(),
        // A custodian's operator cannot, and must be able to freeze at once.
        ClusterRole::Custodian => Protection::NONE,
    };
    Ok(entity::init_protected(dir, spec, &root, &online).map_err(failed)?.descriptor)
}

/// Writes a policy file in which any `threshold` of `custodians` can open a key.
pub(super) fn threshold_policy(
    custodians: &[CustodianId],
    threshold: u8,
) -> Result<String, Failure> {
    let count = custodians.len();
    if !(2..count).contains(&threshold.into()) {
        let why = match threshold {
            ..2 => "one custodian could read alone",
            _ => "losing one custodian would lose all messages",
        };
        let next = "choose at least 2, and fewer than there are custodians; 3 of 5 are recommended";
        return Err(Failure::usage(format!("with {threshold} of {count}, {why}"), next));
    }
    Ok(format!("[policy.default]\nthreshold = {threshold}\nmembers = {}\n", json!(custodians)))
}

pub(super) fn read_policy(path: &Path) -> Result<String, Failure> {
    Ok(String::from_utf8_lossy(&files::read(path)?).into_owned())
}

/// Checks the planned policy as if all custodians were independent, and says what losses mean.
fn explain(plan: &SetupPlan, home: &EntitySpec) -> Result<String, Failure> {
    let independent = |id: CustodianId| {
        let (name, identity) = (id.to_string(), blake3::hash(id.as_str().as_bytes()).into());
        let (jurisdiction, entity) = (name.clone(), name);
        (id, CustodianFacts { jurisdiction, entity, identity, provider: None, network: None })
    };
    let facts = Facts {
        homes: vec![HomeFacts::new(&home.id, &home.legal_entity)],
        custodians: plan.custodians().into_iter().map(independent).collect(),
    };
    let wrong = |why: String| Failure::usage(why, "see docs/operations/plan.md");
    let file = load(&plan.policy_file, &facts).map_err(|e| wrong(e.to_string()))?;
    let policy = file.policies.get("default");
    policy.map(text::losses).ok_or_else(|| wrong("the file has no [policy.default]".into()))
}

pub(super) fn new(args: NewArgs, context: &Context) -> CommandResult {
    let (dir, new_key) = (directory(context)?, args.company.new_key);
    let mut spec =
        args.company.into_spec(ClusterRole::Home, entity::new_deployment().map_err(failed)?)?;
    spec.service_name = args.service_name;
    let policy_file = match &args.policy {
        Some(path) => read_policy(path)?,
        None => {
            threshold_policy(&CUSTODIANS.many(args.custodians)?, THRESHOLD.one(args.threshold)?)?
        }
    };
    let plan = SetupPlan { policy_file, ..SetupPlan::default() };
    let losses = explain(&plan, &spec)?;
    let home = create(dir, &spec, plan, new_key)?;
    if !context.output.json {
        remark(format!("{}\n\n{losses}\n", created(&home, dir)));
    }
    invite(&home, context)
}

fn created(own: &Descriptor, dir: &Path) -> String {
    let passphrase = match is_encrypted(&dir.join("ca.key")) {
        true => "Keep their passphrase at another site, too: nobody can recover it.",
        false => "They have NO passphrase; set one with `quorate passphrase`.",
    };
    let (role, name, dir) = (own.role, &own.id, dir.display());
    format!(
        "Created {role} {name} in {dir}. Its root keys are ca.key and identity.key: keep them off the nodes, and keep a copy in a safe.\n{passphrase}"
    )
}

pub(super) fn invite(home: &Descriptor, context: &Context) -> CommandResult {
    let invitation = Invitation::of(home).to_string();
    let is_founded = directory(context)?.join("client.toml").exists();
    let next = if is_founded { "revise" } else { "charter" };
    context.done(&json!({"invitation": invitation, "deployment": home.deployment}), || {
        format!(
            "Send this line to each custodian, identity authority and further home, for `quorate setup join`:\n\
             {invitation}\n\
             With their answers, run: quorate setup {next} *.answer"
        )
    })
}

pub(super) fn join(mut args: JoinArgs, context: &Context) -> CommandResult {
    let (dir, custodian) = (directory(context)?, NAME.one(args.company.name)?);
    args.company.name = Some(custodian.clone());
    let new_key = args.company.new_key;
    if custodian.as_str() == args.invitation.home {
        return Err(Failure::usage(format!("{custodian} is the home's name"), "give your own"));
    }
    let role = match (args.authority, args.as_home) {
        (true, _) => ClusterRole::Authority,
        (_, true) => ClusterRole::Home,
        _ => ClusterRole::Custodian,
    };
    let mut spec = args.company.into_spec(role, args.invitation.deployment)?;
    spec.service_name = args.service_name;
    if role == ClusterRole::Custodian {
        let (officers, waits) = (OFFICERS.many(args.officers)?, args.waits.waits());
        for (position, officer) in officers.iter().enumerate() {
            if let Some(other) = officers[..position].iter().find(|o| o.public == officer.public) {
                let what =
                    format!("officers {} and {} have the same key", other.name, officer.name);
                return Err(Failure::usage(what, "each officer runs `quorate officer init-key`"));
            }
        }
        let (quorum, floor) = (args.quorum, args.floor);
        let first = Bootstrap { custodian, officers, quorum, floor, waits, recovery: None };
        Roster::check_first(&first)
            .map_err(|e| Failure::usage(e, "correct --officer or --quorum"))?;
        spec.first_officers = Some(first);
    }
    let plan = SetupPlan { invitation: args.invitation.to_string(), ..SetupPlan::default() };
    let own = create(dir, &spec, plan, new_key)?;
    let answer = dir.join(format!("{}.answer", own.id));
    own.save(&answer).map_err(failed)?;
    context.done(&json!({"answer": answer, "fingerprint": own.fingerprint()}), || {
        format!(
            "{}\nSend {} to the home that invited you. It is public and signed, so email will do.\n\
             When the charter arrives, run: quorate setup accept CHARTER",
            created(&own, dir),
            answer.display()
        )
    })
}
