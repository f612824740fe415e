//! An object's key and its encrypted description.

use crate::access::{Author, AuthorizedCaller};
use crate::context::Context;
use crate::context::leases::LeasedKey;
use crate::data_keys::DataKeys;
use crate::error::Result;
use crate::objects::damaged;
use quorate_core::crypto::blob::{self, BlobBinding, BlobError, BlobKey};
use quorate_home::deletion::list::Ciphertext;
use quorate_home::objects::{ObjectHeader, ObjectRef};
use quorate_protocol::peer::{KeyRef, Reason};
use serde::{Deserialize, Serialize};

/// Descriptions are padded to a multiple of this, to hide their length.
const PAD_BYTES: usize = 256;

/// Name, media type and timer, as given by the uploader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub name: Option<String>,
    pub media_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seen_ttl_s: Option<u32>,
}

impl Description {
    pub fn seal(&self, key: &BlobKey, of: &ObjectRef) -> Vec<u8> {
        let mut text = serde_json::to_vec(self).expect("strings and a number serialize to JSON");
        text.resize(text.len().next_multiple_of(PAD_BYTES), b' ');
        blob::seal_about(key, &of.blob, rand::random(), &text)
    }

    pub fn open(key: &BlobKey, of: &ObjectRef, sealed: &[u8]) -> Result<Self, BlobError> {
        let text = blob::open_about(key, &of.blob, sealed)?;
        serde_json::from_slice(&text).map_err(|_| BlobError::About)
    }
}

/// Unwraps an object's key with its epoch's data key.
pub fn unwrap_key(
    cx: &Context,
    of: &ObjectRef,
    header: &ObjectHeader,
    lease: &LeasedKey,
) -> Result<BlobKey> {
    let binding = header.binding(cx.config.deployment, of);
    let key = cx.record_key(&mut cx.opener(lease), Ciphertext::object(of.blob, header))?;
    key.unwrap_blob_key(&binding, &header.wrapped_key).map_err(|e| damaged(of, &e))
}

/// Obtains the epoch's data key and unwraps an object's key.
pub async fn fetch_key(
    data_keys: &DataKeys,
    who: &AuthorizedCaller,
    of: &ObjectRef,
    header: &ObjectHeader,
    reason: Reason,
) -> Result<BlobKey> {
    let key = KeyRef { chat: of.chat, key_id: header.key_id };
    unwrap_key(&data_keys.cx, of, header, &data_keys.key(key, header.epoch, reason, who).await?)
}

/// Returns an object's key, wrapped under the data key `to`. It needs the one that wraps it now.
pub async fn wrap_again(
    data_keys: &DataKeys,
    who: &Author,
    (of, header): (&ObjectRef, &ObjectHeader),
    (to, lease): (KeyRef, &LeasedKey),
) -> Result<Vec<u8>> {
    let cx = &data_keys.cx;
    let former =
        data_keys.key_to_write(cx.current_key(of.chat, header.epoch)?, header.epoch, who).await?;
    let blob_key = unwrap_key(cx, of, header, &former)?;
    let place = BlobBinding { key_id: to.key_id, ..header.binding(cx.config.deployment, of) };
    Ok(blob::wrap_key(&lease.subkeys(), &place, rand::random(), &blob_key).to_vec())
}
