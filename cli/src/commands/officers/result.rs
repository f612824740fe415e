//! Results of disclosure orders, from the homes to the recipient that the order names.
//!
//! Each home's operator gets encrypted records and signed manifests of that home's chats.
//! The recipient decrypts all of
//! them or none: a result that anybody changed is refused.

use super::objects::{self, ObjectCounts, ObjectFile, Source};
use super::parts::{PARTS_MAX, StagingDir, altered, read_parts};
use super::statements::{deployment_id, load, wrong};
use crate::audit::logs::keys_today;
use crate::audit::results::home_of;
use crate::audit::text::AUTHORSHIP;
use crate::commands::Context;
use crate::key_file;
use crate::output::time;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::Order;
use quorate_authz::periods::KeyStanding;
use quorate_client::accounts::trust::{TRUST_NEXT, trust_of_dir};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::private_file;
use quorate_core::crypto::seal::{RecipientKey, RecipientPublic};
use quorate_core::types::{ChatId, CustodianId, HomeId, OrderId, WallMs};
use quorate_deployment::pki::TrustStore;
use quorate_deployment::pki::charter::Charter;
use quorate_deployment::pki::files::encrypted::Protection;
use quorate_protocol::api::disclosure::objects::{DisclosedObject, ObjectsManifest};
use quorate_protocol::api::disclosure::{
    DisclosePart, Disclosed, ExecuteOrder, Manifest, Withheld, WithheldEpoch,
    open_result as decrypt, read_listing, read_order,
};
use quorate_protocol::order_chats::{Custodians, Duties, OrderRef, SealedChats};
use quorate_review::{counted, names};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The order's file in a result's directory.
const ORDER: &str = "order.json";

#[derive(Debug, clap::Args)]
pub struct Execute {
    /// The order, as `order open --out` wrote it
    order: PathBuf,
    /// New directory for the result
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct OpenResult {
    /// The result of each home, as `order execute` wrote it
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// The recipient's key file
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// New file for the decrypted records [default: records.json in the first DIR]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// Creates the key pair that an order's results are encrypted for.
pub(crate) fn make_key(out: &Path, context: &Context) -> CommandResult {
    let key = RecipientKey::generate(&mut rand::rng());
    let public = hex::encode(&key.public().0);
    key_file::create(out, "recipient", &key.public().0, &key.seed(), &Protection::NONE)?;
    let beside = with_suffix(out, ".pub");
    std::fs::write(&beside, &public).map_err(|e| Failure::file("write", &beside, &e))?;
    let value = serde_json::json!({"key": out, "public_file": beside, "public": public});
    context.done(&value, || {
        let (out, beside) = (out.display(), beside.display());
        format!("Wrote {out}: the recipient's key, which nobody else may read\nWrote {beside}: its public half, for `order open --recipient`")
    })
}

/// Reads a recipient's public key from hex, or from the file of that name.
pub(crate) fn recipient(text: &str) -> Result<String, Failure> {
    let usable = |hex_text: &str| {
        let public = RecipientPublic(hex::decode(hex_text).ok()?);
        public.validate().is_ok().then(|| hex_text.to_owned())
    };
    let held = || usable(std::fs::read_to_string(text).ok()?.trim());
    usable(text).or_else(held).ok_or_else(|| {
        Failure::usage(
            "--recipient is neither a recipient's public key nor a file with one",
            "the recipient creates a key pair with `quorate order recipient-key --out FILE` and hands over FILE.pub",
        )
    })
}

fn part_name(n: usize) -> String {
    format!("part-{n:06}.json")
}

#[derive(Default)]
struct ResultCounts {
    parts: usize,
    records: usize,
    withheld: usize,
    objects: ObjectCounts,
}

/// Has the home execute the order, chat by chat, and keeps the result.
pub(crate) async fn execute(args: &Execute, context: &Context) -> CommandResult {
    let envelope = load(&args.order)?;
    let (id, ..) = read_order(&envelope, &deployment_id(context)?).map_err(wrong)?;
    let out = args.out.display();
    let deployment = context.deployment()?;
    let home = &deployment.home()?.name;
    let charter = deployment.charter(context.global.trust.as_deref()).ok().flatten();
    let others = charter.iter().flat_map(|charter| charter.homes()).map(|d| d.id.as_str());
    let others = Vec::from_iter(others.filter(|name| name != home));
    let staging = StagingDir::beside(&args.out)?;
    let kept = fetch(&staging.dir_for(&args.out)?, &envelope, &id, context).await?;
    staging.publish(&args.out)?;
    let ResultCounts { parts, records, objects: ObjectCounts { objects, bytes, .. }, .. } = kept;
    let withheld = kept.withheld + kept.objects.withheld;
    let value = serde_json::json!({
        "order": id, "home": home, "other_homes": others, "dir": args.out, "parts": parts, "records": records, "withheld": withheld,
        "objects": objects, "object_bytes": bytes,
    });
    context.done(&value, || {
        let mut text = format!(
            "Executed order {id} at home {home}: {records} records in {parts} parts and {objects} files ({:.1} MB), encrypted for the recipient, in {out}\n  \
             {withheld} records and files of its dates were withheld; the manifests say why",
            bytes as f64 / 1e6
        );
        if !others.is_empty() {
            text += &format!(
                "\n  this covers only the chats of {home}; `order open-result` tells the recipient whether {} must execute the order, too",
                others.join(", ")
            );
        }
        text
    })
}

async fn fetch(
    dir: &Path,
    envelope: &Envelope,
    id: &OrderId,
    context: &Context,
) -> Result<ResultCounts, Failure> {
    let deployment = context.deployment()?;
    let client = deployment.home_operator()?;
    let text = serde_json::to_vec_pretty(envelope).map_err(wrong)?;
    private_file::create(&dir.join(ORDER), &text, "write the result to")?;
    let mut kept = ResultCounts::default();
    let ask = async |chat: Option<ChatId>, from, n| {
        let body = ExecuteOrder { statement: envelope.into(), chat, from, objects: None };
        let part = client.call(&DisclosePart { order: *id, body }).await?;
        let text = serde_json::to_vec(&part).map_err(wrong)?;
        private_file::create(&dir.join(part_name(n)), &text, "write the result to")?;
        Ok::<_, Failure>(part.part)
    };
    kept.parts += 1;
    let listing = ask(None, 0, kept.parts).await?;
    let chats = read_listing(id, &deployment_id(context)?, &listing).map_err(wrong)?.chats;
    for chat in &chats {
        let mut from = Some(0);
        while let Some(at) = from {
            kept.parts += 1;
            let part = ask(Some(*chat), at, kept.parts).await?;
            let manifest: Manifest = serde_json::from_str(&part.manifest).map_err(wrong)?;
            if manifest.next.is_some_and(|next| next <= at) || kept.parts > PARTS_MAX {
                return Err(wrong("the home's answer does not end"));
            }
            kept.records += manifest.records.len();
            kept.withheld += manifest.withheld.iter().map(|w| w.records).sum::<usize>();
            from = manifest.next;
        }
    }
    let source = Source { client: &client, order: *id, envelope };
    kept.objects = objects::fetch(&source, &chats, dir, context).await?;
    Ok(kept)
}

/// Who vouches for the results, and whether they are all of them.
#[derive(Serialize)]
struct Coverage {
    order: OrderId,
    /// The hash of the charter that names the homes and custodians.
    charter: String,
    /// The fingerprint of each home whose result is here.
    homes: BTreeMap<HomeId, String>,
    /// The custodians that signed which home has to deliver which chat.
    custodians: BTreeSet<CustodianId>,
    /// The companies whose signatures prove nothing, because their keys are retired.
    retired: BTreeSet<String>,
    complete: bool,
    /// The chats that each home has yet to deliver.
    missing: BTreeMap<HomeId, BTreeSet<ChatId>>,
    /// The chats that the order names, and that no home has according to the custodians.
    unknown_chats: BTreeSet<ChatId>,
    authorship: &'static str,
}

#[derive(Serialize)]
struct DecryptedResult<'a> {
    #[serde(flatten)]
    coverage: &'a Coverage,
    records: &'a [Disclosed],
    objects: &'a [ObjectFile],
    manifests: &'a [Manifest],
    object_manifests: &'a [ObjectsManifest],
}

/// The verified results of some homes.
#[derive(Default)]
struct Results<'a> {
    fingerprints: BTreeMap<HomeId, String>,
    delivered: BTreeMap<HomeId, BTreeSet<ChatId>>,
    retired: BTreeSet<String>,
    lists: Vec<SealedChats>,
    manifests: Vec<Manifest>,
    records: Vec<Disclosed>,
    object_manifests: Vec<ObjectsManifest>,
    objects: Vec<(&'a Path, DisclosedObject)>,
}

impl<'a> Results<'a> {
    /// Verifies and decrypts the result of one more home.
    fn add(
        &mut self,
        dir: &'a Path,
        order: (&OrderId, &Order),
        trust: &TrustStore,
        key: &RecipientKey,
    ) -> Result<(), Failure> {
        let (id, home) =
            home_of(dir, trust).map_err(|e| Failure { next: e.next, ..altered(e.what) })?;
        if self.fingerprints.insert(id.clone(), home.fingerprint()).is_some() {
            let what = format!("two of the results are from home {id}");
            return Err(Failure::usage(what, "name only the newest result of each home"));
        }
        let in_dir = |e: Failure| Failure { what: format!("{}: {}", dir.display(), e.what), ..e };
        let parts =
            read_parts(&home, |n| dir.join(part_name(n)), &mut self.retired).map_err(in_dir)?;
        let opened = decrypt(order, &home.deployment, &parts, key);
        let (listing, manifests, records) = opened.map_err(altered).map_err(in_dir)?;
        let (object_manifests, objects) =
            objects::verify((dir, &home), order, &listing.chats, key, &mut self.retired)
                .map_err(in_dir)?;
        self.delivered.insert(id, listing.chats);
        self.lists.extend(listing.lists);
        self.manifests.extend(manifests);
        self.records.extend(records);
        self.object_manifests.extend(object_manifests);
        self.objects.extend(objects.into_iter().map(|object| (dir, object)));
        Ok(())
    }

    /// Compares the custodians' lists. Uses retired keys only if the present ones are too few.
    fn duties(
        &mut self,
        of: OrderRef<'_>,
        (charter, trust): (&Charter, &TrustStore),
        key: &RecipientKey,
    ) -> Result<Duties, String> {
        let policies = [charter.policy()].into_iter().chain(charter.former());
        let policies = Vec::from_iter(policies.map(|p| p.policy.clone()));
        let (mut present, mut retired) = (BTreeMap::new(), BTreeMap::new());
        for (id, d) in trust.custodians() {
            let lists = Vec::from_iter(self.lists.iter().filter(|list| list.custodian == id));
            let keys = keys_today(&d, Some(trust));
            match keys.signer(|period| lists.iter().any(|list| list.is_by(of, &period.log_key.0))) {
                Some((period, KeyStanding::Present)) => _ = present.insert(id, period.log_key.0),
                Some((period, _)) => _ = retired.insert(id, period.log_key.0),
                None => {}
            }
        }
        let with = |log_keys: &BTreeMap<CustodianId, [u8; 32]>| {
            Duties::of_lists(of, &self.lists, Custodians { log_keys, policies: &policies }, key)
        };
        if let Ok(duties) = with(&present) {
            return Ok(duties);
        }
        self.retired.extend(retired.keys().map(ToString::to_string));
        retired.append(&mut present);
        with(&retired)
    }

    /// Refuses content that a home gives for a chat that is not its own.
    fn check_homes(&self, duties: &Duties) -> Result<(), Failure> {
        let records = self.manifests.iter().filter(|m| m.held || !m.records.is_empty());
        let objects = self.object_manifests.iter().filter(|m| !m.objects.is_empty());
        let mut all =
            records.map(|m| (&m.home, &m.chat)).chain(objects.map(|m| (&m.home, &m.chat)));
        match all.find(|(home, chat)| !duties.allows(home, chat)) {
            Some((home, chat)) => Err(altered(format!(
                "home {home} delivers chat {chat}, which the custodians do not list as its own"
            ))),
            None => Ok(()),
        }
    }

    /// Says what the homes did not give out, and why.
    fn remarks(&self) -> String {
        let mut text = String::new();
        for m in &self.manifests {
            if !m.held {
                text +=
                    &format!("\n  chat {}: home {} says that it does not have it", m.chat, m.home);
            }
            if let Some(until_ms) = m.pending_until_ms {
                let (chat, until) = (m.chat, time(until_ms));
                text += &format!(
                    "\n  chat {chat}: a pending deletion hides content; an admin can cancel it until {until}, so execute the order again then"
                );
            }
            text += &withheld((&m.chat, m.made_ms), &m.withheld, "records");
        }
        let files = self.object_manifests.iter();
        text.extend(files.map(|m| withheld((&m.chat, m.made_ms), &m.withheld, "files")));
        text
    }
}

/// Reads the charter and the descriptors. A recipient needs no deployment directory for that.
fn trusted(context: &Context) -> Result<(Charter, Arc<TrustStore>), Failure> {
    let none = || {
        Failure::usage("a result is verified against the charter, which is not here", TRUST_NEXT)
    };
    let (charter, trust) = match &context.global.trust {
        Some(dir) => (Charter::in_dir(dir).map_err(wrong)?, trust_of_dir(dir)?),
        None => {
            let deployment = context.deployment().map_err(|_| none())?;
            deployment.charter(None)?.zip(deployment.trust(None)?).ok_or_else(none)?
        }
    };
    trust.all().iter().try_for_each(|known| charter.check_agrees_with(known)).map_err(wrong)?;
    Ok((charter, trust))
}

/// Decrypts the homes' results with the recipient's key, all of them or nothing.
pub(crate) fn open_result(args: &OpenResult, context: &Context) -> CommandResult {
    let key = key_file::read(&args.key, "recipient", |seed| {
        let key = RecipientKey::from_seed(seed);
        let public = key.public().0;
        (key, public)
    })?;
    let ((charter, trust), first) = (trusted(context)?, &args.dirs[0]);
    let deployment = charter.deployment();
    let (id, order, public) =
        read_order(&load(&first.join(ORDER))?, &deployment).map_err(altered)?;
    if public != key.public() {
        let what =
            format!("order {id} is for another recipient than the key of {}", args.key.display());
        return Err(wrong(what));
    }
    let mut results = Results::default();
    args.dirs.iter().try_for_each(|dir| results.add(dir, (&id, &order), &trust, &key))?;
    let duties = results.duties((&deployment, &id), (&charter, &*trust), &key).map_err(|why| {
        let failure = altered(why);
        let next = format!(
            "if a custodian has renewed its keys, get its newest descriptor; otherwise: {}",
            failure.next
        );
        Failure { next, ..failure }
    })?;
    results.check_homes(&duties)?;

    let missing = duties.missing(&results.delivered);
    let known = duties.due.values().flatten().copied().collect();
    let coverage = Coverage {
        order: id,
        charter: charter.hash().to_string(),
        homes: results.fingerprints.clone(),
        custodians: duties.custodians,
        retired: results.retired.clone(),
        complete: missing.is_empty() && results.retired.is_empty(),
        missing,
        unknown_chats: &order.scope.chats - &known,
        authorship: AUTHORSHIP,
    };
    let out = args.out.clone().unwrap_or_else(|| first.join("records.json"));
    let staging = StagingDir::beside(&out)?;
    let staged = staging.path_for(&out)?;
    let objects = objects::write(&results.objects, &staging, &out)?;
    let shown = DecryptedResult {
        coverage: &coverage,
        records: &results.records,
        objects: &objects,
        manifests: &results.manifests,
        object_manifests: &results.object_manifests,
    };
    let text = Zeroizing::new(serde_json::to_vec_pretty(&shown).map_err(wrong)?);
    private_file::create(&staged, &text, "write the records to")?;
    if !objects.is_empty() {
        staging.publish(&objects::files_of(&out))?;
    }
    staging.publish(&out)?;
    let mut value = serde_json::json!(coverage);
    value["records"] = results.records.len().into();
    value["objects"] = objects.len().into();
    value["out"] = serde_json::json!(out);
    context.show(&value, || {
        let mut text = format!("Decrypted order {id}{}", coverage.signers());
        text += &format!("\n  {} records in {}", results.records.len(), out.display());
        if !objects.is_empty() {
            text +=
                &format!("\n  {} files in {}", objects.len(), objects::files_of(&out).display());
        }
        format!("{text}{}{}\n{AUTHORSHIP}", results.remarks(), coverage.verdict())
    })?;
    Ok(if coverage.complete { Exit::Ok } else { Exit::Partial })
}

impl Coverage {
    fn signers(&self) -> String {
        let home =
            |(home, fingerprint)| format!("\n  signed by home {home}, fingerprint {fingerprint}");
        let homes: String = self.homes.iter().map(home).collect();
        let (by, charter) = (names(&self.custodians), &self.charter);
        format!(
            "{homes}\n  its chats are listed by the custodians {by}\n  charter {charter}: compare this hash with a custodian"
        )
    }

    fn verdict(&self) -> String {
        let unknown = |chat| format!("\n  chat {chat}: the custodians know no such chat");
        let mut text: String = self.unknown_chats.iter().map(unknown).collect();
        for (home, chats) in &self.missing {
            text += &format!(
                "\nINCOMPLETE: home {home} has yet to deliver {}",
                counted(chats.len(), "chat")
            );
            text.extend(chats.iter().map(|chat| format!("\n  {chat}")));
            text += &format!(
                "\n  next: ask its operator to run `quorate order execute --home {home}`, and open all results together"
            );
        }
        for name in &self.retired {
            text += &format!(
                "\nUNPROVEN: {name} signed with a key that is retired, so its thief could have forged this result\n  next: if you did not verify the result when you got it, have the order executed again"
            );
        }
        if self.complete {
            text += "\ncomplete: each home has answered for all its chats";
        }
        text
    }
}

fn withheld((chat, made_ms): (&ChatId, WallMs), epochs: &[WithheldEpoch], what: &str) -> String {
    let at = time(made_ms);
    let one = |w: &WithheldEpoch| {
        let why = match w.why {
            Withheld::StillWritten => {
                "still being written; released once the chat's next epoch is stored"
            }
            Withheld::Destroyed => "too many custodians destroyed their share",
            Withheld::OutsideThere => {
                "the custodians' records place it outside the order's dates or accounts, or the epoch has not ended"
            }
        };
        format!("\n  chat {chat}, epoch {}: {} {what} withheld at {at}: {why}", w.epoch, w.records)
    };
    epochs.iter().map(one).collect()
}
