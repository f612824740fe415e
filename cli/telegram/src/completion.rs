//! Completes the messages of an account's export, so that Telegram's form has their ids, dates and files.
//!
//! `docs/export.md` specifies these rules, and the TypeScript SDK has the same.

use super::senders::is_own;
use super::value::{ESCAPED_KEY, ORIGINAL};
use quorate_client::Client;
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::AccountId;
use quorate_core::types::content::{REPLY_TO, RESERVED_PREFIX, Reading};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Telegram Desktop's notice in the place of a path.
const NOT_INCLUDED: &str = "(File not included.)";
/// Higher than every id of Telegram, which has 32 bits.
const ID_SHIFT: u64 = 10_000_000_000;
/// The most replaced ids of one chat that imported replies can name.
const REPLACED_MAX: usize = 1_000_000;

/// The path of each file in the export, by the id of its object.
pub type FilePaths = BTreeMap<String, String>;

/// Replaces the paths that members chose for the objects in `ids` with those of the export.
pub(super) fn link_files(message: &mut Value, ids: &Value, paths: &FilePaths) {
    for (field, id) in ids.as_object().into_iter().flatten() {
        if let Some(Value::String(path)) = message.pointer_mut(&format!("/{field}")) {
            let found = id.as_str().and_then(|id| paths.get(id));
            found.map_or(NOT_INCLUDED, String::as_str).clone_into(path);
        }
    }
}

/// Adds the type and the dates, unless the content has its own.
pub(super) fn add_dates(message: &mut Value, sent_ms: u64, edited_ms: Option<u64>) {
    let Some(fields) = message.as_object_mut() else { return };
    fields.entry("type").or_insert(json!("message"));
    for (name, ms) in [("date", Some(sent_ms)), ("edited", edited_ms)] {
        let Some(ms) = ms.filter(|_| !fields.contains_key(name)) else { continue };
        let date = quorate_protocol::time(ms).trim_end_matches('Z').replace(' ', "T");
        fields.insert(name.into(), date.into());
        fields.insert(format!("{name}_unixtime"), (ms / 1000).to_string().into());
    }
}

/// Adds the fields of `content` that `message` no longer has, under [`ORIGINAL`].
pub(super) fn keep_original(message: &mut Value, content: Value) {
    let (Some(fields), Value::Object(content)) = (message.as_object_mut(), content) else { return };
    if content.iter().all(|(key, value)| fields.get(key) == Some(value)) {
        return;
    }
    // An imported message can have the key from an earlier export.
    fields.shift_remove(ORIGINAL);
    fields.shift_remove(&format!("{ESCAPED_KEY}{ORIGINAL}"));
    let changed = content.into_iter().filter(|(key, value)| fields.get(key) != Some(value));
    // The writer must not interpret reserved keys here.
    let escaped = changed.map(|(key, value)| {
        (if key.starts_with(RESERVED_PREFIX) { format!("{ESCAPED_KEY}{key}") } else { key }, value)
    });
    let original = Value::Object(escaped.collect());
    fields.insert(ORIGINAL.into(), original);
}

/// Returns the id that imported replies name. Call it before a message gets its sender.
pub(super) fn imported_id(message: &Value) -> Option<i64> {
    let content = message.as_object().filter(|content| content.contains_key("id"))?;
    Reading::new(content, 0).imported?.id
}

/// Returns the record that a message's id names, if the export of an imported chat gave that id.
pub(super) fn record_of(id: &Value) -> Option<u64> {
    id.as_u64()?.checked_sub(ID_SHIFT).filter(|record| *record < ID_SHIFT)
}

/// Gives ids to a chat's messages. Only those that the exporting account imported keep their own.
pub(super) struct Numbering<'a> {
    client: &'a Client,
    chat: &'a str,
    /// Whether the exporting account has imported the chat.
    is_imported: bool,
    /// Whether its import must stay unchanged, even if it has the ids of an earlier export.
    is_lossless: bool,
    /// The new ids of imported messages, by their account and their own id.
    replaced: BTreeMap<(AccountId, i64), u64>,
}

impl<'a> Numbering<'a> {
    pub(super) fn new(
        client: &'a Client,
        chat: &'a str,
        is_imported: bool,
        is_lossless: bool,
    ) -> Self {
        Self { client, chat, is_imported, is_lossless, replaced: BTreeMap::new() }
    }

    /// Whether a message that the exporting account imported keeps this id.
    pub(super) fn keeps(&self, id: &Value) -> bool {
        self.is_lossless || record_of(id).is_none()
    }

    fn id_of(&self, record: u64) -> u64 {
        if self.is_imported { record.saturating_add(ID_SHIFT) } else { record }
    }

    /// Gives an object the id of its record, and makes its reply name an id of the export.
    ///
    /// `claimed` is its [`imported_id`].
    pub(super) async fn apply(
        &mut self,
        record: u64,
        account: AccountId,
        claimed: Option<i64>,
        message: &mut Value,
    ) -> Result<(), Failure> {
        let Some(fields) = message.as_object_mut() else { return Ok(()) };
        let id = self.id_of(record);
        fields.insert("id".into(), id.into());
        if let Some(target) = fields.get(REPLY_TO).and_then(Value::as_i64) {
            let is_exporter =
                self.client.signer().is_some_and(|signer| signer.account() == account);
            let is_unchanged = fields.contains_key("reply_to_peer_id")
                || (self.is_imported && is_exporter && self.keeps(&json!(target)));
            let found = match claimed {
                None => Some(self.id_of_stored(target, record).await?),
                Some(_) if is_unchanged => Some(json!(target)),
                Some(_) => self.replaced.get(&(account, target)).map(|id| json!(id)),
            };
            if let Some(found) = found {
                fields.insert(REPLY_TO.into(), found);
            } else {
                fields.shift_remove(REPLY_TO);
            }
        }
        if let Some(claimed) = claimed.filter(|_| self.replaced.len() < REPLACED_MAX) {
            self.replaced.insert((account, claimed), id);
        }
        Ok(())
    }

    /// Returns the id in the export of the record `target`, which the record `reply` answers.
    async fn id_of_stored(&self, target: i64, reply: u64) -> Result<Value, Failure> {
        let Ok(record) = u64::try_from(target) else { return Ok(json!(target)) };
        if !self.is_imported || !(1..reply).contains(&record) {
            return Ok(json!(self.id_of(record)));
        }
        // Remembering all ids would need memory for each message of the chat.
        let found = match self.client.message(self.chat, record).await.map_err(Failure::from) {
            Err(e) if matches!(e.exit, Exit::Unavailable | Exit::NoQuorum) => return Err(e),
            found => found.ok().filter(|found| is_own(self.client, found)),
        };
        let own = found.and_then(|found| found.content.get("id").cloned());
        let kept = own.filter(|id| id.is_i64() && self.keeps(id));
        Ok(kept.unwrap_or_else(|| json!(self.id_of(record))))
    }
}
