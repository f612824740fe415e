//! Simulated clients, and how a leader serves their operations.

use crate::PlantedFault;
use crate::actors::accounts::USERS;
use crate::checks::facts::Fact;
use crate::nodes::leader::{Leader, LeaderTicket};
use crate::world::{DEPLOYMENT, Event, World, home};
use quorate_authz::deletion::{Deletion, DeletionScope};
use quorate_core::crypto::message::{self, RecordBinding, RecordKind};
use quorate_core::crypto::subkeys::Subkeys;
use quorate_core::types::{ChatId, DeviceId, MessageId, Nonce, Revision};
use quorate_home::command::{
    DeletionStep, EditMessage, NewRecord, RecordDeletion, Reply, WriteMessages,
};
use quorate_home::deletion::plan::plan;
use quorate_home::{Command, read};
use quorate_protocol::peer::KeyRef;
use rand::Rng;
use std::collections::BTreeSet;

/// Attempts that a leader makes before it tells the client to retry.
const TURNS_MAX: u32 = 8;

#[derive(Clone, Debug)]
pub enum OpKind {
    /// A new chat, whose profile is record 0.
    Create,
    Append,
    /// Replaces a record if it is at this revision (If-Match).
    Edit(MessageId, Revision),
    /// All records.
    Read,
}

/// One operation, kept by its client until it is answered.
#[derive(Clone, Debug)]
pub struct Op {
    /// The chat's number.
    pub number: u64,
    pub chat: ChatId,
    pub idempotency: String,
    pub content: Vec<u8>,
    pub want: OpKind,
    /// The index of the requesting user.
    pub who: usize,
    /// The grant signed for the latest attempt.
    pub grant: String,
    /// Whether the answer is final.
    pub done: bool,
    pub ok: bool,
}

/// A leader's reply to a client.
pub enum ClientReply {
    Written(MessageId, Revision),
    ReadAll,
    /// A permanent failure.
    Never,
    /// A failure that the client should retry.
    NotNow,
}

fn device() -> DeviceId {
    DeviceId([1; 32])
}

impl World {
    /// Starts a client operation and returns its id.
    pub fn begin(&mut self, number: u64, want: OpKind) -> u64 {
        let id = self.next_id();
        let chat = self.chat_id(number);
        let who = self.pick(USERS);
        let mut content = vec![0; 24];
        self.rng.fill_bytes(&mut content);
        let idempotency = format!("op{id}");
        if !matches!(want, OpKind::Read) {
            self.recorder.fact(Fact::Meant {
                chat,
                idempotency: idempotency.clone(),
                content: content.clone(),
            });
        }
        self.ops.insert(
            id,
            Op {
                number,
                chat,
                idempotency,
                content,
                want,
                who,
                grant: String::new(),
                done: false,
                ok: false,
            },
        );
        self.submit(id);
        id
    }

    /// Sends an operation to the current leader or a recently deposed one.
    pub fn submit(&mut self, op: u64) {
        let (who, number) = (self.ops[&op].who, self.ops[&op].number);
        let who = self.asker(number, who);
        let grant = self.grant(who, number);
        if let Some(op) = self.ops.get_mut(&op) {
            op.grant = grant;
        }
        self.send(Event::Submit { op });
    }

    /// Resumes the operations that wait for this chat.
    pub fn wake(&mut self, l: &mut Leader, chat: &ChatId) {
        let waiting: Vec<u64> =
            l.ops.iter().filter(|(_, (_, busy))| !busy).map(|(op, _)| *op).collect();
        for op in waiting {
            if self.ops.get(&op).is_some_and(|o| o.chat == *chat) {
                self.pump(l, op);
            }
        }
    }

    /// Takes the next step of an operation.
    pub fn pump(&mut self, l: &mut Leader, id: u64) {
        let Some((turns, _)) = l.ops.get_mut(&id) else {
            return;
        };
        *turns += 1;
        if *turns > TURNS_MAX {
            return self.say(l, id, ClientReply::NotNow);
        }
        let op = self.ops[&id].clone();
        let row = read::chat(self.view(l), &op.chat).expect("memory does not fail");
        let Some(row) = row else {
            return match op.want {
                OpKind::Create => {
                    let command = self.creates(op.number);
                    self.op_propose(l, id, command)
                }
                _ => self.say(l, id, ClientReply::NotNow),
            };
        };
        if matches!(op.want, OpKind::Read) {
            return self.pump_read(l, id, &op);
        }
        let first = read::first_result(self.view(l), &op.chat, &device(), &op.idempotency);
        if let Some(first) = first.expect("memory does not fail") {
            return self.say(l, id, ClientReply::Written(first.id, first.revision));
        }
        let (message, revision) = match op.want {
            OpKind::Create if row.next > 0 => return self.say(l, id, ClientReply::Never),
            OpKind::Create => (0, 0),
            OpKind::Append if row.next == 0 => return self.say(l, id, ClientReply::NotNow),
            OpKind::Append => (row.next, 0),
            OpKind::Edit(message, revision) => {
                match read::record(self.view(l), &op.chat, message).expect("memory does not fail") {
                    None => return self.say(l, id, ClientReply::NotNow),
                    Some(r) if r.revision != revision => {
                        return self.say(l, id, ClientReply::Never);
                    }
                    Some(_) => (message, revision + 1),
                }
            }
            OpKind::Read => return,
        };
        let Some(open) = row.open.filter(|_| row.intent.is_none()) else {
            return self.open_epoch(l, op.chat);
        };
        let key = KeyRef { chat: op.chat, key_id: open.key_id };
        let mut nonce = [0; 24];
        self.rng.fill_bytes(&mut nonce);
        let Some(data_key) = self.leased(l, &key) else {
            // If the current key is unavailable, a new epoch can use the reachable custodians.
            let tries = l.ops.get(&id).map_or(0, |(turns, _)| *turns);
            if tries > 3 || !self.collect(l, &[key], &op.grant) {
                self.open_epoch(l, op.chat);
            }
            return;
        };
        let keys = Subkeys::derive(data_key);
        let kind = if message == 0 { RecordKind::Profile } else { RecordKind::Message };
        let binding = RecordBinding {
            deployment: DEPLOYMENT,
            chat: op.chat,
            message,
            revision,
            key_id: key.key_id,
            kind,
        };
        // Simulated statements go only to custodians, so the shard knows no member but the creator.
        let creator = self.accounts.chats[op.number as usize - 1].creator;
        let record = NewRecord {
            account: self.accounts.users[creator].account,
            device: device(),
            idempotency: op.idempotency.clone(),
            digest: keys.digest(&op.content),
            kind,
            sealed: message::seal(&keys, &binding, nonce, &op.content),
        };
        let command = match op.want {
            OpKind::Edit(message, revision) => {
                self.edit_command(l, creator, EditMessage { key, message, revision, record })
            }
            _ => {
                Command::WriteMessages(WriteMessages { key, first: message, records: vec![record] })
            }
        };
        if self.fault == Some(PlantedFault::AcknowledgesEarly) {
            self.shard_propose(l, command, LeaderTicket::Nobody);
            return self.say(l, id, ClientReply::Written(message, revision));
        }
        self.op_propose(l, id, command);
    }

    /// Adds the statement that deletes the former content. No simulated leader replaces its key.
    fn edit_command(&self, l: &Leader, user: usize, edit: EditMessage) -> Command {
        let (account, device) = (edit.record.account, &self.accounts.users[user].devices[0]);
        let mut former = Deletion {
            deployment: DEPLOYMENT,
            home: home(),
            chat: edit.key.chat,
            account,
            device: device.id,
            what: DeletionScope::Former,
            messages: vec![edit.message],
            range: None,
            objects: Vec::new(),
            epochs: Vec::new(),
            at_ms: self
                .wall(l.skew_ms)
                .max(read::meta(self.view(l)).expect("memory does not fail").time_ms),
            nonce: Nonce(u128::from(edit.revision).to_be_bytes()),
        };
        let planned = plan(self.view(l), &(&former).into()).expect("memory does not fail");
        former.epochs.extend(planned.expect("the message exists").epochs);
        let former = RecordDeletion {
            deployment: DEPLOYMENT,
            home: home(),
            statement: former.sign(&device.key).expect("well-formed"),
            account,
            device: device.public(),
            now: false,
        };
        Command::Deletion(DeletionStep::Edit(Box::new(edit), former))
    }

    fn op_propose(&mut self, l: &mut Leader, id: u64, command: Command) {
        if let Some((_, busy)) = l.ops.get_mut(&id) {
            *busy = true;
        }
        self.shard_propose(l, command, LeaderTicket::Op(id));
    }

    fn pump_read(&mut self, l: &mut Leader, id: u64, op: &Op) {
        // ReadIndex: a deposed leader serves no reads.
        if self.shards[l.shard].term != l.term {
            return self.say(l, id, ClientReply::NotNow);
        }
        let page = read::page(self.view(l), &op.chat, 0, 256).expect("memory does not fail");
        let keys: BTreeSet<KeyRef> =
            page.iter().map(|(_, r)| KeyRef { chat: op.chat, key_id: r.key_id }).collect();
        let mut missing = Vec::new();
        for key in &keys {
            if self.leased(l, key).is_none() {
                missing.push(*key);
            }
        }
        if !missing.is_empty() {
            let tries = l.ops.get(&id).map_or(0, |(turns, _)| *turns);
            if tries > 4 || !self.collect(l, &missing, &op.grant) {
                self.say(l, id, ClientReply::NotNow);
            }
            return;
        }
        for (message, row) in page {
            let key = KeyRef { chat: op.chat, key_id: row.key_id };
            let binding = RecordBinding {
                deployment: DEPLOYMENT,
                chat: op.chat,
                message,
                revision: row.revision,
                key_id: row.key_id,
                kind: row.kind,
            };
            let keys = self.leased(l, &key).map(Subkeys::derive).expect("seen a moment ago");
            let content = message::open(&keys, &binding, &row.sealed)
                .map_or_else(|_| b"does not open".to_vec(), |c| c.to_vec());
            self.recorder.fact(Fact::Read {
                chat: op.chat,
                key_id: row.key_id,
                id: message,
                revision: row.revision,
                content,
            });
        }
        self.say(l, id, ClientReply::ReadAll);
    }

    /// Handles the outcome of an operation's proposal, which may be unknown.
    pub fn op_outcome(&mut self, l: &mut Leader, id: u64, reply: Option<Reply>) {
        let Some((_, busy)) = l.ops.get_mut(&id) else {
            return;
        };
        *busy = false;
        match reply {
            None => drop(l.ops.remove(&id)), // The client is not told anything and asks again.
            Some(Reply::Written(results)) => {
                self.say(l, id, ClientReply::Written(results[0].id, results[0].revision))
            }
            Some(Reply::Chat { .. } | Reply::Conflict(_)) => self.pump(l, id),
            Some(Reply::RevisionMismatch { .. }) => self.say(l, id, ClientReply::Never),
            Some(_) => self.say(l, id, ClientReply::NotNow),
        }
    }

    /// Answers a client. The network may lose the answer.
    fn say(&mut self, l: &mut Leader, id: u64, said: ClientReply) {
        l.ops.remove(&id);
        let lost = self.lossy && self.chance(5);
        let Some(op) = self.ops.get_mut(&id).filter(|o| !o.done && !lost) else {
            return;
        };
        op.done = !matches!(said, ClientReply::NotNow);
        op.ok = matches!(said, ClientReply::Written(..) | ClientReply::ReadAll);
        if let ClientReply::Written(message, revision) = said {
            let fact = Fact::Acknowledged {
                chat: op.chat,
                idempotency: op.idempotency.clone(),
                id: message,
                revision,
            };
            self.recorder.fact(fact);
        }
    }
}
