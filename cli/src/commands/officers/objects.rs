//! Photos, videos and documents in a disclosure order's result.
//!
//! The home's operator fetches the encrypted chunks, and their keys encrypted for the recipient. The
//! recipient decrypts all of them or none.

use super::parts::{PARTS_MAX, StagingDir, altered, read_parts};
use super::statements::wrong;
use crate::commands::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::Order;
use quorate_client::client::Client;
use quorate_client::directory::safe_name;
use quorate_client::exit::Failure;
use quorate_client::private_file;
use quorate_core::crypto::blob::{Layout, sealed_chunk_len};
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::types::{BlobId, ChatId, HomeId, OrderId, WallMs};
use quorate_deployment::pki::Descriptor;
use quorate_protocol::api::disclosure::gaps::Gaps;
use quorate_protocol::api::disclosure::objects::{
    DisclosedObject, ListedObject, ObjectsManifest, ObjectsOf, open_objects,
};
use quorate_protocol::api::disclosure::{DisclosePart, ExecuteOrder, SignedPart};
use quorate_terminal::progress::Progress;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Chunks requested at once.
const CHUNKS_AT_ONCE: usize = 3;

/// The home's endpoint that executes an order.
pub(crate) struct Source<'a> {
    pub(crate) client: &'a Client,
    pub(crate) order: OrderId,
    pub(crate) envelope: &'a Envelope,
}

#[derive(Default)]
pub(crate) struct ObjectCounts {
    pub(crate) objects: usize,
    pub(crate) bytes: u64,
    pub(crate) withheld: usize,
}

fn part_name(n: usize) -> String {
    format!("objects-{n:06}.json")
}

fn chunk_path(dir: &Path, object: &BlobId, index: u32) -> PathBuf {
    dir.join("chunks").join(object.to_string()).join(format!("{index:06}"))
}

fn make_dir(path: &Path) -> Result<(), Failure> {
    let mut builder = std::fs::DirBuilder::new();
    let made = builder.mode(0o700).recursive(true).create(path);
    made.map_err(|e| Failure::file("make the directory", path, &e))
}

impl Source<'_> {
    async fn ask(&self, chat: ChatId, objects: ObjectsOf) -> Result<SignedPart, Failure> {
        let body = ExecuteOrder {
            statement: self.envelope.into(),
            chat: Some(chat),
            from: 0,
            from_revision: 0,
            objects: Some(objects),
        };
        Ok(self.client.call(&DisclosePart { order: self.order, body }).await?)
    }

    async fn chunk(&self, chat: ChatId, object: BlobId, index: u32) -> Result<Vec<u8>, Failure> {
        let part = self.ask(chat, ObjectsOf::Chunk { object, index }).await?;
        let sealed = part.part.records.first().map(|r| STANDARD.decode(r));
        let sealed = sealed.ok_or_else(|| wrong("the home's answer has no chunk"))?;
        sealed.map_err(wrong)
    }
}

/// Downloads the encrypted objects of `chats` into `dir`.
pub(crate) async fn fetch(
    source: &Source<'_>,
    chats: &BTreeSet<ChatId>,
    dir: &Path,
    gaps: &mut Gaps,
    context: &Context,
) -> Result<ObjectCounts, Failure> {
    let mut fetched = ObjectCounts::default();
    let mut parts = 0;
    let mut listed: Vec<(ChatId, ListedObject)> = Vec::new();
    for chat in chats {
        let mut after = Some(None);
        while let Some(place) = after {
            let part = source.ask(*chat, ObjectsOf::After(place)).await?;
            let text = serde_json::to_vec(&part).map_err(wrong)?;
            let manifest: ObjectsManifest =
                serde_json::from_str(&part.part.manifest).map_err(wrong)?;
            if manifest.next.is_some_and(|next| Some(next) <= place) || parts >= PARTS_MAX {
                return Err(wrong("the home's answer does not end"));
            }
            parts += 1;
            private_file::create(&dir.join(part_name(parts)), &text, "write the result to")?;
            fetched.withheld += manifest.withheld.iter().map(|w| w.records).sum::<usize>();
            gaps.add_objects(&manifest);
            listed.extend(manifest.objects.into_iter().map(|object| (*chat, object)));
            after = manifest.next.map(Some);
        }
    }
    fetched.objects = listed.len();
    fetched.bytes = listed.iter().map(|(_, o)| o.length).sum();
    let progress = Progress::of_bytes("files", context.output, listed.is_empty());
    progress.begin(0, fetched.bytes);
    for (chat, object) in &listed {
        let layout = Layout::new(object.length, object.chunk_bytes).map_err(wrong)?;
        make_dir(&dir.join("chunks").join(object.object.to_string()))?;
        let one = |index| async move {
            let sealed = source.chunk(*chat, object.object, index).await?;
            let path = chunk_path(dir, &object.object, index);
            private_file::create(&path, &sealed, "write the result to")?;
            Ok::<_, Failure>(layout.chunk_len(index).unwrap_or(0) as u64)
        };
        let chunks: Vec<_> = (0..layout.chunks()).map(one).collect();
        let mut chunks = stream::iter(chunks).buffered(CHUNKS_AT_ONCE);
        while let Some(bytes) = chunks.try_next().await? {
            progress.advance(0, bytes);
        }
    }
    progress.end();
    Ok(fetched)
}

/// A decrypted object and its file.
#[derive(Serialize)]
pub(crate) struct ObjectFile {
    chat: ChatId,
    object: BlobId,
    at_ms: WallMs,
    /// It was deleted or has expired, and a legal hold has preserved it.
    preserved: bool,
    device: String,
    name: Option<String>,
    media_type: Option<String>,
    bytes: u64,
    file: String,
}

/// The directory of files beside the records in `out`.
pub(crate) fn files_of(out: &Path) -> PathBuf {
    out.with_extension("files")
}

/// Verifies the objects that a home's result in `dir` has for `chats`, and decrypts their keys.
pub(crate) fn verify(
    (dir, home): (&Path, &Descriptor),
    order: (&OrderId, &Order),
    chats: &BTreeSet<ChatId>,
    key: &RecipientKey,
    retired: &mut BTreeSet<String>,
) -> Result<(Vec<ObjectsManifest>, Vec<DisclosedObject>), Failure> {
    let id = HomeId::new(&home.id).map_err(altered)?;
    let parts = read_parts(home, |n| dir.join(part_name(n)), retired)?;
    open_objects(order, (&home.deployment, &id), chats, &parts, key).map_err(altered)
}

/// Decrypts all objects into a staged directory, which [`files_of`] names after `out`.
///
/// Each object comes with the directory that holds its encrypted chunks.
pub(crate) fn write(
    objects: &[(&Path, DisclosedObject)],
    staging: &StagingDir,
    out: &Path,
) -> Result<Vec<ObjectFile>, Failure> {
    if objects.is_empty() {
        return Ok(Vec::new());
    }
    let to = staging.dir_for(&files_of(out))?;
    objects.iter().map(|(dir, object)| decrypt_object(dir, object, &to)).collect()
}

fn decrypt_object(dir: &Path, object: &DisclosedObject, to: &Path) -> Result<ObjectFile, Failure> {
    let (key, chunks) = object.open().map_err(altered)?;
    let file = safe_name(&object.object, object.name.as_deref().unwrap_or_default());
    let path = to.join(&file);
    let unwritable = |e| Failure::file("write", &path, &e);
    let mut options = std::fs::OpenOptions::new();
    let opened = options.write(true).create_new(true).mode(0o600).open(&path);
    let mut out = opened.map_err(unwritable)?;
    for index in 0..u32::try_from(chunks.chunks()).map_err(altered)? {
        let from = chunk_path(dir, &object.object, index);
        let most = chunks.chunk_len(index).map_or(0, sealed_chunk_len) as u64;
        let about = std::fs::metadata(&from).map_err(|e| Failure::file("read", &from, &e))?;
        if about.len() != most {
            let (is, shown) = (about.len(), from.display());
            return Err(altered(format!("{shown} has {is} bytes instead of {most}")));
        }
        let sealed = std::fs::read(&from).map_err(|e| Failure::file("read", &from, &e))?;
        let plain = chunks.open_chunk(&key, &object.object, index, &sealed);
        let plain = plain.map_err(|_| {
            let shown = from.display();
            altered(format!("{shown} is not the chunk that the object has there"))
        })?;
        out.write_all(&plain).map_err(unwritable)?;
    }
    Ok(ObjectFile {
        chat: object.chat,
        object: object.object,
        at_ms: object.at_ms,
        preserved: object.preserved,
        device: object.device.clone(),
        name: object.name.clone(),
        media_type: object.media_type.clone(),
        bytes: chunks.length(),
        file,
    })
}
