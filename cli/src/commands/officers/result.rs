//! Results of disclosure orders, from the home to the recipient that the order names.
//!
//! The home's operator gets encrypted records and signed manifests. The recipient decrypts all of
//! them or none: a result that anybody changed is refused.

use super::objects::{self, ObjectCounts, ObjectFile, ObjectsOfResult, Source};
use super::parts::{PARTS_MAX, altered, begin_dir, finish_dir, read_parts};
use super::statements::{deployment_id, load, wrong};
use crate::audit::text::AUTHORSHIP;
use crate::commands::Context;
use crate::key_file;
use crate::output::time;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::Order;
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::private_file;
use quorate_core::crypto::seal::{RecipientKey, RecipientPublic};
use quorate_core::types::{ChatId, OrderId, WallMs};
use quorate_net::pki::Descriptor;
use quorate_protocol::api::disclosure::objects::ObjectsManifest;
use quorate_protocol::api::disclosure::{
    DisclosePart, Disclosed, ExecuteOrder, Manifest, Withheld, WithheldEpoch,
    open_result as decrypt, read_listing, read_order,
};
use serde::Serialize;
use std::path::{Path, PathBuf};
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
    /// The result, as `order execute` wrote it
    dir: PathBuf,
    /// The recipient's key file
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// The home's descriptor; compare its fingerprint with the home by phone
    #[arg(long, value_name = "FILE")]
    descriptor: PathBuf,
    /// New file for the decrypted records [default: DIR/records.json]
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
    key_file::create(out, "recipient", &key.public().0, &key.seed())?;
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
    let (id, order, _) = read_order(&envelope, &deployment_id(context)?).map_err(wrong)?;
    let out = args.out.display();
    let partial = with_suffix(&args.out, ".partial");
    begin_dir(&partial, &args.out)?;
    let fetched = fetch(&partial, &envelope, (&id, &order), context).await;
    let kept = finish_dir(&partial, &args.out, fetched)?;
    let ResultCounts { parts, records, objects: ObjectCounts { objects, bytes, .. }, .. } = kept;
    let withheld = kept.withheld + kept.objects.withheld;
    let value = serde_json::json!({
        "order": id, "dir": args.out, "parts": parts, "records": records, "withheld": withheld,
        "objects": objects, "object_bytes": bytes,
    });
    context.done(&value, || {
        format!(
            "Executed order {id}: {records} records in {parts} parts and {objects} files ({:.1} MB), encrypted for the recipient, in {out}\n  \
             {withheld} records and files of its dates were withheld; the manifests say why",
            bytes as f64 / 1e6
        )
    })
}

async fn fetch(
    dir: &Path,
    envelope: &Envelope,
    (id, order): (&OrderId, &Order),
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
    let mut chats = order.scope.chats.clone();
    if !order.scope.accounts.is_empty() {
        kept.parts += 1;
        let part = ask(None, 0, kept.parts).await?;
        chats.extend(read_listing(id, &deployment_id(context)?, &part).map_err(wrong)?.chats);
    }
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

#[derive(Serialize)]
struct DecryptedResult<'a> {
    order: String,
    home: &'a str,
    home_fingerprint: String,
    authorship: &'static str,
    records: &'a [Disclosed],
    objects: &'a [ObjectFile],
    manifests: &'a [Manifest],
    object_manifests: &'a [ObjectsManifest],
}

/// Decrypts a result with the recipient's key, all of it or nothing.
pub(crate) fn open_result(args: &OpenResult, context: &Context) -> CommandResult {
    let key = key_file::read(&args.key, "recipient", |seed| {
        let key = RecipientKey::from_seed(seed);
        let public = key.public().0;
        (key, public)
    })?;
    let home = Descriptor::load(&args.descriptor).map_err(wrong)?;
    let envelope = load(&args.dir.join(ORDER))?;
    let (id, order, public) = read_order(&envelope, &home.deployment).map_err(altered)?;
    if public != key.public() {
        let what =
            format!("order {id} is for another recipient than the key of {}", args.key.display());
        return Err(wrong(what));
    }
    let parts = read_parts(&home, |n| args.dir.join(part_name(n)))?;
    let (manifests, records) =
        decrypt((&id, &order), &home.deployment, &parts, &key).map_err(altered)?;
    let out = args.out.clone().unwrap_or_else(|| args.dir.join("records.json"));
    let result = ObjectsOfResult {
        dir: &args.dir,
        order: (&id, &order),
        home: &home,
        chats: manifests.iter().map(|m| m.chat).collect(),
    };
    let (object_manifests, objects) = objects::open(&result, &key, &out)?;
    let shown = DecryptedResult {
        order: id.to_string(),
        home: &home.id,
        home_fingerprint: home.fingerprint(),
        authorship: AUTHORSHIP,
        records: &records,
        objects: &objects,
        manifests: &manifests,
        object_manifests: &object_manifests,
    };
    let text = Zeroizing::new(serde_json::to_vec_pretty(&shown).map_err(wrong)?);
    private_file::create(&out, &text, "write the records to")?;
    let (home, fingerprint) = (&home.id, &shown.home_fingerprint);
    let value = serde_json::json!({
        "order": id, "home": home, "home_fingerprint": fingerprint,
        "records": records.len(), "objects": objects.len(), "out": out, "authorship": AUTHORSHIP,
    });
    context.done(&value, || {
        let (count, path) = (records.len(), out.display());
        let mut text = format!(
            "Decrypted order {id}\n  signed by home {home}, fingerprint {fingerprint}: compare it with the home\n  {count} records in {path}"
        );
        if !objects.is_empty() {
            text += &format!("\n  {} files in {}", objects.len(), objects::files_of(&out).display());
        }
        for m in &manifests {
            if !m.held {
                text += &format!("\n  chat {}: not at this home", m.chat);
            }
            if let Some(until_ms) = m.pending_until_ms {
                let (chat, until) = (m.chat, time(until_ms));
                text += &format!(
                    "\n  chat {chat}: a pending deletion hides content; an admin can cancel it until {until}, so execute the order again then"
                );
            }
            text += &withheld((&m.chat, m.made_ms), &m.withheld, "records");
        }
        let files = object_manifests.iter();
        text.extend(files.map(|m| withheld((&m.chat, m.made_ms), &m.withheld, "files")));
        format!("{text}\n{AUTHORSHIP}")
    })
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
