//! Results of disclosure orders, from the homes to the recipient that the order names.
//!
//! Each home's operator gets encrypted records and signed manifests of that home's chats.
//! The recipient decrypts all of
//! them or none: a result that anybody changed is refused.

use super::gaps;
use super::objects::{self, ObjectCounts, ObjectFile, Source};
use super::parts::{PARTS_MAX, StagingDir, altered, move_durably, read_parts};
use super::statements::{deployment_id, load, wrong};
use crate::commands::Context;
use crate::commands::args::ReceivedArgs;
use crate::commands::passphrase::KeyReport;
use quorate_audit::results::home_of;
use quorate_audit::text::AUTHORSHIP;
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::Order;
use quorate_authz::orders::ORDER_LIFE_MS_MAX;
use quorate_authz::periods::KeyStanding;
use quorate_client::accounts::trust::{TRUST_NEXT, unknown_signer};
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::key_file;
use quorate_client::private_file;
use quorate_core::crypto::seal::{RecipientKey, RecipientPublic};
use quorate_core::types::content::ContentView;
use quorate_core::types::{ChatId, CustodianId, HomeId, OrderId, WallMs};
use quorate_deployment::pki::charter::Charter;
use quorate_deployment::pki::files::encrypted::Protection;
use quorate_deployment::pki::trust::revisions::{Revisions, Trusted};
use quorate_protocol::api::disclosure::gaps::{Gap, Gaps};
use quorate_protocol::api::disclosure::objects::{DisclosedObject, ObjectsManifest};
use quorate_protocol::api::disclosure::{
    DisclosePart, Disclosed, ExecuteOrder, Listing, Manifest, open_result as decrypt, read_listing,
    read_order,
};
use quorate_protocol::code::ErrorCode;
use quorate_protocol::order_chats::{Custodians, Duties, OrderRef};
use quorate_review::names;
use quorate_terminal::output::{remark, time};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The order's file in a result's directory.
const ORDER: &str = "order.json";
const KEY_OWNER: &str = "recipient";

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
    #[command(flatten)]
    received: ReceivedArgs,
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// Creates the key pair that an order's results are encrypted for.
pub(super) fn create_key(path: &Path, protection: &Protection) -> Result<(), Failure> {
    let key = RecipientKey::generate(&mut rand::rng());
    key_file::create(path, KEY_OWNER, &key.public().0, &key.seed(), protection)
}

fn read_key(path: &Path) -> Result<RecipientKey, Failure> {
    key_file::read(path, KEY_OWNER, |seed| {
        let key = RecipientKey::from_seed(seed);
        let public = key.public().0;
        (key, public)
    })
}

/// Writes a key's public half to a file beside it, because it is too long for a terminal.
pub(super) fn publish_key(path: &Path) -> Result<KeyReport, Failure> {
    let public = hex::encode(read_key(path)?.public().0);
    let beside = with_suffix(path, ".pub");
    std::fs::write(&beside, &public).map_err(|e| Failure::file("write", &beside, &e))?;
    Ok(KeyReport {
        json: serde_json::json!({"key": path, "public_file": beside, "public": public}),
        result: beside.display().to_string(),
        advice: "Keep it secret. Send this file with its public half to the order's submitter, \
                 for `order open --recipient`:"
            .into(),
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
    gaps: Gaps,
    objects: ObjectCounts,
}

/// Has the home execute the order, chat by chat, and keeps the result.
pub(crate) async fn execute(args: &Execute, context: &Context) -> CommandResult {
    let envelope = load(&args.order)?;
    let (id, order, _) = read_order(&envelope, &deployment_id(context)?).map_err(wrong)?;
    let out = args.out.display();
    let deployment = context.deployment()?;
    let home = &deployment.home()?.name;
    let charter = deployment.charter(context.global.trust.as_deref()).ok().flatten();
    let others = charter.iter().flat_map(|charter| charter.homes()).map(|d| d.id.as_str());
    let others = Vec::from_iter(others.filter(|name| name != home));
    let staging = StagingDir::beside(&args.out)?;
    let dir = staging.dir_for(&args.out)?;
    let fetched = fetch(&dir, &envelope, &id, context).await;
    let (listing, mut kept) = fetched.map_err(|e| keep_for_audit(&dir, &args.out, e))?;
    staging.publish(&args.out)?;
    let is_only_home = charter.is_some() && others.is_empty();
    kept.gaps.add_listing(&listing);
    kept.gaps.add_scope(&order.scope, listing.made_ms, is_only_home.then_some(&listing.chats));
    let ResultCounts { parts, records, objects: ObjectCounts { objects, bytes, .. }, .. } = kept;
    let withheld = kept.withheld + kept.objects.withheld;
    let value = serde_json::json!({
        "order": id, "home": home, "other_homes": others, "dir": args.out, "parts": parts, "records": records, "withheld": withheld,
        "objects": objects, "object_bytes": bytes, "complete": kept.gaps.is_complete(), "gaps": kept.gaps.list(),
    });
    context.show(&value, || {
        let mut text = format!(
            "Executed order {id} at home {home}: {records} records in {parts} parts and {objects} files ({:.1} MB), encrypted for the recipient, in {out}",
            bytes as f64 / 1e6
        );
        if !others.is_empty() {
            text += &format!(
                "\n  this covers only the chats of {home}; `order open-result` tells the recipient whether {} must execute the order, too",
                others.join(", ")
            );
        }
        text + &gaps::lines(&kept.gaps, &order.scope)
    })?;
    Ok(gaps::exit(&kept.gaps))
}

/// Keeps the parts of a failed execution, because audits ask for each key that it has opened.
fn keep_for_audit(staged: &Path, out: &Path, mut failure: Failure) -> Failure {
    // The first part only lists chats.
    if staged.join(part_name(2)).exists() {
        let name = out.file_name().unwrap_or_default().display();
        let kept = out.with_file_name(format!("{name}.failed-{}", quorate_client::now_ms()));
        failure.next += &match move_durably(staged, &kept) {
            Ok(()) => format!(
                "; some keys were already opened, so give {} to the auditors, and not to the recipient",
                kept.display()
            ),
            Err(e) => format!("; the parts that auditors need could not be kept: {}", e.what),
        };
    }
    failure
}

async fn fetch(
    dir: &Path,
    envelope: &Envelope,
    id: &OrderId,
    context: &Context,
) -> Result<(Listing, ResultCounts), Failure> {
    let deployment = context.deployment()?;
    let client = deployment.home_operator()?;
    let text = serde_json::to_vec_pretty(envelope).map_err(wrong)?;
    private_file::create(&dir.join(ORDER), &text, "write the result to")?;
    let mut kept = ResultCounts::default();
    let ask = async |chat: Option<ChatId>, (from, from_revision), n| {
        let body =
            ExecuteOrder { statement: envelope.into(), chat, from, from_revision, objects: None };
        let part = client.call(&DisclosePart { order: *id, body }).await?;
        let text = serde_json::to_vec(&part).map_err(wrong)?;
        private_file::create(&dir.join(part_name(n)), &text, "write the result to")?;
        Ok::<_, Failure>(part.part)
    };
    kept.parts += 1;
    let listing = ask(None, (0, 0), kept.parts).await?;
    let listing = read_listing(id, &deployment_id(context)?, &listing).map_err(wrong)?;
    for chat in &listing.chats {
        let mut from = Some((0, 0));
        while let Some(at) = from {
            kept.parts += 1;
            let part = ask(Some(*chat), at, kept.parts).await?;
            let manifest: Manifest = serde_json::from_str(&part.manifest).map_err(wrong)?;
            if manifest.end().is_some_and(|end| end <= at) || kept.parts > PARTS_MAX {
                return Err(wrong("the home's answer does not end"));
            }
            kept.records += manifest.records.len();
            kept.withheld += manifest.withheld.iter().map(|w| w.records).sum::<usize>();
            kept.gaps.add_records(&manifest);
            from = manifest.end();
        }
    }
    let source = Source { client: &client, order: *id, envelope };
    kept.objects = objects::fetch(&source, &listing.chats, dir, &mut kept.gaps, context).await?;
    Ok((listing, kept))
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
    gaps: BTreeSet<Gap>,
    /// The chats that each home has yet to deliver.
    missing: BTreeMap<HomeId, BTreeSet<ChatId>>,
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

/// Returns the time before which no custodian accepted the order. No signer of a result chose it.
fn earliest_ms(order: &Order) -> WallMs {
    let by_dates = order.scope.to_ms.saturating_sub(STATEMENT_AHEAD_MS_MAX);
    by_dates.max(order.expires_ms.saturating_sub(ORDER_LIFE_MS_MAX))
}

/// The verified results of some homes.
#[derive(Default)]
struct Results<'a> {
    fingerprints: BTreeMap<HomeId, String>,
    delivered: BTreeMap<HomeId, BTreeSet<ChatId>>,
    retired: BTreeSet<String>,
    listings: Vec<Listing>,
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
        trust: &Revisions,
        key: &RecipientKey,
    ) -> Result<(), Failure> {
        let (id, home, trusted) = home_of(dir, trust, earliest_ms(order.1)).map_err(|e| {
            if e.code == ErrorCode::from("trust") {
                e
            } else {
                Failure { next: e.next, ..altered(e.what) }
            }
        })?;
        trusted.caveat().into_iter().for_each(remark);
        // A home alone vouches for the records, and nobody reports the theft of a former home's keys.
        let today = trust.today().charter.as_ref();
        let has_left = today.is_some_and(|charter| !charter.members.contains_key(id.as_str()));
        if has_left || trusted.retired.contains(id.as_str()) {
            self.retired.insert(id.to_string());
        }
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
        self.delivered.insert(id, listing.chats.clone());
        self.listings.push(listing);
        self.manifests.extend(manifests);
        self.records.extend(records);
        self.object_manifests.extend(object_manifests);
        self.objects.extend(objects.into_iter().map(|object| (dir, object)));
        Ok(())
    }

    /// Compares the custodians' lists. Uses retired keys only if no revision has enough others.
    fn duties(
        &mut self,
        of: OrderRef<'_>,
        (revisions, now_ms): (&[&Trusted], WallMs),
        key: &RecipientKey,
    ) -> Result<Duties, Failure> {
        let (mut why, all) = (String::new(), self.listings.iter().flat_map(|home| &home.lists));
        let with = |takes_retired| revisions.iter().map(move |trusted| (takes_retired, trusted));
        for (takes_retired, trusted) in with(false).chain(with(true)) {
            let (mut log_keys, mut retired) = (BTreeMap::new(), Vec::new());
            for id in trusted.store.custodians().into_keys() {
                let lists = Vec::from_iter(all.clone().filter(|list| list.custodian == id));
                let keys = trusted.keys_of(&id, now_ms);
                let signer = keys.signer(|p| lists.iter().any(|list| list.is_by(of, &p.log_key.0)));
                let Some((period, standing)) = signer else { continue };
                if standing == KeyStanding::Present || takes_retired {
                    retired.extend((standing == KeyStanding::Retired).then(|| id.to_string()));
                    log_keys.insert(id, period.log_key.0);
                }
            }
            let custodians = Custodians { log_keys: &log_keys, policies: &trusted.policies() };
            match Duties::of_lists(of, all.clone(), custodians, key) {
                Ok(duties) => {
                    trusted.caveat().into_iter().for_each(remark);
                    self.retired.extend(retired);
                    return Ok(duties);
                }
                Err(e) => why = e.to_string(),
            }
        }
        // The home has signed these lists, so nobody has changed them since.
        Err(unknown_signer(format!("by the keys that are known here, {why}")))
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

    fn gaps(&self, order: &Order, duties: &Duties) -> Gaps {
        let mut gaps = Gaps::default();
        self.listings.iter().for_each(|listing| gaps.add_listing(listing));
        self.manifests.iter().for_each(|m| gaps.add_records(m));
        self.object_manifests.iter().for_each(|m| gaps.add_objects(m));
        // A file has the date at which its upload ended, so its message can have a later one.
        let files = BTreeSet::from_iter(self.objects.iter().map(|(_, o)| (o.chat, o.object)));
        let lacking = self.records.iter().filter(|record| {
            let content = record.content.to_content();
            let mut named = ContentView::new(&content).files();
            named.any(|(_, file)| !files.contains(&(record.chat, file)))
        });
        gaps.add(lacking.map(|record| Gap::MissingFile { chat: record.chat }));
        let known = duties.due.values().flatten().copied().collect();
        let listed_ms = self.listings.iter().map(|listing| listing.made_ms).max().unwrap_or(0);
        gaps.add_scope(&order.scope, listed_ms, Some(&known));
        let missing = duties.missing(&self.delivered).into_iter();
        gaps.add(missing.map(|(home, chats)| Gap::Undelivered { home, chats }));
        gaps.add(
            duties.disputed(&self.delivered).into_iter().map(|chat| Gap::DisputedChat { chat }),
        );
        gaps.add(self.retired.iter().cloned().map(|company| Gap::RetiredKey { company }));
        gaps
    }
}

/// Reads the charter and the descriptors. A recipient needs no deployment directory for that.
fn trusted(context: &Context) -> Result<(Charter, Revisions), Failure> {
    let none = || {
        Failure::usage("a result is verified against the charter, which is not here", TRUST_NEXT)
    };
    let trust = context.revisions_today()?.ok_or_else(none)?;
    let charter = trust.today().charter.clone().ok_or_else(none)?;
    let all = trust.today().store.all();
    all.iter().try_for_each(|known| charter.check_agrees_with(known)).map_err(wrong)?;
    Ok((charter, context.as_received(trust)?))
}

/// Decrypts the homes' results with the recipient's key, all of them or nothing.
pub(crate) fn open_result(args: &OpenResult, context: &Context) -> CommandResult {
    let context = &args.received.apply(context);
    let key = read_key(&args.key)?;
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
    let revisions = Vec::from_iter(trust.since(earliest_ms(&order)));
    let duties = results.duties((&deployment, &id), (&revisions, trust.now_ms()), &key)?;
    results.check_homes(&duties)?;

    let missing = duties.missing(&results.delivered);
    let gaps = results.gaps(&order, &duties);
    let coverage = Coverage {
        order: id,
        charter: charter.hash().to_string(),
        homes: results.fingerprints.clone(),
        custodians: duties.custodians,
        retired: results.retired.clone(),
        complete: gaps.is_complete(),
        gaps: gaps.list().clone(),
        missing,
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
        for (chat, since_ms) in gaps.holds() {
            text += &format!(
                "\n  chat {chat}: under a legal hold; what was deleted, edited or expired since {} is included, and marked `preserved`",
                time(since_ms)
            );
        }
        text += "\n  The order's dates are those at which a home stored a message. An imported message counts under the day of its import.";
        text += &gaps::lines(&gaps, &order.scope);
        if gaps.is_complete() {
            text += "\ncomplete: each home has answered for all its chats under this order, and reports nothing as withheld";
        }
        format!("{text}\n{AUTHORSHIP}")
    })?;
    Ok(gaps::exit(&gaps))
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
}
