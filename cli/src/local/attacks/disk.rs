//! Reads a home node's disk as a thief would, and tries to decrypt it with given shares.

use crate::local::failed;
use quorate_client::exit::Failure;
use quorate_core::crypto::message;
use quorate_core::crypto::subkeys::{Subkeys, key_check_holds};
use quorate_core::policy::Policy;
use quorate_core::sharing;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{
    ChatId, CustodianId, DeploymentId, EpochNo, KeyId, MessageId, PROFILE_EPOCH, Share,
};
use quorate_deployment::config::Config;
use quorate_deployment::pki::Descriptor;
use quorate_home::read;
use quorate_home::rows::{EpochRow, RecordRow};
use quorate_home::view::View;
use quorate_node::server;
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeMap;
use std::path::Path;

/// Chats and records read at a time.
const STEP: usize = 256;

/// Everything that the home's disk has about one data key.
pub struct KeySplit {
    pub key: KeyRef,
    pub epoch: EpochNo,
    pub policy: Policy,
    pub row: EpochRow,
}

#[derive(Default)]
pub struct StolenDisk {
    pub splits: BTreeMap<KeyId, KeySplit>,
    pub records: Vec<(ChatId, MessageId, RecordRow)>,
    deployment: DeploymentId,
}

impl StolenDisk {
    pub fn read(config: &Path) -> Result<Self, Failure> {
        let config = Config::load(config).map_err(failed)?;
        let own = Descriptor::load(&config.trust.own).map_err(failed)?;
        let storage = server::open_storage(&config).map_err(failed)?;
        let mut disk = Self { deployment: config.deployment, ..Self::default() };
        for group in 0..config.groups() {
            let machine = server::machine(&own).map_err(failed)?;
            let open = storage.group(group, machine).map_err(failed)?;
            let copied = open.reader.view(|kv| disk.copy(kv)).map_err(failed)?;
            copied.map_err(failed)?;
        }
        storage.close().map_err(failed)?;
        Ok(disk)
    }

    fn copy(&mut self, kv: &dyn KvRead) -> Result<(), KvError> {
        let mut after = None;
        loop {
            let chats = read::chats(kv, after.as_ref(), STEP)?;
            for (chat, row) in &chats {
                let mut from = 0;
                while from < row.next {
                    let page = View::of_all(kv, chat).records(from, STEP)?;
                    let Some((last, _)) = page.last() else { break };
                    from = last + 1;
                    for (id, record) in page {
                        let key = KeyRef { chat: *chat, key_id: record.key_id };
                        if !self.splits.contains_key(&key.key_id)
                            && let Some((epoch, row)) = read::epoch_of(kv, &key)?
                            && let Some((policy, _)) = read::policy(kv, &row.policy)?
                        {
                            let split = KeySplit { key, epoch, policy, row };
                            self.splits.insert(key.key_id, split);
                        }
                        self.records.push((*chat, id, record));
                    }
                }
            }
            match chats.last() {
                Some((last, _)) if chats.len() == STEP => after = Some(*last),
                _ => return Ok(()),
            }
        }
    }

    /// The key splits of a chat's messages, oldest epoch first.
    pub fn splits_of(&self, chat: &ChatId) -> Vec<&KeySplit> {
        let all = self.splits.values();
        let mut own =
            Vec::from_iter(all.filter(|s| s.key.chat == *chat && s.epoch != PROFILE_EPOCH));
        own.sort_by_key(|split| split.epoch);
        own
    }

    /// The key split of a chat's newest messages.
    pub fn split_of(&self, chat: &ChatId) -> Option<&KeySplit> {
        self.splits_of(chat).pop()
    }

    /// Counts the records of this key split that the shares can decrypt.
    pub fn open(&self, split: &KeySplit, shares: &[(CustodianId, Share)]) -> usize {
        let of: Vec<_> = shares.iter().map(|(c, s)| (c.clone(), s)).collect();
        let key = sharing::combine(split.policy.structure(), &of).ok();
        let Some(key) = key.filter(|key| key_check_holds(key, &split.row.check)) else { return 0 };
        let keys = Subkeys::derive(&key);
        let under = |(_, _, r): &&(ChatId, MessageId, RecordRow)| r.key_id == split.key.key_id;
        let open = |&(chat, message, ref row): &(ChatId, MessageId, RecordRow)| {
            message::open(&keys, &row.binding(self.deployment, chat, message), &row.sealed).ok()
        };
        self.records.iter().filter(under).filter_map(open).count()
    }
}
