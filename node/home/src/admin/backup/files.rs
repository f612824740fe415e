//! Signs and verifies a backup's manifest and chunks.

use crate::context::Context;
use crate::error::{Result, not_done};
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::attest::open_backup_file;
use quorate_home::objects::{ChunkRef, ObjectRef};
use quorate_protocol::backup::{ChunkName, FORMER_DESCRIPTORS_MAX, SignedFile};
use quorate_protocol::binary::Binary;

pub fn chunk_ref(ChunkName { chat, blob, index, tag }: ChunkName) -> ChunkRef {
    ChunkRef { of: ObjectRef { chat, blob }, index, tag }
}

pub fn sign(cx: &Context, chunk: Option<ChunkName>, payload: Vec<u8>) -> Result<Binary> {
    let (certificate, signature, padding) = Default::default();
    let mut file = SignedFile {
        made_ms: cx.clock.wall(),
        payload: Binary(payload),
        certificate,
        signature,
        padding,
    };
    let signed =
        cx.transport.attest(&file.signed_bytes(&cx.config.deployment, chunk)).map_err(not_done)?;
    (file.certificate.0, file.signature.0) = (signed.certificate, signed.signature);
    Ok(file.encode_padded())
}

/// Returns the payload of a file that a node of this home signed.
pub fn verify(
    cx: &Context,
    chunk: Option<ChunkName>,
    file: &Binary,
    former: &[String],
) -> Option<Binary> {
    let former = former.iter().take(FORMER_DESCRIPTORS_MAX);
    let former: Vec<Descriptor> =
        former.filter_map(|json| serde_json::from_str(json).ok()).collect();
    let own = cx.transport.own_descriptor()?;
    open_backup_file((&own, &former), chunk, file)
}
