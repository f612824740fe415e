//! `quorate person`: personal certificates for a company's operator plane.

use crate::commands::Context;
use crate::commands::entity::warn_skipped;
use crate::commands::passphrase::NewKeyArgs;
use crate::commands::setup::{deployment_of, lock, push_bundle, write_home};
use crate::prompt::require_consent;
use quorate_client::deployment::{ClientFile, OperatorFile};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::entity::Entity;
use quorate_deployment::pki::files::encrypted::Protection;
use quorate_deployment::pki::files::{self, Access};
use quorate_deployment::pki::people::{self, PersonError, PersonalCertificate};
use quorate_deployment::pki::person::{Person, PersonKey, PersonRole, Roles, check_name};
use quorate_deployment::pki::trust::bundle::Bundle;
use quorate_protocol::api::operator::GetCluster;
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::{remark, table, time};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum PersonCommand {
    /// Make your key in a directory of your own, and print a public request for a certificate
    Request(NewKeyArgs),
    /// Issue a certificate for a request, in the company's directory
    Add {
        /// The name of the person or program, as logs will show it
        #[arg(value_parser = parse_name)]
        name: String,
        /// The line that `quorate person request` printed
        request: PersonKey,
        /// Any of view, backup, operate and freeze, separated by commas
        ///
        /// view reads every status and list. freeze also freezes a custodian. backup makes, checks and prunes
        /// backups. operate makes every other change, and includes view. A restore needs both backup and operate.
        #[arg(long)]
        roles: Roles,
        #[command(flatten)]
        delivery: DeliveryArgs,
    },
    /// Install the file from `person add` or `person renew` in your own directory
    Install {
        /// The file NAME.person
        file: PathBuf,
    },
    /// Issue a person's next certificate, with the same key and roles
    Renew {
        /// The person
        name: String,
        #[command(flatten)]
        delivery: DeliveryArgs,
    },
    /// Revoke all certificates of a person, and tell the nodes
    Revoke {
        /// The person
        name: String,
        /// Do not ask, even if nobody could operate the nodes afterwards
        #[arg(long)]
        yes: bool,
        /// Only sign the revocation; it takes effect with `quorate setup push`
        #[arg(long)]
        no_push: bool,
    },
    /// List the company's people, their roles, and when their certificates expire
    List,
}

#[derive(Debug, clap::Args)]
pub struct DeliveryArgs {
    /// Where to write the person's public file [default: NAME.person in the company's directory]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Do not contact the nodes; `quorate setup push` tells them the new expiry date later
    #[arg(long)]
    no_push: bool,
}

/// `NAME.person`: a certificate, and what its owner needs to connect. It has no secret.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PersonFile {
    certificate: String,
    /// `HOST:PORT` of each node's operator plane.
    addresses: Vec<String>,
    bundle: Value,
}

fn parse_name(name: &str) -> Result<String, String> {
    check_name(name).map(|()| name.into())
}

pub async fn run(command: PersonCommand, context: &Context) -> CommandResult {
    let dir = context.global.deployment.as_deref().ok_or_else(|| {
        let next = "add --deployment DIR: your own directory for `request` and `install`, otherwise the company's";
        Failure::usage("no directory is named", next)
    })?;
    // Two people who are added at the same time must not get the same number.
    let is_change = !matches!(command, PersonCommand::Request(_) | PersonCommand::List);
    let _lock = is_change.then(|| lock(dir)).transpose()?;
    match command {
        PersonCommand::Request(new_key) => {
            let protection = match Protection::of(&dir.join(people::KEY_FILE))? {
                Some(present) => present,
                None => {
                    new_key.protection(&dir.join(people::REQUESTED_KEY_FILE), &mut Vec::new())?
                }
            };
            let request = people::request(dir, &protection).map_err(failure)?;
            if !context.output.json {
                remark(
                    "Send this public request to the holder of your company's root key, who runs `quorate person add NAME REQUEST --roles ROLES`:",
                );
            }
            context.done(&json!({"request": request}), || request.to_string())
        }
        PersonCommand::Add { name, request, roles, delivery } => {
            let company = open(dir)?;
            let issued = company.add_person(&name, &roles, &request).map_err(failure)?;
            deliver(&company, issued, delivery, context).await
        }
        PersonCommand::Renew { name, delivery } => {
            let company = open(dir)?;
            let issued = company.renew_person(&name).map_err(failure)?;
            deliver(&company, issued, delivery, context).await
        }
        PersonCommand::Install { file } => install(dir, &file, context),
        PersonCommand::Revoke { name, yes, no_push } => {
            revoke(open(dir)?, &name, yes, no_push, context).await
        }
        PersonCommand::List => list(dir, context),
    }
}

fn open(dir: &Path) -> Result<Entity, Failure> {
    let next = "name the directory of a home or custodian, which has ca.key and identity.key, with --deployment DIR; if these keys are offline, run the command there with --no-push";
    let company = Entity::open(dir).map_err(|e| Failure::usage(e, next))?;
    if company.descriptor.role == ClusterRole::Authority {
        return Err(Failure::usage("an identity authority has no nodes to operate", next));
    }
    Ok(company)
}

fn failure(error: impl Into<PersonError>) -> Failure {
    use PersonError::*;
    let error = error.into();
    let next = match &error {
        Entity(_) | File(_) => "fix the error and run the command again".into(),
        Unknown(_) => "`quorate person list` shows the names".into(),
        Revoked(_) | KeyTaken(_) => {
            "make a new key with `quorate --deployment NEW_DIR person request`, and give that request to `quorate person add`".into()
        }
        NameTaken(name) => format!("choose another name, or first run `quorate person revoke {name}`"),
        TooMany => "revoke unused ones with `quorate person revoke NAME`".into(),
        OtherKey(_) => "name the directory of your `quorate person request` with --deployment DIR".into(),
        OtherCompany => "check who sent the file; use a separate directory for each company".into(),
        Unlisted => "ask for a new file from `quorate person renew NAME`".into(),
    };
    let exit = if matches!(error, Entity(_) | File(_)) { Exit::Failed } else { Exit::Conflict };
    Failure::new(exit, "person", error, next)
}

fn describe(person: &Person, company: &Descriptor) -> String {
    let Person { name, roles, expires_ms, .. } = person;
    let (id, end, fingerprint) = (&company.id, time(*expires_ms), company.fingerprint());
    format!(
        "the certificate of {name} ({roles}), valid until {end}.\nFingerprint of {id}: {fingerprint}"
    )
}

async fn deliver(
    company: &Entity,
    PersonalCertificate { person, pem }: PersonalCertificate,
    args: DeliveryArgs,
    context: &Context,
) -> CommandResult {
    let (name, bundle) = (&person.name, company.accepted().map_err(failure)?.to_json());
    let file = PersonFile {
        certificate: pem,
        addresses: company.operator_addresses().map_err(failure)?,
        bundle: serde_json::from_slice(&bundle).map_err(Failure::internal)?,
    };
    let path = args.out.unwrap_or_else(|| company.dir.join(format!("{name}.person")));
    files::replace(&path, &serde_json::to_vec(&file).map_err(Failure::internal)?, Access::Public)?;
    let is_pushed = !args.no_push
        && match push_bundle(&company.dir, context).await {
            // The nodes would also refuse to revoke this certificate.
            Err(refusal) if refusal.exit == Exit::Conflict => return Err(refusal),
            pushed => pushed.is_ok(),
        };
    context.done(&json!({"person": person, "file": path, "pushed": is_pushed}), || {
        let mut text = format!("Issued {}\n", describe(&person, &company.descriptor));
        text += &match company.local_operator().as_ref() == Some(&person) {
            true => format!("Installed it in {}.", company.dir.display()),
            false => format!(
                "Send {} to {name}, who runs `quorate --deployment DIR person install FILE`.",
                path.display()
            ),
        };
        if !is_pushed {
            text += "\nIt works at once. Run `quorate setup push`, so that the nodes warn before it expires.";
        }
        text
    })
}

fn install(dir: &Path, path: &Path, context: &Context) -> CommandResult {
    let invalid = |why: &dyn std::fmt::Display| {
        let what = format!("cannot install {}: {why}", path.display());
        Failure::usage(what, "ask for a new file from `quorate person renew NAME`")
    };
    let file: PersonFile = serde_json::from_slice(&files::read(path)?).map_err(|e| invalid(&e))?;
    let bundle = Bundle::from_json(file.bundle.to_string().as_bytes()).map_err(|e| invalid(&e))?;
    let members = || bundle.members.values().map(|member| &member.descriptor);
    let unfounded = || invalid(&"its company had not run `quorate setup accept`");
    let charter = bundle.charter.as_ref().ok_or_else(unfounded)?;
    let company = &bundle.members[&bundle.issuer].descriptor;
    let person = people::install(dir, &file.certificate, &bundle).map_err(failure)?;
    // In the company's own directory, `quorate setup` maintains these files.
    if !dir.join("descriptor.json").exists() {
        let urls = |all: Vec<String>| all.iter().map(|at| format!("https://{at}")).collect();
        let operator = OperatorFile {
            endpoints: urls(file.addresses),
            ca: "ca.crt".into(),
            certificate: people::CERTIFICATE_FILE.into(),
            key: people::KEY_FILE.into(),
        };
        files::replace(&dir.join(&operator.ca), company.ca_pem.as_bytes(), Access::Public)?;
        let custodians = members().filter(|member| member.role == ClusterRole::Custodian);
        let homes = charter.homes().map(|listed| {
            write_home(
                dir,
                bundle.members.get(&listed.id).map_or(listed, |newest| &newest.descriptor),
            )
        });
        let client = ClientFile {
            deployment: company.deployment.to_string(),
            homes: homes.collect::<Result<_, _>>()?,
            trust: Some("trust".into()),
            audit: custodians.map(|c| (c.id.clone(), urls(c.addresses(|p| p.audit)))).collect(),
            operator: [(company.id.clone(), operator)].into(),
            ..context.deployment().map(|known| known.file).unwrap_or_default()
        };
        client.write(dir).map_err(|e| Failure::file("write", &dir.join("client.toml"), &e))?;
    }
    let value =
        json!({"person": person, "company": company.id, "fingerprint": company.fingerprint()});
    context.done(&value, || format!("Installed {}", describe(&person, company)))
}

async fn revoke(
    mut company: Entity,
    name: &str,
    yes: bool,
    no_push: bool,
    context: &Context,
) -> CommandResult {
    let (person, id) = (company.person(name).map_err(failure)?, company.descriptor.id.clone());
    let is_local = company.local_operator().is_some_and(|local| local.number == person.number);
    let operates = |p: &Person| p.roles.allow(PersonRole::Operate) && !company.has_revoked(p);
    let remains = |p: &Person| *p != person && operates(p) && p.expires_ms > now_ms();
    if operates(&person) && !company.people().map_err(failure)?.iter().any(remains) {
        require_consent(yes, &format!("{name} is the last person who can operate {id}"))?;
    } else if operates(&person) && is_local {
        let risk = format!(
            "this directory uses the certificate of {name}, and will not reach the nodes until you install another one here"
        );
        require_consent(yes, &risk)?;
    }
    warn_skipped(&company.revoke_person(&person).map_err(failure)?, "run `quorate setup push`");
    if no_push {
        return context.done(&json!({"person": person, "confirmed": false}), || {
            format!("Signed the revocation. The certificate of {name} STILL WORKS until you run `quorate setup push`.")
        });
    }
    let nodes = match push_bundle(&company.dir, context).await {
        Ok(nodes) => nodes,
        Err(_) if is_local && is_refused_as_revoked(&company).await => Vec::new(),
        Err(e) => {
            let what = format!("the certificate of {name} may still work: {}", e.what);
            return Err(Failure { what, ..e });
        }
    };
    context.done(&json!({"person": person, "confirmed": true, "nodes": nodes}), || {
        let lines: String = nodes.iter().map(|line| format!("\n  {line}")).collect();
        format!("Revoked {name}. The nodes of {id} pass this on to each other.{lines}")
    })
}

/// A node that already knows of the revocation of our own certificate confirms it by refusing.
async fn is_refused_as_revoked(company: &Entity) -> bool {
    let ask = async {
        let nodes = deployment_of(&company.dir)?.operator(&company.descriptor.id)?;
        nodes.call(&GetCluster {}).await.map_err(Failure::from)
    };
    ask.await.is_err_and(|e| e.code == ErrorCode::CertificateRevoked)
}

fn list(dir: &Path, context: &Context) -> CommandResult {
    let next = "name the company's directory with --deployment DIR";
    let own =
        Descriptor::load(&dir.join("descriptor.json")).map_err(|e| Failure::usage(e, next))?;
    let bundle = Bundle::accepted(&dir.join("trust"), &own)?;
    let revoked = &bundle.members[&bundle.issuer].descriptor.revoked_people;
    let state = |person: &Person| match revoked.contains(&person.number) {
        true => "revoked",
        false if person.expires_ms < now_ms() => "expired",
        false => "valid",
    };
    let all: Vec<_> =
        bundle.people.iter().map(|p| json!({"person": p, "state": state(p)})).collect();
    context.done(&all, || {
        let row =
            |p: &Person| [p.name.clone(), p.roles.to_string(), time(p.expires_ms), state(p).into()];
        table(["name", "roles", "expires", "state"], bundle.people.iter().map(row))
    })
}
