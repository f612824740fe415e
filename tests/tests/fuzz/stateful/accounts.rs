//! What hostile accounts do. Account 0 creates the chats.

use super::world::{CA, DAY_MS, World, home, key, public, sign};
use quorate_authz::deletion::DeletionScope::{self, Anyone, Clear, Former, Me, Own};
use quorate_authz::deletion::pending::Cancellation;
use quorate_authz::deletion::{DELETION_MESSAGES_MAX, Deletion};
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::{Claims, GRANT_CHATS_MAX, Grant, GrantAction};
use quorate_authz::identity::device_id;
use quorate_authz::membership::{
    self, ADD_MANY_MAX, ChatChange, ChatGenesis, ChatKind, ChatPayload, INVITES_MAX, Invite,
};
use quorate_authz::officers::testkit::D;
use quorate_authz::standing::Role;
use quorate_core::crypto::blob::{CHUNKS_MAX, Layout, WRAPPED_KEY_LEN};
use quorate_core::crypto::labels::{SIGN_CANCELLATION, SIGN_DELETION, SIGN_MEMBERSHIP};
use quorate_core::crypto::message::RecordKind;
use quorate_core::types::{AccountId, BlobId, ChatId, Nonce, PublicKey, RequestId, StatementHash};
use quorate_home::command::{
    ChatStatement, DeletionStep, EditMessage, ModerationStep, NewRecord, RecordDeletion,
    WriteMessages,
};
use quorate_home::deletion::{pending, plan};
use quorate_home::objects::{
    ABOUT_BYTES_MAX, BeginUpload, ChunksStored, CompleteUpload, ObjectRef, SentFile, UploadReply,
    UploadStep,
};
use quorate_home::rows::{has_level_4, record_kind};
use quorate_home::view::View;
use quorate_home::{
    BATCH_ITEMS_MAX, Command, IDEMPOTENCY_KEY_BYTES_MAX, Reply, SEALED_BYTES_MAX,
    WRITE_RECORDS_MAX, read,
};
use quorate_protocol::peer::{KEYS_PER_REQUEST_MAX, KeyRef, Reason};
use rand::RngExt;

impl World {
    pub fn account(&self, n: u64) -> AccountId {
        self.accounts[n as usize]
    }

    fn chat_statement(&mut self, by: u64, statement: Envelope) -> ChatStatement {
        self.append(quorate_custody::Command::ChatStatement, &statement);
        ChatStatement {
            deployment: D,
            statement,
            account: self.account(by),
            device: public(by),
            vouchers: Vec::new(),
        }
    }

    pub fn new_chat(&mut self, kind: ChatKind) -> ChatId {
        let genesis = ChatPayload::Genesis(ChatGenesis {
            deployment: D,
            home: home(),
            creator: self.account(0),
            device: device_id(&public(0)),
            kind,
            public: false,
            created_ms: self.now_ms,
            nonce: Nonce(self.rng.random()),
            requires: [].into(),
            archive: None,
        });
        let genesis = self.chat_statement(0, sign(SIGN_MEMBERSHIP, &genesis, &[0]));
        let chat = genesis.chat();
        self.at_home(Command::CreateChat(genesis));
        self.write(chat, 0, 1, 40);
        chat
    }

    /// Makes a group or a dialogue in which account 1 is an admin. Some groups have an admin list.
    fn shared_chat(&mut self) -> ChatId {
        let account = self.account(1);
        if self.rng.random() {
            return self.new_chat(ChatKind::Dialogue { with: account });
        }
        let chat = self.new_chat(ChatKind::Group);
        self.change(
            chat,
            0,
            ChatChange::Add { account, role: Role::Admin, from_epoch: 0, history: true },
        );
        if self.read(has_level_4) && self.rng.random() {
            let step = ModerationStep::KeepRemoved { chat, by: account, keeps: true };
            assert_eq!(self.at_home(Command::Moderation(step)), Reply::Done);
        }
        chat
    }

    /// Changes a chat's members.
    pub fn change(&mut self, chat: ChatId, by: u64, change: ChatChange) {
        let (tip, account, device) =
            (self.chat(chat).summary.tip, self.account(by), device_id(&public(by)));
        let (number, previous, at_ms) = (tip.number + 1, tip.hash, self.now_ms);
        let s = membership::ChatStatement {
            chat,
            number,
            previous,
            at_ms,
            account,
            device,
            nonce: Nonce([0; 16]),
            change,
        };
        let signed = sign(SIGN_MEMBERSHIP, &ChatPayload::Statement(s), &[by]);
        let command = Command::ChatStatement(self.chat_statement(by, signed));
        let reply = self.at_home(command);
        assert!(matches!(reply, Reply::Chained { .. }), "{reply:?}");
    }

    fn longest_key(&mut self) -> String {
        format!("{:IDEMPOTENCY_KEY_BYTES_MAX$}", self.rng.random::<u64>())
    }

    fn record(&mut self, by: u64, bytes: usize) -> NewRecord {
        let (account, device, idempotency) =
            (self.account(by), device_id(&public(by)), self.longest_key());
        NewRecord {
            account,
            device,
            idempotency,
            digest: [1; 32],
            at_ms: self.now_ms,
            kind: record_kind(1),
            sealed: vec![1; bytes],
        }
    }

    /// Appends `count` records in one command.
    pub fn try_write(&mut self, chat: ChatId, by: u64, count: u64, bytes: usize) -> Reply {
        let (key, first, record) =
            (self.writable_key(chat, count as u32), self.chat(chat).next, self.record(by, bytes));
        let records = (first..first + count)
            .map(|id| NewRecord {
                kind: record_kind(id),
                idempotency: self.longest_key(),
                ..record.clone()
            })
            .collect();
        self.at_home(Command::WriteMessages(WriteMessages { key, first, records }))
    }

    pub fn write(&mut self, chat: ChatId, by: u64, count: u64, bytes: usize) {
        for done in (0..count).step_by(WRITE_RECORDS_MAX) {
            let reply =
                self.try_write(chat, by, (count - done).min(WRITE_RECORDS_MAX as u64), bytes);
            assert!(matches!(reply, Reply::Written(_)), "{reply:?}");
        }
    }

    /// Sends a message of account 0 that names its file, and returns the message's id.
    fn send_file(&mut self, chat: ChatId, blob: BlobId) -> u64 {
        let (key, first) = (self.writable_key(chat, 2), self.chat(chat).next);
        let messages = WriteMessages { key, first, records: vec![self.record(0, 40)] };
        let files = vec![SentFile { message: first, blob, wrapped_key: None }];
        let reply = self.at_home(Command::WriteWithFiles(messages, files));
        assert!(matches!(reply, Reply::Written(_)), "{reply:?}");
        first
    }

    fn submitted(&self, by: u64, statement: Envelope) -> RecordDeletion {
        let (account, device) = (self.account(by), public(by));
        RecordDeletion {
            deployment: D,
            home: home(),
            statement,
            account,
            device,
            now: true,
            is_announced: true,
        }
    }

    /// Signs a deletion of what `select` names, with the epochs that the home plans.
    pub fn deletion(
        &mut self,
        (chat, by, what): (ChatId, u64, DeletionScope),
        select: impl FnOnce(&mut Deletion),
    ) -> RecordDeletion {
        let mut d = Deletion {
            deployment: D,
            home: home(),
            chat,
            account: self.account(by),
            device: device_id(&public(by)),
            what,
            messages: Vec::new(),
            range: None,
            objects: Vec::new(),
            epochs: Vec::new(),
            pending: false,
            at_ms: self.now_ms,
            nonce: Nonce(self.rng.random()),
            retry: false,
            restores: Default::default(),
            old: None,
        };
        select(&mut d);
        let selection = plan::Selection { hide_only: false, ..(&d).into() };
        let plan = self.read(|kv| plan::plan(kv, &selection)).unwrap_or_default();
        d.pending = self.read(|kv| pending::must_wait(kv, &selection, &plan, d.at_ms));
        d.epochs = plan.rounds;
        self.submitted(by, sign(SIGN_DELETION, &d, &[by]))
    }

    pub fn delete(
        &mut self,
        of: (ChatId, u64, DeletionScope),
        select: impl FnOnce(&mut Deletion),
    ) -> StatementHash {
        let deletion = self.deletion(of, select);
        let hash = StatementHash(deletion.statement.hash());
        let reply = self.step(DeletionStep::Record(deletion));
        assert!(matches!(reply, Reply::DeletionRecorded { .. }), "{of:?}: {reply:?}");
        hash
    }

    pub fn cancel(&mut self, chat: ChatId, by: u64, cancels: StatementHash) {
        let (account, device, at_ms) = (self.account(by), device_id(&public(by)), self.now_ms + 1);
        let c = Cancellation { deployment: D, home: home(), chat, account, device, cancels, at_ms };
        let signed = sign(SIGN_CANCELLATION, &c, &[by]);
        assert_eq!(self.step(DeletionStep::Cancel(self.submitted(by, signed))), Reply::Done);
    }

    fn edit(&mut self, chat: ChatId, message: u64, bytes: usize) {
        let (key, record) = (self.writable_key(chat, 1), self.record(0, bytes));
        let revision = self.read(|kv| read::header(kv, &chat, message)).unwrap().revision;
        let former = self.deletion((chat, 0, Former), |d| d.messages = vec![message]);
        let reply = self.step(DeletionStep::Edit(
            Box::new(EditMessage { key, message, revision, record }),
            former,
        ));
        assert!(matches!(reply, Reply::Written(_)), "{reply:?}");
    }

    pub fn invite(&mut self, chat: ChatId, by: u64) -> PublicKey {
        let (key, invite) = (
            PublicKey(self.rng.random()),
            Invite { from_epoch: 0, history: true, expires_ms: self.now_ms + DAY_MS, uses: 1 },
        );
        self.change(chat, by, ChatChange::Invite { key, invite });
        key
    }
}

pub fn write_and_edit(w: &mut World) {
    let chat = w.shared_chat();
    w.write(chat, 0, 2, SEALED_BYTES_MAX);
    w.edit(chat, 1, SEALED_BYTES_MAX);
    for _ in 0..w.often(20) {
        w.edit(chat, 2, 40);
        w.work();
    }
}

/// Gives one message many annotations, each a run of its own, and deletes that message.
pub fn annotate_and_delete(w: &mut World) {
    let chat = w.shared_chat();
    w.write(chat, 0, 1, 40);
    for _ in 0..w.often(200) {
        let (key, first, record) = (w.writable_key(chat, 1), w.chat(chat).next, w.record(1, 40));
        let records =
            vec![NewRecord { kind: RecordKind::Annotation { target: Some(1) }, ..record }];
        let reply = w.at_home(Command::WriteMessages(WriteMessages { key, first, records }));
        assert!(matches!(reply, Reply::Written(_)), "{reply:?}");
        w.write(chat, 1, 1, 40);
    }
    w.delete((chat, 0, Own), |d| d.messages = vec![1]);
    w.work();
}

/// Makes more ranges than one statement may span, and then hides all, in halves if necessary.
pub fn hide_every_second_message(w: &mut World) {
    let (chat, count) = (w.shared_chat(), w.often(8_300));
    w.write(chat, 0, count, 40);
    for ids in Vec::from_iter((1..=count).step_by(2)).chunks(DELETION_MESSAGES_MAX) {
        w.delete((chat, 0, Me), |d| d.messages = ids.to_vec());
    }
    for by in [1, 0] {
        let mut ranges = vec![(1, count)];
        while let Some((first, last)) = ranges.pop() {
            let deletion = w.deletion((chat, by, Me), |d| d.range = Some((first, last)));
            match w.step(DeletionStep::Record(deletion)) {
                Reply::DeletionRecorded { .. } => {}
                Reply::Refused(_) if last - first > 4_000 => {
                    let middle = first.midpoint(last);
                    ranges.extend([(first, middle), (middle + 1, last)]);
                }
                other => panic!("{other:?}"),
            }
        }
        let account = w.account(by);
        let end = w.read(|kv| View::of(kv, &chat, &account)?.end_of_hidden(1));
        assert_eq!(w.read(|kv| View::of(kv, &chat, &account)?.page(1..end, 9, read::headers)), []);
    }
    w.work();
}

pub fn delete_one_by_one(w: &mut World) {
    let (own, shared, count) = (w.new_chat(ChatKind::Own), w.shared_chat(), w.often(30));
    for of in [(own, 0, Me), (shared, 0, Own)] {
        w.write(of.0, 0, count, 40);
        for id in 1..=count {
            w.delete(of, |d| d.messages = vec![id]);
            w.work();
        }
    }
}

pub fn delete_and_cancel(w: &mut World) {
    let chat = w.shared_chat();
    w.write(chat, 1, 101, 40);
    for _ in 0..w.often(200) {
        let hash = match w.rng.random_ratio(1, 10) {
            true => w.delete((chat, 0, Anyone), |d| d.messages = Vec::from_iter(1..=101)),
            false => w.delete((chat, 0, Clear), |_| {}),
        };
        w.cancel(chat, 1, hash);
    }
    w.work();
}

/// Edits a message in each of many epochs, so that deleting it names as many as it can.
pub fn clear_many_epochs(w: &mut World) {
    let chat = w.new_chat(ChatKind::Own);
    w.write(chat, 0, 2, 40);
    for _ in 0..w.often(70) {
        let key = w.writable_key(chat, 1);
        w.at_home(Command::CloseEpoch(key));
        w.edit(chat, 1, 40);
    }
    w.delete((chat, 0, Own), |d| d.messages = vec![1]);
    w.work();
    w.delete((chat, 0, Clear), |_| {});
    w.work();
}

/// Each membership begins with an earlier epoch, which the custodian has to remember.
pub fn add_and_remove(w: &mut World) {
    let (chat, account) = (w.new_chat(ChatKind::Group), w.account(2));
    for from_epoch in (1 << 20..(1 << 20) + w.often(200) as u32).rev() {
        w.change(
            chat,
            0,
            ChatChange::Add { account, role: Role::Member, from_epoch, history: true },
        );
        w.change(chat, 0, ChatChange::Remove { account });
    }
}

pub fn give_and_take_rights(w: &mut World) {
    let (chat, by, admin) = (w.new_chat(ChatKind::Group), w.account(0), w.account(1));
    let accounts = Vec::from_iter((0..ADD_MANY_MAX).map(|_| AccountId(w.rng.random())));
    w.change(
        chat,
        0,
        ChatChange::AddMany { accounts: accounts.clone(), from_epoch: 0, history: true },
    );
    for account in accounts {
        w.at_home(Command::Moderation(ModerationStep::Block { by, account }));
        w.at_home(Command::Moderation(ModerationStep::Ban { chat, by, account }));
        w.change(chat, 0, ChatChange::Remove { account });
    }
    // Its removal ends all these invites at once.
    w.change(
        chat,
        0,
        ChatChange::Add { account: admin, role: Role::Admin, from_epoch: 0, history: true },
    );
    (0..INVITES_MAX).for_each(|_| _ = w.invite(chat, 1));
    w.change(chat, 0, ChatChange::Remove { account: admin });
}

pub fn upload(w: &mut World) {
    let chat = w.shared_chat();
    for chunks in [1, CHUNKS_MAX as u32] {
        let (blob, layout) = (BlobId(w.rng.random()), Layout::new(chunks.into(), 1).unwrap());
        let begin = BeginUpload {
            key: w.writable_key(chat, 1),
            blob,
            account: w.account(0),
            device: device_id(&public(0)),
            at_ms: w.now_ms,
            idempotency: w.longest_key(),
            layout,
            wrapped_key: vec![1; WRAPPED_KEY_LEN],
            about: vec![1; ABOUT_BYTES_MAX],
        };
        let is_for_message = w.read(has_level_4) && w.rng.random();
        let step = if is_for_message { UploadStep::BeginForMessage } else { UploadStep::Begin };
        w.at_home(Command::Upload(step(begin)));
        let upload = ObjectRef { chat, blob };
        for batch in
            Vec::from_iter((0..chunks).map(|index| (index, [1; 16]))).chunks(BATCH_ITEMS_MAX)
        {
            let stored =
                ChunksStored { upload, sealed_ms: w.now_ms, generation: 0, chunks: batch.to_vec() };
            w.at_home(Command::Upload(UploadStep::Stored(stored)));
        }
        let complete = CompleteUpload {
            upload,
            changes: chunks.into(),
            manifest: vec![1; layout.manifest_len()],
        };
        assert_eq!(
            w.at_home(Command::Upload(UploadStep::Complete(complete))),
            Reply::Upload(UploadReply::Complete)
        );
        let message = (is_for_message && w.rng.random()).then(|| w.send_file(chat, blob));
        if w.rng.random() {
            w.delete((chat, 0, Own), |d| match message {
                Some(id) => d.messages = vec![id],
                None => d.objects = vec![blob],
            });
            assert!(w.read(|kv| read::object(kv, &upload)).is_none());
        }
    }
    w.work();
}

/// Each release has a new grant for many chats, and gets only the first of its keys.
pub fn read_with_long_grants(w: &mut World) {
    let chat = w.new_chat(ChatKind::Own);
    let held = w.writable_key(chat, 1);
    for count in [1, KEYS_PER_REQUEST_MAX].repeat(w.often(10) as usize) {
        let mut keys = vec![held];
        keys.resize_with(KEYS_PER_REQUEST_MAX, || KeyRef { chat: ChatId(w.rng.random()), ..held });
        let claims = Claims {
            account: w.account(0),
            deployment: D,
            home: home(),
            actions: vec![GrantAction::Read],
            chats: keys.iter().map(|key| key.chat).take(GRANT_CHATS_MAX).collect(),
            old: None,
            not_before_s: w.now_ms / 1000,
            expires_s: w.now_ms / 1000 + 60,
            secret_hash: Default::default(),
            secret_public: Default::default(),
        };
        let release = quorate_custody::Release {
            request: RequestId(w.rng.random()),
            home: home(),
            ca: CA,
            node: 1,
            grant: Grant::sign(device_id(&public(0)), &key(0), claims).unwrap().compact().into(),
            signature_holds: true,
            is_lease_signed: true,
            lease_key: w.rng.random(),
            reason: Reason::Read,
            keys: keys[..count].to_vec(),
        };
        let effect = w.at_custodian(quorate_custody::Command::Release(release));
        assert!(
            matches!(&effect, quorate_custody::Effect::Released(r) if r.results[0].is_ok()),
            "{effect:?}"
        );
    }
}
