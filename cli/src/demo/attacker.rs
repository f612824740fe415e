//! What attackers have, really: the home's disks, the home's certificates, the
//! shares that custodians gave. Nothing here goes around the product; it is what
//! a thief or a superuser would write.

use super::failed;
use crate::home_node::HomeNode;
use quorate_client::exit::Failure;
use quorate_core::crypto::message::{self, RecordBinding};
use quorate_core::crypto::subkeys::{Subkeys, key_check_holds};
use quorate_core::policy::Policy;
use quorate_core::sharing;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{ChatId, CustodianId, DeploymentId, EpochNo, KeyId, MessageId, Share};
use quorate_home::read;
use quorate_home::rows::{EpochRow, RecordRow};
use quorate_net::config::Config;
use quorate_net::pki::Descriptor;
use quorate_node::server;
use quorate_protocol::peer::{KeyRef, Reason};
use std::collections::BTreeMap;
use std::path::Path;

/// Chats and records read at a time.
const STEP: usize = 256;

/// One key as the home's disk has it: everything but the key.
pub struct Dealing {
    pub key: KeyRef,
    pub epoch: EpochNo,
    pub policy: Policy,
    row: EpochRow,
}

#[derive(Default)]
pub struct Disk {
    pub dealings: BTreeMap<KeyId, Dealing>,
    pub records: Vec<(ChatId, MessageId, RecordRow)>,
    deployment: DeploymentId,
}

impl Disk {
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
                    let page = read::page(kv, chat, from, STEP)?;
                    let Some((last, _)) = page.last() else { break };
                    from = last + 1;
                    for (id, record) in page {
                        let key = KeyRef { chat: *chat, key_id: record.key_id };
                        if !self.dealings.contains_key(&key.key_id)
                            && let Some((epoch, row)) = read::epoch_of(kv, &key)?
                            && let Some((policy, _)) = read::policy(kv, &row.policy)?
                        {
                            let dealing = Dealing { key, epoch, policy, row };
                            self.dealings.insert(key.key_id, dealing);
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

    /// The newest dealing of a chat.
    pub fn dealing_of(&self, chat: &ChatId) -> Option<&Dealing> {
        let of = self.dealings.values().filter(|d| d.key.chat == *chat);
        of.max_by_key(|d| d.epoch)
    }

    /// How many records open with these shares, of those under `dealing`. Everything is
    /// tried that the shares allow; what they give is compared with the key's check.
    pub fn open(&self, dealing: &Dealing, shares: &[(CustodianId, Share)]) -> usize {
        let of: Vec<_> = shares.iter().map(|(c, s)| (c.clone(), s)).collect();
        let Ok(key) = sharing::combine(dealing.policy.structure(), &of) else {
            return 0;
        };
        if !key_check_holds(&key, &dealing.row.check) {
            return 0;
        }
        let keys = Subkeys::derive(&key);
        let under = |(_, _, r): &&(ChatId, MessageId, RecordRow)| r.key_id == dealing.key.key_id;
        let open = |(chat, id, row): &(ChatId, MessageId, RecordRow)| {
            let place = RecordBinding {
                deployment: self.deployment,
                chat: *chat,
                message: *id,
                revision: row.revision,
                key_id: row.key_id,
                kind: row.kind,
            };
            message::open(&keys, &place, &row.sealed).ok()
        };
        self.records.iter().filter(under).filter_map(open).count()
    }
}

pub type Given = (CustodianId, Result<Share, String>);

impl HomeNode {
    /// Asks every custodian for its share of a key under `grant`.
    pub(super) async fn ask_all(&self, dealing: &Dealing, grant: &str) -> Vec<Given> {
        let mut out = Vec::new();
        for custodian in self.trust.custodians().into_keys() {
            let share = self.ask_for(&custodian, dealing, grant).await;
            out.push((custodian, share));
        }
        out
    }

    async fn ask_for(
        &self,
        custodian: &CustodianId,
        dealing: &Dealing,
        grant: &str,
    ) -> Result<Share, String> {
        let (_, reply) = self.release(custodian, Reason::Read, grant, vec![dealing.key]).await?;
        let keys = std::iter::once(dealing.key);
        let opened = self.open(custodian, grant, &reply, dealing.policy.id(), keys);
        let share = opened.map_err(|e| e.to_string())?.pop();
        share.ok_or_else(|| "an empty answer".to_owned())
    }
}

/// The shares among what was given.
pub fn shares(given: Vec<Given>) -> (Vec<(CustodianId, Share)>, Vec<(CustodianId, String)>) {
    let (mut shares, mut refused) = (Vec::new(), Vec::new());
    for (custodian, result) in given {
        match result {
            Ok(share) => shares.push((custodian, share)),
            Err(why) => refused.push((custodian, why)),
        }
    }
    (shares, refused)
}
