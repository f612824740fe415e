//! The code of the [planted faults](quorate_core::planted) in operations.

use crate::error::Result;
use crate::shard::Shard;
use quorate_core::planted::{Fault, planted};
use quorate_home::read;
use quorate_protocol::api::EditMessage;

/// Bases an edit on the message's present revision, whichever one the caller has seen.
pub(super) fn ignore_revision(shard: &Shard, edit: &mut EditMessage) -> Result<()> {
    if planted(Fault::RevisionIgnored) {
        let row = shard.view(|kv| read::record(kv, &edit.chat, edit.id))?;
        edit.revision = row.map_or(edit.revision, |row| row.revision);
    }
    Ok(())
}
