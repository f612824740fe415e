//! The code of the [planted faults](quorate_core::planted) in deletions.

use super::erase::Eraser;
use crate::context::Context;
use crate::error::Result;
use crate::shard::Shard;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::EpochNo;
use quorate_home::command::RetiredKeyId;
use quorate_home::deletion::read::rekey;
use quorate_protocol::erasure::EraseKey;
use quorate_protocol::peer::KeyRef;

/// Asks all custodians to destroy a key that its epoch still uses.
pub(super) async fn erase_too_early(
    cx: &Context,
    shard: &Shard,
    KeyRef { chat, key_id }: KeyRef,
    epoch: EpochNo,
) -> Result<()> {
    if !planted(Fault::EraseBeforeSwitch) {
        return Ok(());
    }
    let row = shard.view(|kv| rekey(kv, &chat, epoch))?;
    let id = RetiredKeyId::of_content(chat, epoch, 0, key_id);
    let successor = row.successor.map(|next| next.split.key_id);
    let key = EraseKey { epoch: id.epoch, key_id, successor };
    let causes = row.pending.unwrap_or_default().causes;
    for custodian in cx.transport.custodians().into_keys() {
        Eraser { cx, shard, custodian }.ask(chat, Some(causes.clone()), vec![(id, key)]).await?;
    }
    Ok(())
}
