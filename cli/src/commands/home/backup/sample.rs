//! Reads a random sample back from a restored home.
//!
//! An operator can only compare ciphertext. Decrypting needs the grant of a chat's member.

use super::target::{Result, Target, chunk_hash, decode};
use quorate_client::client::{Client, ClientError};
use quorate_core::types::WallMs;
use quorate_protocol::backup::{
    BackupRequest, ChunkName, Manifest, PartRows, RestoreRequest, SampledRecord, SignedFile,
};
use quorate_protocol::binary::Binary;
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::list;
use std::collections::BTreeSet;

#[derive(Default, serde::Serialize)]
pub struct Sample {
    size: usize,
    equal: usize,
    decrypted: usize,
    pub failures: Vec<String>,
}

pub async fn read_back(
    target: &Target,
    manifest: &Manifest,
    count: u32,
    member: Option<&Client>,
) -> Result<Sample> {
    let total = (manifest.records + manifest.chunks) as usize;
    let chosen = BTreeSet::from_iter(rand::seq::index::sample(
        &mut rand::rng(),
        total,
        total.min(count as usize),
    ));
    let mut first = 0;
    let mut sample = Sample { size: chosen.len(), ..Sample::default() };
    for page in manifest.shards.concat() {
        for info in target.index(&page).await? {
            let items =
                info.chunks.len() + info.records.iter().map(|(_, n)| *n as usize).sum::<usize>();
            let offsets = Vec::from_iter(chosen.range(first..first + items).map(|at| at - first));
            first += items;
            let mut rows = PartRows::new();
            if !offsets.is_empty()
                && let Some(file) = target.part(&info.hash).await?
            {
                rows = decode(&file.0)?;
            }
            for offset in offsets {
                if let Some(chunk) = info.chunks.get(offset) {
                    sample.check_chunk(target, chunk.name).await?;
                } else if let Some(row) = rows.get(offset) {
                    sample.check_record(target, manifest.at_ms, row, member).await?;
                }
            }
        }
    }
    Ok(sample)
}

impl Sample {
    async fn check_chunk(&mut self, target: &Target, chunk: ChunkName) -> Result<()> {
        let name = target.data_name(&chunk_hash(&chunk));
        let Some(saved) = target.verified(&name, Some(chunk)).await? else { return Ok(()) };
        let Some(file) = target.ask::<Option<Binary>>(BackupRequest::Chunk(chunk)).await? else {
            return Ok(());
        };
        match decode::<SignedFile>(&file.0)?.payload == saved {
            true => self.equal += 1,
            false => {
                self.failures.push(format!("chat {}: object {} differs", chunk.chat, chunk.blob))
            }
        }
        Ok(())
    }

    async fn check_record(
        &mut self,
        target: &Target,
        at_ms: WallMs,
        (key, value): &(Binary, Binary),
        member: Option<&Client>,
    ) -> Result<()> {
        let reader = member.and_then(Client::signer).map(|signer| signer.account());
        let request = RestoreRequest::Sample { key: key.clone(), value: value.clone(), reader };
        let look = || target.restore::<Option<SampledRecord>>(at_ms, request.clone());
        let Some(SampledRecord { chat, id, is_equal, is_readable }) = look().await? else {
            return Ok(());
        };
        if !is_equal {
            self.failures.push(format!("chat {chat}: record {id} differs"));
            return Ok(());
        }
        if let Some(member) = member.filter(|_| is_readable) {
            match member.message(&chat.to_string(), id).await {
                Ok(_) => self.decrypted += 1,
                // The home chose this record, so its date stays closed.
                Err(ClientError::Problem(p)) if p.code == ErrorCode::GrantDate => {}
                Err(e) => {
                    // A user may just have deleted it.
                    if look().await?.is_some_and(|record| record.is_readable) {
                        self.failures.push(format!("chat {chat}: record {id} does not open: {e}"));
                    }
                    return Ok(());
                }
            }
        }
        self.equal += 1;
        Ok(())
    }

    pub fn text(&self) -> String {
        let Self { size, equal, decrypted, failures } = self;
        format!(
            "\n  sample of {size}: {equal} equal to the backup ({decrypted} also decrypted with your login), {} lost, deleted or edited{}",
            size - equal - failures.len(),
            list("FAILED", failures.iter()),
        )
    }
}
