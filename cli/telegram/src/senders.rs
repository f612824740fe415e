//! Keeps members from choosing the sender that an export shows.
//!
//! An export reproduces only the exporting account's own imports. Everywhere else, the sender comes
//! from the record.

use super::files::FILES;
use super::value::UNREADABLE;
use quorate_client::{Client, Failure};
use quorate_core::types::content::{COMMAND, ContentView, REPORT, RESERVED_PREFIX};
use quorate_protocol::api::{Content, Message, sender_label};
use serde_json::Value;

/// Whether the exporting account wrote a record.
pub(super) fn is_own(client: &Client, record: &Message) -> bool {
    client.signer().is_some_and(|signer| signer.account() == record.account)
}

/// Reads a profile's [`trusted_fields`].
pub(super) async fn read_profile(client: &Client, chat: &str) -> Result<Content, Failure> {
    Ok(trusted_fields(client, client.message(chat, 0).await?))
}

/// Returns a record's content. Another account's loses the fields that could contain messages.
///
/// An edit must begin with this: its account becomes the author of a profile, and exports trust that.
pub fn trusted_fields(client: &Client, mut record: Message) -> Content {
    if !is_own(client, &record) {
        let lists = ["messages", "chats", "left_chats", "root"];
        record.content.retain(|key, _| {
            key == FILES || !(key.starts_with(RESERVED_PREFIX) || lists.contains(&&**key))
        });
    }
    record.content
}

/// Names `account` as the sender of `message`.
pub(super) fn attribute(message: &mut Value, account: &str) {
    let mut fields = match message.take() {
        Value::Object(fields) => fields,
        other => Content::from_iter([("text".to_owned(), other)]),
    };
    // The other reserved keys could write a second sender.
    let kept = [COMMAND, REPORT, UNREADABLE];
    fields.retain(|key, _| !key.starts_with(RESERVED_PREFIX) || kept.contains(&&**key));
    let label = sender_label(account, ContentView::new(&fields).sender());
    for (name, id) in [("from", "from_id"), ("actor", "actor_id")] {
        if name == "from" || fields.contains_key(name) || fields.contains_key(id) {
            fields.insert(name.into(), label.as_str().into());
            fields.insert(id.into(), format!("account{account}").into());
        }
    }
    *message = fields.into();
}
