//! `setup charter` and `setup revise`: a home writes a charter. That alone changes nothing.

use super::company::{Company, PROPOSED_FILE, SetupPlan, load_charter, lock, refused};
use super::create::{read_policy, threshold_policy};
use super::homes::{RivalArgs, require_moved};
use super::text::{describe, fault_tolerance, listed};
use crate::commands::Context;
use crate::commands::args::pair;
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::now_ms;
use quorate_core::policy::rename_custodian;
use quorate_core::types::CustodianId;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::charter::{Charter, CharterError, Terms};
use quorate_deployment::pki::files::{self, Access};
use quorate_deployment::pki::trust::revisions::check_names;
use quorate_deployment::pki::trust::updates::check_update;
use quorate_deployment::pki::{Descriptor, TrustStore};
use quorate_terminal::output::remark;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct CharterArgs {
    /// The files from `setup join`. For a revision: those of new members, or the descriptor.json of one with new root keys
    #[arg(value_name = "ANSWER")]
    answers: Vec<PathBuf>,
    /// The file to write [default: revision-N.charter in your company's directory]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct ReviseArgs {
    #[command(flatten)]
    files: CharterArgs,
    /// Give custodian NEW the place of OLD in the policy. OLD stays a member until you remove it
    #[arg(long, value_name = "OLD=NEW", value_parser = |text: &str| pair::<CustodianId, CustodianId>(text, '=', "OLD=NEW"))]
    replace: Vec<(CustodianId, CustodianId)>,
    /// Use the policy in this file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["replace", "custodians"])]
    policy: Option<PathBuf>,
    /// Use a policy of these custodians, without failure domains
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        requires = "threshold",
        conflicts_with = "replace"
    )]
    custodians: Vec<CustodianId>,
    /// The number of --custodians that a read needs
    #[arg(long, value_name = "N", requires = "custodians")]
    threshold: Option<u8>,
    /// Declare that this custodian is gone for good, so that nobody waits for it
    #[arg(long, value_name = "NAME")]
    lost: Vec<CustodianId>,
    /// End a company's membership. A custodian's keys must have moved first
    #[arg(long, value_name = "NAME")]
    remove: Vec<String>,
    /// With --remove of a custodian: this other home's operator has confirmed that its keys have moved; repeat for each
    #[arg(long, value_name = "HOME", requires = "remove")]
    confirmed_by: Vec<String>,
    /// With --remove of a home: accept that nobody can read its chats any more
    #[arg(long, requires = "remove")]
    abandon_chats: bool,
    /// Replace this revision of another home, which some officers have already signed
    #[arg(long, value_name = "CHARTER")]
    after: Option<PathBuf>,
    /// Also follow this competing revision, which some companies have accepted, and add its members; repeat for each
    ///
    /// If the branches give one name to two companies, remove that name, and let both join again under new names.
    #[arg(long, value_name = "CHARTER")]
    merge: Vec<PathBuf>,
    #[command(flatten)]
    rivals: RivalArgs,
    /// Bring back a member that officers have withdrawn, or that was declared lost
    #[arg(long, value_name = "NAME")]
    readmit: Vec<String>,
    /// Allow statements of this feature level. Every company must have run `setup sign-level`
    #[arg(long)]
    level: Option<u32>,
    /// Accept that fewer custodians may be lost under the new policy
    #[arg(long)]
    lower_fault_tolerance: bool,
}

fn unusable(error: impl std::fmt::Display) -> Failure {
    refused(error, "no charter was written; correct the answers or the options")
}

impl CharterArgs {
    /// Adds the answers to the members.
    fn add_to(&self, terms: &mut Terms) -> Result<(), Failure> {
        for path in &self.answers {
            let next = "name the file that `quorate setup join` wrote";
            let answer = Descriptor::load(path).map_err(|e| Failure::usage(e, next))?;
            let Some(member) = terms.members.get_mut(&answer.id) else {
                terms.insert(answer);
                continue;
            };
            let has_new_identity = answer.claims_to_succeed(member);
            if member.fingerprint() != answer.fingerprint() && !has_new_identity {
                let what = format!("{}: another key has the name {}", path.display(), answer.id);
                let next = "ask that company which answer is right; a new member needs a new name";
                return Err(refused(what, next));
            }
            if has_new_identity || answer.revision > member.revision {
                *member = answer;
            } else {
                remark(format!(
                    "warning: ignored {}, because it has nothing new about {}. After a new CA, ask for its descriptor.json",
                    path.display(),
                    answer.id
                ));
            }
        }
        Ok(())
    }

    /// Stores the charter, and shows it.
    fn issue(&self, home: &Company, charter: &Charter, context: &Context) -> CommandResult {
        let accepted = home.accepted.charter.as_ref();
        let default = || home.dir.join(format!("revision-{}.charter", charter.revision));
        let out = self.out.clone().unwrap_or_else(default);
        for path in [&home.dir.join(PROPOSED_FILE), &out] {
            files::replace(path, &charter.to_json(), Access::Public)?;
        }
        let value = json!({"charter": out, "hash": charter.hash(), "revision": charter.revision});
        context.done(&value, || {
            format!(
                "{}\n\nWrote {out}. Send it to all operators and officers, and arrange one phone call with them.\n\
                 During the call, run: quorate setup accept {out}",
                describe(charter, accepted),
                out = out.display()
            )
        })
    }
}

/// Numbers `charter` after the proposal `last`, or returns that one if it says the same.
///
/// Somebody may have signed `last`, and nobody signs one number twice. `parents` are the revisions
/// that `charter` follows directly.
fn numbered(
    charter: Charter,
    last: Option<Charter>,
    parents: &[Charter],
) -> Result<Charter, Failure> {
    let Some(last) = last else { return Ok(charter) };
    let (revision, issued_ms) = (last.revision, last.issued_ms);
    let (earlier, merged) = (last.earlier.clone(), last.merged.clone());
    let is_repeat = *last == Terms { revision, earlier, merged, issued_ms, ..(*charter).clone() }
        && parents.iter().all(|parent| last.includes(parent.revision, parent.hash()));
    match is_repeat && (issued_ms..last.signatures_end_ms()).contains(&now_ms()) {
        true => Ok(last),
        false => Terms::from(charter).after(&last).try_into().map_err(unusable),
    }
}

/// Refuses members that are valid, but most likely a mistake.
fn check_members(charter: &Charter, parents: &[Charter]) -> Result<(), Failure> {
    if charter.of_role(ClusterRole::Authority).next().is_none() {
        let what = "the charter has no identity authority, so nobody could get an account";
        return Err(refused(what, "add the answer from a `quorate setup join … --authority`"));
    }
    let is_new = |name: &String| parents.iter().all(|known| !known.members.contains_key(name));
    let (in_policy, mut owners) = (charter.policy().policy.custodians(), BTreeMap::new());
    for (name, member) in &charter.members {
        if is_new(name) && member.custodian().is_some_and(|id| !in_policy.contains(&id)) {
            let next = match parents.first() {
                Some(_) => format!("add --replace OLD={name}, or --custodians and --threshold"),
                None => "leave its answer out, or repeat `quorate setup new` with it".into(),
            };
            return Err(refused(format!("the policy does not name custodian {name}"), next));
        }
        for address in member.endpoints.values() {
            let other = owners.insert(address, name).filter(|other| *other != name);
            if let Some(other) = other.filter(|other| is_new(name) || is_new(other)) {
                let what = format!("{other} and {name} both have a node at {address}");
                // A member can claim any address, and must not keep its successor out that way.
                if is_new(name) && is_new(other) {
                    let next = "ask them which address is wrong, and for a new answer";
                    return Err(refused(what, next));
                }
                remark(format!("warning: {what}; ask the new member whether its address is right"));
            }
        }
    }
    Ok(())
}

pub(super) fn charter(args: &CharterArgs, context: &Context) -> CommandResult {
    let home = Company::home(context)?;
    let _lock = lock(&home.dir)?;
    if home.accepted.charter.is_some() {
        let next = "see it with `quorate setup show`, or change it with `quorate setup revise`";
        return Err(refused("you have already accepted a charter", next));
    }
    let plan = SetupPlan::load(&home.dir)?;
    if !plan.invitation.is_empty() {
        let next = "send your answer to that home, and accept its charter";
        return Err(refused("the home that invited you writes the first charter", next));
    }
    let mut terms = Terms::first(std::slice::from_ref(&home.own), &plan.policy_file, now_ms());
    args.add_to(&mut terms)?;
    require_answers(&terms, plan.custodians())?;
    let charter = Charter::try_from(terms).map_err(unusable)?;
    check_members(&charter, &[])?;
    args.issue(&home, &numbered(charter, home.proposed()?, &[])?, context)
}

fn require_answers(terms: &Terms, mut custodians: BTreeSet<CustodianId>) -> Result<(), Failure> {
    custodians.retain(|id| !terms.members.contains_key(id.as_str()));
    if custodians.is_empty() {
        return Ok(());
    }
    let next = "name the file that `quorate setup join` wrote for each new company";
    Err(refused(format!("there is no answer from {}", listed(&custodians)), next))
}

impl ReviseArgs {
    /// Returns the newest proposal that officers may have signed.
    fn last_proposal(
        &self,
        home: &Company,
        accepted: &Charter,
    ) -> Result<Option<Charter>, Failure> {
        let own = home.proposed()?;
        let Some(path) = &self.after else { return Ok(own) };
        let other = load_charter(path)?;
        other.check_follows(accepted).map_err(unusable)?;
        if other.revision == accepted.revision {
            return Err(refused("you have already accepted that revision", "leave out --after"));
        }
        Ok(own.filter(|own| own.includes(other.revision, other.hash())).or(Some(other)))
    }

    /// Fails if removing `member` can make chats unreadable by mistake.
    async fn check_removal(&self, home: &Company, member: &Descriptor) -> Result<(), Failure> {
        let name = &member.id;
        if *name == home.own.id {
            return Err(refused(
                "a home cannot remove itself",
                "ask another home to write that revision",
            ));
        }
        if member.role == ClusterRole::Home && !self.abandon_chats {
            return Err(refused(
                format!("chats never move, so nobody could read the chats of home {name} any more"),
                "let its users export them, then add --abandon-chats; see docs/operations/companies.md",
            ));
        }
        let Some(custodian) = member.custodian() else { return Ok(()) };
        let operated = home.deployment()?.file.operator;
        let accepted = home.accepted.charter.iter().flat_map(|charter| charter.homes());
        for other in accepted.map(|other| &other.id) {
            let is_exempt = self.confirmed_by.contains(other) || self.remove.contains(other);
            if *other != home.own.id && is_exempt {
                continue;
            }
            if *other != home.own.id && !operated.contains_key(other) {
                return Err(refused(
                    format!("keys of home {other} may still depend on {name}"),
                    format!(
                        "when `quorate setup status` at {other} says that it uses a policy without {name}, add --confirmed-by {other}"
                    ),
                ));
            }
            require_moved(home, other, &custodian).await?;
        }
        Ok(())
    }

    fn policy_file(&self, accepted: &Charter) -> Result<String, Failure> {
        if let Some(path) = &self.policy {
            return read_policy(path);
        }
        if let Some(threshold) = self.threshold {
            return threshold_policy(&self.custodians, threshold);
        }
        let (policy, mut text) = (accepted.policy(), accepted.policy_file.clone());
        let mut named = policy.policy.custodians();
        for (old, new) in &self.replace {
            if named.contains(new) && !named.contains(old) {
                let what = format!("the policy already names {new}, and not {old}");
                let next = format!("did you mean --replace {new}={old}?");
                if !accepted.members.contains_key(old.as_str()) {
                    return Err(refused(what, next));
                }
                // An accepted revision may have made this replacement already.
                remark(format!("warning: {what}. Unless you are repeating a command, {next}"));
                continue;
            }
            if !(named.insert(new.clone()) && named.remove(old)) {
                let what = format!(
                    "the policy must name {old} and not {new}, but it is {}",
                    policy.in_words()
                );
                return Err(refused(
                    what,
                    "see what remains to be done with `quorate setup status`",
                ));
            }
            text = rename_custodian(&text, old, new);
        }
        Ok(text)
    }
}

/// Adds each member's newest descriptor, unless that would spoil the revision.
///
/// Members sign these updates alone, so none of them must be able to prevent a revision.
fn with_updates(mut charter: Charter, trusted: &TrustStore) -> Charter {
    for (name, listed) in charter.members.clone() {
        let newest = trusted.get(&name).filter(|newest| check_update(&listed, newest).is_ok());
        let Some(newest) = newest else { continue };
        let mut terms = Terms::from(charter.clone());
        terms.members.insert(name.clone(), (*newest).clone());
        match Charter::try_from(terms) {
            Ok(updated) => charter = updated,
            Err(e) => {
                remark(format!("warning: left out the newest descriptor of {name}; with it, {e}"))
            }
        }
    }
    charter
}

pub(super) async fn revise(args: &ReviseArgs, context: &Context) -> CommandResult {
    let home = Company::home(context)?;
    let _lock = lock(&home.dir)?;
    let unfounded = || refused("you have accepted no charter yet", "run `quorate setup status`");
    let accepted = home.accepted.charter.as_ref().ok_or_else(unfounded)?;
    let (mut terms, mut parents) = (accepted.next(now_ms()), vec![accepted.clone()]);
    for path in &args.merge {
        let other = load_charter(path)?;
        if accepted.includes(other.revision, other.hash()) {
            let what = format!("you have already accepted {}, or a successor", path.display());
            return Err(refused(what, "name the revision that the other companies have accepted"));
        }
        terms = terms.merge(&other);
        parents.push(other);
    }
    args.files.add_to(&mut terms)?;
    let listed = &terms.members[&home.own.id];
    if listed.revision < home.own.revision || home.own.claims_to_succeed(listed) {
        terms.members.insert(home.own.id.clone(), home.own.clone());
    }
    terms.policy_file = args.policy_file(accepted)?;
    let new = args.replace.iter().map(|(_, new)| new).chain(&args.custodians);
    require_answers(&terms, new.cloned().collect())?;
    terms.readmitted.extend(args.readmit.iter().cloned());
    terms.lost.retain(|id| !terms.readmitted.contains(id.as_str()));
    terms.lost.extend(args.lost.iter().cloned());
    for name in &args.remove {
        let unknown = || unusable(CharterError::NoMember(name.clone()));
        let member = terms.remove(name).ok_or_else(unknown)?;
        args.check_removal(&home, &member).await?;
        if let Some(id) = member.custodian() {
            terms.lost.remove(&id);
        }
    }
    let charter = with_updates(accepted.revised(terms).map_err(unusable)?, &*home.trusted()?);
    // Only now does it have the descriptors in which the companies have signed their levels.
    let level = args.level.unwrap_or(charter.level);
    let charter = Charter::try_from(Terms { level, ..charter.into() }).map_err(unusable)?;
    parents.iter().try_for_each(|parent| charter.check_follows(parent)).map_err(unusable)?;
    check_names(&home.dir.join("trust"), accepted, &charter).map_err(unusable)?;
    let [before, after] = [accepted, &charter].map(|c| fault_tolerance(&c.policy().policy));
    if after < before && !args.lower_fault_tolerance {
        let what = format!("the new policy lowers the fault tolerance from {before} to {after}");
        return Err(refused(what, "if you mean that, add --lower-fault-tolerance"));
    }
    let named = charter.policy().policy.custodians();
    let replaced = &(&accepted.policy().policy.custodians() - &named) - &charter.lost;
    check_members(&charter, &parents)?;
    let charter = numbered(charter, args.last_proposal(&home, accepted)?, &parents)?;
    args.rivals.check(&home, &charter, true).await?;
    let exit = args.files.issue(&home, &charter, context)?;
    for other in
        parents[1..].iter().filter(|other| other.policy().policy != charter.policy().policy)
    {
        remark(format!(
            "warning: the merged revision {} has another policy: {}. To keep that one, repeat this command with --replace or --policy",
            other.revision,
            other.policy().in_words()
        ));
    }
    for name in args.lost.iter().filter(|name| named.contains(*name)) {
        remark(format!(
            "warning: {name} is declared lost, but stays in the policy. Check the name, or add --replace {name}=NEW"
        ));
    }
    for name in replaced.iter().filter(|_| !context.output.json) {
        remark(format!(
            "{name} must accept it too, and take part in the move. If {name} is gone for good, repeat this command now with --lost {name}."
        ));
    }
    Ok(exit)
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use super::*;
    use quorate_deployment::pki::testkit::entity;

    #[test]
    fn updates_neither_overfill_a_revision_nor_undo_its_revocations() {
        let dir = tempfile::tempdir().unwrap();
        let home = entity(dir.path(), ClusterRole::Home, "ae", 1).descriptor;
        let (mut listed, mut updates) = (vec![home.clone()], Vec::new());
        for name in ["br", "ch", "is", "jp", "nz", "sg", "uy"] {
            let mut member = entity(dir.path(), ClusterRole::Custodian, name, 1);
            let mut body = (*member.descriptor).clone();
            body.revoked_people = [if name == "br" { 7 } else { 100_000 }].into();
            member.publish(body.clone()).unwrap();
            listed.push(member.descriptor.clone());
            body.revoked_people = (100_000..101_900).collect();
            member.publish(body).unwrap();
            updates.push(member.descriptor);
        }
        let custodians = Vec::from_iter(listed.iter().filter_map(Descriptor::custodian));
        let policy = threshold_policy(&custodians, 4).unwrap();
        let charter = Terms::first(&listed, &policy, 0).try_into().unwrap();
        let charter = with_updates(charter, &TrustStore::of(home, updates).unwrap());
        assert_eq!(["br", "ch", "uy"].map(|name| charter.members[name].revision), [2, 3, 2]);
    }
}
