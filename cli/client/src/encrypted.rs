//! Files that the device encrypts itself: media of secret chats, and identity documents.
//!
//! Neither the home nor custodians ever get their key. The app keeps it, or sends it outside
//! Quorate.

use crate::client::Client;
use crate::directory::Directory;
use crate::exit::{Exit, Failure};
use crate::objects::{self, Progress, Source};
use futures::{StreamExt, TryStreamExt, stream};
use quorate_core::crypto::device_file::{PIECE_BYTES, PieceError, PieceReader};
use quorate_protocol::api::ChatKindName;
use quorate_protocol::api::objects::Object;
use std::io::Write;
use std::path::Path;

pub use quorate_core::crypto::blob::BlobKey as FileKey;

/// The media type of an object that a device encrypted.
pub const MEDIA_TYPE: &str = "application/vnd.quorate.encrypted";
const PIECES_AT_ONCE: usize = 4;

/// Fails unless [`put`] accepts this chat.
pub async fn check_chat(client: &Client, chat: &str) -> Result<(), Failure> {
    let place = client.chat(chat, false).await?;
    let next = match (place.kind, place.ttl_s) {
        (ChatKindName::Own, _) | (ChatKindName::Dialogue, Some(_)) => return Ok(()),
        (ChatKindName::Dialogue, None) => {
            "`quorate chat ttl CHAT 7d` sets a timer, which deletes all new messages after 7 days"
        }
        _ => "choose another chat, or create one with `quorate chat create TITLE --kind own`",
    };
    let what = "an encrypted file needs a chat of the kind own, or a dialogue with a timer";
    Err(Failure::new(Exit::Usage, "encrypted_file_refused", what, next))
}

/// Encrypts a file and uploads it. If it fails, the same call continues the upload.
///
/// `chat` must be an `own` chat or a dialogue with a timer. The home can read the source's name.
pub async fn put(
    client: &Client,
    chat: &str,
    source: &Source,
    key: &FileKey,
    progress: Progress<'_>,
) -> Result<Object, Failure> {
    check_chat(client, chat).await?;
    let source = Source {
        // The same file under another key is another object.
        key: objects::key(&key.0, &source.key),
        media_type: Some(MEDIA_TYPE.to_owned()),
        ..source.clone()
    };
    objects::upload(client, chat, &source, source.open()?, Some(key), progress).await
}

/// Downloads and decrypts an object to `out`, with the rules of [`objects::get`].
///
/// An interrupted download begins again, so that no plaintext stays behind.
pub async fn get(
    client: &Client,
    chat: &str,
    object: &Object,
    key: &FileKey,
    out: &Path,
    force: bool,
    progress: Progress<'_>,
) -> Result<(), Failure> {
    let (dir, name) = Directory::containing(out)?;
    let partial = dir.partial(format!("decrypted {chat} {}", object.id).as_bytes())?;
    partial.file.set_len(0).map_err(|e| partial.unwritable(&e))?;
    let written = write(client, chat, object, key, &mut &partial.file, progress).await;
    written.inspect_err(|_| partial.discard())?;
    objects::finish(&partial, name, out, force)
}

/// Downloads and decrypts an object. After a failure, `out` may have the start of the file.
pub async fn write(
    client: &Client,
    chat: &str,
    object: &Object,
    key: &FileKey,
    out: &mut (dyn Write + Send),
    progress: Progress<'_>,
) -> Result<(), Failure> {
    let wrong = |why: PieceError| {
        let next = match why {
            PieceError::Format => "get it with the version that encrypted it",
            PieceError::Key => "ask its sender for the key",
            PieceError::Piece => "ask its sender to send it again",
        };
        let what = format!("cannot decrypt object {}: {why}", object.id);
        Failure::new(Exit::Failed, "wrong_file_key", what, next)
    };
    let mut reader =
        PieceReader::new(key, object.length).ok_or_else(|| wrong(PieceError::Piece))?;
    let mut pieces = stream::iter((0..object.length).step_by(PIECE_BYTES))
        .map(|at| {
            let to = at.saturating_add(PIECE_BYTES as u64).min(object.length);
            client.object_bytes(chat, &object.id, (at, to))
        })
        .buffered(PIECES_AT_ONCE);
    while let Some(piece) = pieces.try_next().await? {
        let plain = reader.open(&piece).map_err(wrong)?;
        out.write_all(&plain).map_err(|e| objects::unwritable(object, &e))?;
        progress(piece.len() as u64);
    }
    Ok(())
}
