//! Computes an import's id during the first pass.
//!
//! The id is a keyed hash of the file. The home sees it in idempotency keys, and could confirm guesses
//! of the content with an unkeyed one. The hash is also compared at the lengths of earlier truncated
//! files, so that the complete file continues their import.

use super::survey::{Ending, Survey, SurveyError, survey};
use quorate_client::exit::Failure;
use quorate_core::crypto::labels::IMPORT_ID;
use quorate_core::types::Secret;
use quorate_terminal::progress::Progress;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Length of an id in hex, short enough for idempotency keys of 64 characters.
const ID_CHARS: usize = 24;
const GIVE_JSON: &str =
    "give the result.json of Telegram Desktop's format \"Machine-readable JSON\"";

/// A reader that shows every chunk to a function.
struct Inspect<F>(File, F);

impl<F: FnMut(&[u8])> Read for Inspect<F> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(out).inspect(|&n| (self.1)(&out[..n]))
    }
}

/// Refuses a file. If it belongs to an account's export, the advice names the files to import.
fn refusal(path: &Path, why: impl std::fmt::Display, next: &str) -> Failure {
    let what = format!("cannot import {}: {why}", path.display());
    let is_export = |dir: &&Path| dir.join("account.json").is_file() && dir.join("chats").is_dir();
    let is_zip = path.extension().is_some_and(|extension| extension == "zip");
    let next = match path.ancestors().find(is_export).map(|dir| dir.join("chats/ID/telegram")) {
        Some(dir) => format!("import each chat of this export: {}/result.json", dir.display()),
        None if is_zip => {
            "unpack it; an export of Quorate has each chat in chats/ID/telegram/result.json".into()
        }
        None => next.to_owned(),
    };
    Failure::usage(what, next)
}

/// Reads the file once. Returns its survey, the import's id, and the number of bytes hashed.
/// `truncated` has the ids and lengths of earlier truncated files, shortest first.
pub fn survey_file(
    path: &Path,
    copy: u32,
    secret: &Secret<32>,
    truncated: &[(String, u64)],
    progress: &Progress,
) -> Result<(Survey, String, u64), Failure> {
    let file = File::open(path).map_err(|e| Failure::file("open", path, &e))?;
    let meta = file.metadata().map_err(|e| Failure::file("read", path, &e))?;
    if !meta.is_file() {
        let next = "give the result.json of an export; it is read twice, so a pipe does not work";
        return Err(refusal(path, "it is not a regular file", next));
    }
    let suffix = if copy == 0 { String::new() } else { format!("-{copy}") };
    let id_of = |hash: &blake3::Hasher| hash.finalize().to_hex()[..ID_CHARS].to_owned() + &suffix;
    let key = blake3::derive_key(IMPORT_ID, secret.expose());
    let (mut hash, mut continued) = (blake3::Hasher::new_keyed(&key), None);
    let reader = Inspect(file, |chunk: &[u8]| {
        for (id, length) in truncated {
            let rest = length.checked_sub(hash.count()).and_then(|n| chunk.get(..n as usize));
            if rest.is_some_and(|rest| *id == id_of(hash.clone().update(rest))) {
                continued = Some(id.clone());
            }
        }
        progress.reading(hash.update(chunk).count(), meta.len());
    });
    let survey = survey(reader).map_err(|e| {
        let next = match e {
            SurveyError::Unreadable(_) => "check the disk the file is on",
            SurveyError::TooLarge(_) => "export fewer chats at a time",
            _ => GIVE_JSON,
        };
        refusal(path, e, next)
    })?;
    if !survey.has_content() {
        let mut why = "it has no chats, messages or personal data".to_owned();
        if let Ending::Cut { offset, .. } | Ending::Damaged { offset, .. } = &survey.ending {
            why += &format!(" before byte {offset}, where it is cut off or damaged");
        }
        return Err(refusal(path, why, GIVE_JSON));
    }
    Ok((survey, continued.unwrap_or_else(|| id_of(&hash)), hash.count()))
}
