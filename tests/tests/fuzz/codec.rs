//! Fuzzes peer messages and raft commands.

use super::mutate::{FuzzRng, Kind};
use super::run::Target;
use quorate_authz::deletion::{Deletion, DeletionScope, Mandate, MandateRefusal};
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::GrantRefusal;
use quorate_authz::identity::device_id;
use quorate_authz::membership::{self, ChatChange, ChatGenesis, ChatKind, ChatPayload};
use quorate_authz::periods::{CustodianKeys, KeyPeriod};
use quorate_authz::service::{ServiceKey, service_id};
use quorate_authz::standing::{DeviceStanding, MemberStanding, Role};
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::crypto::message::RecordKind;
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::crypto::seal::RecipientPublic;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::migration::{MigrationStep, apply_command};
use quorate_core::policy::{Margins, Policy};
use quorate_core::types::DeviceId;
use quorate_core::types::codec::{DECODE_BYTES_MAX, decode, encode};
use quorate_core::types::kv::MemKv;
use quorate_core::types::machine::{Machine, Position};
use quorate_core::types::*;
use quorate_core::version::{NEWEST_LEVEL, OLDEST_LEVEL};
use quorate_home::command::*;
use quorate_home::objects::{EditedFiles, RewrapUpload, SentFile, UploadStep};
use quorate_home::{Command, HomeMachine, Proposal, Reply};
use quorate_protocol::erasure::*;
use quorate_protocol::peer::*;
use quorate_protocol::{PROTOCOL_VERSION, api};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// A hostile length may allocate one buffer of the codec's limit, plus some headroom.
const ALLOCATION_BYTES_MAX: usize = DECODE_BYTES_MAX + (4 << 20);

/// A machine's prepared state is copied twice for every input.
const MACHINE_ITERATIONS: u64 = 60_000;

pub(crate) fn round_trips<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    bytes: &[u8],
) -> bool {
    match decode::<T>("fuzz", 1, bytes) {
        Ok(value) => {
            let again = encode(1, &value);
            assert_eq!(decode::<T>("fuzz", 1, &again).expect("what was encoded decodes"), value);
            true
        }
        Err(e) => {
            // Errors travel into logs and replies: they must not be unbounded.
            assert!(e.to_string().len() < 4096, "{e}");
            false
        }
    }
}

pub(crate) fn target(corpus: Vec<Vec<u8>>, check: fn(&[u8]) -> bool) -> Target {
    Target {
        corpus,
        kind: Kind::Binary,
        iterations: 300_000,
        allocation_bytes_max: ALLOCATION_BYTES_MAX,
        check: Box::new(check),
    }
}

pub(crate) fn name(s: &str) -> CustodianId {
    CustodianId::new(s).expect("a valid name")
}

fn home() -> HomeId {
    HomeId::new("ae").expect("a valid name")
}

fn key(n: u8) -> KeyRef {
    KeyRef { chat: ChatId([n; 32]), key_id: KeyId([n; 16]) }
}

fn session_id(custodian: &str) -> SessionId {
    SessionId([custodian.as_bytes()[0]; 16])
}

fn session(rng: &mut FuzzRng, custodian: &str) -> SealSession {
    SealSession {
        id: session_id(custodian),
        custodian: name(custodian),
        version: 7,
        expires_ms: 1_900_000_000_000,
        encapsulated: rng.bytes(1120),
    }
}

fn receipt(rng: &mut FuzzRng) -> Receipt {
    Receipt {
        custodian: name("ch"),
        entry: 300,
        leaf: [5; 32],
        time_ms: 1_800_000_000_000,
        request: RequestId([6; 16]),
        signature: rng.bytes(64),
    }
}

fn statement() -> StatementRequest {
    let deployment = DeploymentId([1; 16]);
    let key = SigningKey::from_seed(&Secret::take(&mut [9; 32]));
    StatementRequest {
        home: home(),
        deployment,
        statement: Envelope::sign(SIGN_MEMBERSHIP, &deployment, &"anything", &[&key]),
        vouchers: Vec::new(),
    }
}

pub(crate) fn custodian_request() -> Target {
    let mut rng = FuzzRng::new(0, "corpus", 0);
    let item = |rng: &mut FuzzRng, n: u8| SealedItem {
        origin: [0; 16],
        chat: ChatId([n; 32]),
        epoch: KeyEpoch::Content(u32::from(n) << 9),
        key_id: KeyId([n; 16]),
        policy: PolicyId([4; 32]),
        commitment: [8; 32],
        sealed: rng.bytes(72),
        expires_ms: n.is_multiple_of(2).then_some(1 << 41),
        exemption: None,
        terms: KeyTerms::first(Some(1_800_000_000_000)),
    };
    let deployment = DeploymentId([1; 16]);
    let requests = [
        CustodianRequest::SealingKey,
        CustodianRequest::Store(StoreRequest {
            home: home(),
            deployment,
            session: session(&mut rng, "is"),
            items: (0..3).map(|n| item(&mut rng, n)).collect(),
        }),
        CustodianRequest::Release(ReleaseRequest {
            lease_signature: vec![7; 64],
            request: RequestId([9; 16]),
            home: home(),
            node: 2,
            deployment,
            lease_key: RecipientPublic(rng.bytes(1216)),
            reason: Reason::Read,
            grant: "eyJhbGciOiJFZERTQSJ9.e30.AAAA".into(),
            keys: (0..5).map(key).collect(),
        }),
        CustodianRequest::OrderRelease(OrderReleaseRequest {
            request: RequestId([9; 16]),
            home: home(),
            node: 2,
            deployment,
            lease_key: RecipientPublic(rng.bytes(1216)),
            order: OrderId([7; 32]),
            keys: (0..5).map(key).collect(),
        }),
        CustodianRequest::MandateRelease(MandateReleaseRequest {
            request: RequestId([9; 16]),
            home: home(),
            node: 2,
            deployment,
            lease_key: RecipientPublic(rng.bytes(1216)),
            statement: statement().statement,
            keys: (0..5).map(key).collect(),
        }),
        CustodianRequest::Abandon(AbandonRequest { home: home(), deployment, keys: vec![key(1)] }),
        CustodianRequest::Feed { since: 1 << 40 },
        CustodianRequest::ConfirmDeletions(
            key(1).chat,
            vec![quorate_protocol::backup::DeletionCursor {
                at_ms: 1,
                hash: StatementHash([7; 32]),
            }],
        ),
        CustodianRequest::AttestChat { chat: key(1).chat },
        CustodianRequest::Erase(EraseRequest {
            home: home(),
            deployment,
            chat: key(1).chat,
            cause: EraseCause::Statement(statement().statement),
            keys: vec![EraseKey {
                epoch: KeyEpoch::Content(3),
                key_id: key(1).key_id,
                successor: Some(key(2).key_id),
            }],
        }),
        CustodianRequest::ChatStatement(statement()),
        CustodianRequest::AccountStatement(statement()),
        CustodianRequest::Lookup(LookupRequest {
            home: home(),
            deployment,
            account: AccountId([2; 32]),
            device: DeviceId([3; 32]),
            chats: vec![ChatId([1; 32]), ChatId([2; 32])],
        }),
        CustodianRequest::Vouch(VouchRequest {
            chain: ChainId::Chat(key(1).chat),
            request: statement(),
            challenge: Some(quorate_core::types::Nonce([7; 16])),
        }),
    ];
    let corpus = requests.iter().map(|r| encode(PROTOCOL_VERSION, r)).collect();
    target(corpus, round_trips::<CustodianRequest>)
}

fn attestation() -> Attestation {
    Attestation {
        earlier: Vec::new(),
        dealt_into: Vec::new(),
        custodian: name("ch"),
        chat: ChatId([1; 32]),
        epoch: KeyEpoch::Content(3),
        key_id: KeyId([1; 16]),
        policy: Some(PolicyId([2; 32])),
        entry: 300,
        time_ms: 1_800_000_000_000,
        purged: true,
        remaining: Default::default(),
        signature: quorate_log::HexBytes([7; 64]),
    }
}

fn erase_outcomes() -> Vec<EraseOutcome> {
    vec![
        EraseOutcome::Destroyed(attestation()),
        EraseOutcome::Kept(KeptReason::Held { until_ms: 1 << 41 }),
        EraseOutcome::Kept(KeptReason::Statement(MandateRefusal::NotMember)),
    ]
}

pub(crate) fn custodian_reply() -> Target {
    let mut rng = FuzzRng::new(0, "corpus", 1);
    let replies = [
        CustodianReply::SealingKey(SealingKeyStatement {
            custodian: name("br"),
            version: 3,
            public: RecipientPublic(rng.bytes(1216)),
            expires_ms: 1 << 41,
            signature: rng.bytes(64),
        }),
        CustodianReply::Store(vec![
            StoreOutcome::Stored,
            StoreOutcome::Tombstoned,
            StoreOutcome::BadShare,
        ]),
        CustodianReply::Release(ReleaseReply {
            receipt: receipt(&mut rng),
            encapsulated: rng.bytes(1120),
            shares: vec![
                ShareResult::Share { sealed: rng.bytes(72) },
                ShareResult::Refused(Refusal::Frozen),
                ShareResult::Refused(Refusal::Order),
                ShareResult::Refused(Refusal::Mandate(MandateRefusal::LeaseKeyUsed)),
                ShareResult::Refused(Refusal::Grant(GrantRefusal::Expired)),
                ShareResult::Refused(Refusal::AccountBudget { retry_ms: 3_516 }),
            ],
        }),
        CustodianReply::Abandon(vec![AbandonOutcome::Tombstoned, AbandonOutcome::Refused]),
        CustodianReply::Erased(erase_outcomes()),
        CustodianReply::Feed(Feed {
            position: 9,
            freezes: vec![(FreezeScope::All, 3), (FreezeScope::Chat(ChatId([1; 32])), 8)],
            ..Feed::default()
        }),
        CustodianReply::Statement(Ok(SignedTip {
            custodian: name("is"),
            chain: ChainId::Chat(ChatId([1; 32])),
            number: 7,
            hash: [4; 32],
            restrictions: [0; 32],
            entry: 300,
            time_ms: 1_800_000_000_000,
            signed_ms: 0,
            challenge: None,
            signature: rng.bytes(64),
        })),
        CustodianReply::Statement(Err(StatementRefused {
            code: "behind".into(),
            reason: "statement 9 cannot follow 7".into(),
            have: Some(7),
        })),
        CustodianReply::Lookup(LookupReply {
            veto_key: Some(PublicKey([4; 32])),
            ripe: vec![true],
            expires_ms: u64::MAX,
            position: 12,
            device: DeviceStanding::Live { public: [5; 32] },
            chats: vec![
                MemberStanding::Member { role: Role::Admin, from_epoch: 2, since_ms: 0 },
                MemberStanding::Forked,
            ],
        }),
        CustodianReply::NotLeader { leader: Some(3), address: Some("ch3.example:7000".into()) },
        CustodianReply::Busy { reason: "later".into(), retry_ms: 200 },
        CustodianReply::Unknown { reason: "leadership lost".into() },
    ];
    let corpus = replies.iter().map(|r| encode(PROTOCOL_VERSION, r)).collect();
    target(corpus, round_trips::<CustodianReply>)
}

fn record(rng: &mut FuzzRng, n: u8) -> NewRecord {
    NewRecord {
        account: AccountId([6; 32]),
        device: DeviceId([1; 32]),
        idempotency: format!("m{n}"),
        digest: [n; 32],
        at_ms: 1_000,
        kind: if n == 0 { RecordKind::Profile } else { RecordKind::Message },
        sealed: rng.bytes(60),
    }
}

/// A chat, and the statement that opens it to everyone.
fn chat_statements() -> [ChatStatement; 2] {
    let (deployment, account) = (DeploymentId([1; 16]), AccountId([6; 32]));
    let key = SigningKey::from_seed(&Secret::take(&mut [8; 32]));
    let device = PublicKey(key.public());
    let signed = |payload| ChatStatement {
        deployment,
        statement: Envelope::sign(SIGN_MEMBERSHIP, &deployment, &payload, &[&key]),
        account,
        device,
        vouchers: Vec::new(),
    };
    let genesis = signed(ChatPayload::Genesis(ChatGenesis {
        deployment,
        home: "ae".parse().expect("a valid name"),
        creator: account,
        device: device_id(&device),
        kind: ChatKind::Group,
        public: false,
        created_ms: 1_800_000_000_000,
        nonce: Nonce([1; 16]),
        requires: [].into(),
        archive: None,
    }));
    let opened = signed(ChatPayload::Statement(membership::ChatStatement {
        chat: genesis.chat(),
        number: 1,
        previous: StatementHash(genesis.statement.hash()),
        at_ms: 1_800_000_000_000,
        account,
        device: device_id(&device),
        nonce: Nonce([0; 16]),
        change: ChatChange::SetPublic { public: true },
    }));
    [genesis, opened]
}

/// A deletion in epoch 0 of that chat, by its creator.
fn deletion(what: DeletionScope, messages: Vec<MessageId>) -> RecordDeletion {
    let [genesis, _] = chat_statements();
    let ChatStatement { deployment, account, device, .. } = genesis;
    let home = HomeId::new("ae").expect("a valid name");
    let deletion = Deletion {
        deployment,
        home: home.clone(),
        chat: genesis.chat(),
        account,
        device: device_id(&device),
        what,
        messages,
        range: None,
        pending: false,
        objects: Vec::new(),
        epochs: vec![(0, u64::from(!what.ends_epochs()))],
        at_ms: 1_800_000_000_000,
        nonce: Nonce([1; 16]),
        retry: false,
        restores: Default::default(),
        old: None,
    };
    let statement =
        deletion.sign(&SigningKey::from_seed(&Secret::take(&mut [8; 32]))).expect("well-formed");
    RecordDeletion { deployment, home, statement, account, device, now: true, is_announced: true }
}

/// No change to a proof makes it show a destruction that the custodian did not sign.
pub(crate) fn deletion_proof() -> Target {
    let RecordDeletion { deployment, statement, .. } = deletion(DeletionScope::Own, vec![1]);
    let mandate = Mandate::read(&statement).expect("well-formed");
    let (policy, log_key) = (policy(), SigningKey::from_seed(&Secret::take(&mut [9; 32])));
    let chat = mandate.deletion().chat;
    let signed = Attestation {
        chat,
        epoch: KeyEpoch::Content(0),
        policy: Some(policy.id()),
        ..attestation()
    }
    .sign(&deployment, &log_key);
    let key = api::OldKey {
        epoch: KeyEpoch::Content(0),
        key_id: signed.key_id,
        policy: policy.clone(),
        stage: api::KeyStage::Erasing,
        shares: [(name("is"), api::ShareStatus::Destroyed { at_ms: 1 })].into(),
        reduced_fault_tolerance: None,
        other_splits: Vec::new(),
    };
    let deletion = api::Deletion::new(&mandate, 1).with_keys(vec![key]);
    let proof = api::DeletionProof {
        statement: (&statement).into(),
        deletion,
        attestations: vec![signed],
        chat_attestations: Vec::new(),
        home_signature: api::ReportSignature::default(),
    };
    let key = quorate_core::types::PublicKey(log_key.public());
    let period = KeyPeriod {
        custodian: name("ch"),
        number: 1,
        log_key: key,
        witness_key: key,
        identity_key: key,
        until_ms: 1,
        descriptor_revision: 1,
        charter_revision: 0,
    };
    let keys = CustodianKeys { present: Some(period), retired: Vec::new() };
    let log_keys = ["br", "ch", "is"].map(|c| (name(c), keys.clone())).into();
    let check = move |bytes: &[u8]| {
        let Ok(proof) = serde_json::from_slice::<api::DeletionProof>(bytes) else { return false };
        let verified = proof.verify(&deployment, &log_keys, std::slice::from_ref(&policy));
        // These two dates are not signed, so they may only lower the level.
        let expected = match (proof.deletion.cancelled_ms, proof.deletion.pending_until_ms) {
            (Some(_), _) => api::DeletionLevel::Cancelled,
            (None, Some(_)) => api::DeletionLevel::Pending,
            (None, None) => api::DeletionLevel::Hidden,
        };
        verified.inspect(|shown| assert_eq!(shown.level, expected)).is_ok()
    };
    Target {
        corpus: vec![serde_json::to_vec(&proof).expect("proofs serialise")],
        kind: Kind::Text,
        iterations: 5_000,
        allocation_bytes_max: ALLOCATION_BYTES_MAX,
        check: Box::new(check),
    }
}

pub(crate) fn policy() -> Policy {
    let structure = Structure::Gate {
        threshold: 2,
        children: ["br", "ch", "is"].map(|c| Structure::Leaf(name(c))).into(),
    };
    let identities = ["br", "ch", "is"].iter().enumerate().map(|(i, c)| (name(c), [i as u8; 32]));
    Policy::new(structure, identities.collect()).expect("a valid policy")
}

/// Commands that build on one another: each applies to the state the former ones made.
fn script() -> Vec<Command> {
    let mut rng = FuzzRng::new(0, "corpus", 2);
    let policy = policy();
    let [genesis, opened] = chat_statements();
    let key = KeyRef { chat: genesis.chat(), key_id: KeyId([2; 16]) };
    let undo = Command::UndoStatement(key.chat, StatementHash(opened.statement.hash()));
    let adopted = Command::AdoptStatements(
        key.chat,
        opened.deployment,
        vec![opened.statement.clone().into()],
    );
    let service = ServiceKey {
        name: "import".into(),
        public: PublicKey([4; 32]),
        accounts: Some([AccountId([5; 32])].into()),
        expires_ms: 1_800_000_001_000,
    };
    let ended = service_id(&service.public);
    let leaf = |rng: &mut FuzzRng, c: &str| SplitLeaf {
        custodian: name(c),
        commitment: [7; 32],
        sealed: Some(SealedLeaf { session: session_id(c), bytes: rng.bytes(72) }),
    };
    let acks = |waited| EpochAck {
        key,
        acked: vec![name("br"), name("ch")],
        lost: vec![(name("is"), StoreOutcome::BadShare)],
        waited,
    };
    let split = EpochIntent {
        chat: key.chat,
        epoch: KeyEpoch::Content(0),
        previous: None,
        key_id: key.key_id,
        policy: policy.id(),
        check: [9; 32],
        leaves: ["br", "ch", "is"].map(|c| leaf(&mut rng, c)).into(),
        expires_ms: None,
        exemption: None,
        terms: KeyTerms::first(Some(1_800_000_000_000)),
        payer: None,
    };
    let (chat, new) = (key.chat, KeyRef { key_id: KeyId([3; 16]), ..key });
    let (by, account) = (genesis.account, AccountId([7; 32]));
    let retired = RetiredKeyId { chat, epoch: KeyEpoch::Content(0), covers: 0, key_id: key.key_id };
    let profile = KeyRef { key_id: KeyId([5; 16]), ..key };
    let blob = quorate_core::types::BlobId([6; 16]);
    let sent = |message| vec![SentFile { message, blob, wrapped_key: None }];
    let mut script = vec![
        Command::SetPolicy(SetPolicy {
            canonical: policy.canonical(),
            margins: Margins { write_margin: 1, require_margin: false },
        }),
        Command::CreateChat(genesis),
        Command::ChatStatement(opened),
        Command::Moderation(ModerationStep::TakeDown { chat, reason: "r".into(), by: "1".into() }),
        Command::Moderation(ModerationStep::LiftTakedown { chat }),
        adopted,
        undo,
        Command::Moderation(ModerationStep::Block { by, account }),
        Command::Moderation(ModerationStep::Unblock { by: account, account: by }),
        Command::Moderation(ModerationStep::Ban { chat, by, account }),
        Command::Moderation(ModerationStep::Unban { chat, by, account: AccountId([8; 32]) }),
        Command::Service(ServiceChange::Enrol { key: service, by: "1".into() }),
        Command::Service(ServiceChange::End { service: ended }),
        Command::Register(quorate_home::command::RegisterStep::Enter(
            quorate_protocol::api::register::HomeEvent::Program {
                node: 1,
                version: "1".into(),
                binary: quorate_log::HexBytes([1; 32]),
            },
        )),
        Command::SealSessions(vec![
            session(&mut rng, "br"),
            session(&mut rng, "ch"),
            session(&mut rng, "is"),
        ]),
        Command::EpochIntent(EpochIntent {
            epoch: KeyEpoch::Content(PROFILE_EPOCH),
            key_id: profile.key_id,
            terms: KeyTerms::first(None),
            ..split.clone()
        }),
        Command::EpochAcks(vec![EpochAck { key: profile, ..acks(true) }]),
        Command::WriteMessages(WriteMessages {
            key: profile,
            first: 0,
            records: vec![record(&mut rng, 0)],
        }),
        Command::EpochIntent(split.clone()),
        Command::EpochAcks(vec![acks(true)]),
        Command::WriteMessages(WriteMessages {
            key,
            first: 1,
            records: (1..3).map(|n| record(&mut rng, n)).collect(),
        }),
        Command::Deletion(DeletionStep::Edit(
            Box::new(EditMessage { key, message: 1, revision: 0, record: record(&mut rng, 9) }),
            deletion(DeletionScope::Former, vec![1]),
        )),
        Command::Timer(TimerStep::AdminKey {
            split: EpochIntent {
                epoch: KeyEpoch::Admin(0),
                key_id: KeyId([4; 16]),
                expires_ms: Some(1_800_000_060_000),
                ..split.clone()
            },
            keys: vec![SealedRecordKey { id: 1, revision: 0, sealed: rng.bytes(85) }],
        }),
        Command::Timer(TimerStep::Seen {
            deletion: deletion(DeletionScope::Anyone, vec![2]),
            ttl_s: 1,
        }),
        Command::SetMarks(vec![NewMark { chat, account: AccountId([6; 32]), id: 2 }]),
        Command::Unsubscribe { chat, account: AccountId([6; 32]) },
        Command::Journal(vec![receipt(&mut rng)]),
        Command::Abandon(key),
        Command::AbandonAcks(vec![(name("ch"), key.key_id)]),
        Command::CloseEpoch(key),
        Command::Deletion(DeletionStep::Record(deletion(DeletionScope::Anyone, vec![2]))),
        Command::Deletion(DeletionStep::Pause(key)),
        Command::Deletion(DeletionStep::Intent(RekeyIntent {
            split: EpochIntent { previous: Some(key.key_id), key_id: new.key_id, ..split },
            removals: 1,
            list: vec![ListPart { last: ListItem::Record(1, 1), sealed: rng.bytes(130) }],
        })),
        Command::EpochAcks(vec![EpochAck {
            acked: ["br", "ch", "is"].map(name).into(),
            ..EpochAck::new(new)
        }]),
        Command::Deletion(DeletionStep::Switch { chat, epoch: 0 }),
        Command::Deletion(DeletionStep::Replicated { index: 64 }),
        Command::Deletion(DeletionStep::Erased {
            custodian: name("ch"),
            answers: erase_outcomes().into_iter().map(|outcome| (retired, outcome)).collect(),
        }),
        Command::Moderation(ModerationStep::KeepRemoved { chat, by, keeps: true }),
        Command::Upload(UploadStep::Rewrap(RewrapUpload {
            blob,
            key,
            wrapped_key: rng.bytes(quorate_core::crypto::blob::WRAPPED_KEY_LEN),
        })),
        Command::WriteWithFiles(
            WriteMessages { key, first: 3, records: vec![record(&mut rng, 3)] },
            sent(3),
        ),
        Command::Deletion(DeletionStep::EditWithFiles(
            Box::new(EditMessage { key, message: 1, revision: 1, record: record(&mut rng, 10) }),
            deletion(DeletionScope::Former, vec![1]),
            EditedFiles { sent: sent(1), dropped: vec![blob], keep: false },
        )),
        Command::Deletion(DeletionStep::RecordKeepingFiles(deletion(DeletionScope::Own, vec![1]))),
        Command::Deletion(DeletionStep::Stalled(new)),
        Command::Deletion(DeletionStep::Record(deletion(DeletionScope::Clear, Vec::new()))),
        Command::Deletion(DeletionStep::DropGarbage),
        Command::Sweep,
        Command::SetTimeBack,
        Command::CloseAccount(AccountId([6; 32])),
        Command::EndIfOrphaned(chat),
        Command::StatementsRelayed(vec![(
            ChainId::Chat(chat),
            StatementHash([7; 32]),
            [name("ch")].into(),
        )]),
        Command::StatementsDelivered(
            name("ch"),
            vec![(ChainId::Chat(chat), StatementHash([7; 32]))],
        ),
    ];
    // A replacement must have what its `Pause` has fixed.
    let mut kv = MemKv::default();
    for (i, command) in script.iter_mut().enumerate() {
        if let Command::Deletion(DeletionStep::Intent(intent)) = &mut *command {
            let row = quorate_home::deletion::read::rekey(&kv, &chat, 0).expect("memory");
            intent.split.terms = row.next_terms.expect("the epoch is paused");
            intent.removals = row.listed;
        }
        let at = Position { term: 1, index: i as u64 + 1 };
        HomeMachine.apply(&mut kv, at, &proposal(i, command)).expect("memory");
    }
    script
}

fn proposal(i: usize, command: &Command) -> Vec<u8> {
    Proposal { now_ms: 1_800_000_000_000 + i as u64, command: command.clone() }.encode()
}

/// Returns the state of a new shard with this feature level.
pub(crate) fn empty_shard(level: u32) -> MemKv {
    let (mut kv, step) = (MemKv::default(), MigrationStep { level, rows_max: 0, bytes_max: 0 });
    apply_command(&HomeMachine, &mut kv, Position::default(), &step.encode()).expect("memory");
    kv
}

/// A committed command is applied by every node, whatever its bytes are: no
/// panic, no store error, and the same state and reply each time.
pub(crate) fn home_command() -> Target {
    let script = script();
    let corpus: Vec<Vec<u8>> = script.iter().enumerate().map(|(i, c)| proposal(i, c)).collect();
    let mut states = Vec::new();
    for level in OLDEST_LEVEL..=NEWEST_LEVEL {
        states.push(empty_shard(level));
        for (i, bytes) in corpus.iter().enumerate() {
            let mut kv = states.last().expect("there is one").clone();
            let at = Position { term: 1, index: i as u64 + 1 };
            HomeMachine.apply(&mut kv, at, bytes).expect("memory does not fail");
            states.push(kv);
        }
    }
    let check = move |bytes: &[u8]| {
        let accepted = Proposal::decode(bytes).is_ok();
        // The input selects the state, so that failures are reproducible.
        let mut a =
            states[bytes.iter().fold(0, |n, b| (n * 31 + *b as usize) % states.len())].clone();
        let mut b = a.clone();
        let at = Position { term: 2, index: 4096 + bytes.len() as u64 };
        let reply = HomeMachine.apply(&mut a, at, bytes).expect("hostile bytes are no store error");
        let again = HomeMachine.apply(&mut b, at, bytes).expect("hostile bytes are no store error");
        assert!(a == b && reply == again, "the same command gave two results");
        let reply = Reply::decode(&reply).expect("replies decode");
        assert!(accepted || matches!(reply, Reply::Invalid { .. }), "{reply:?}");
        accepted
    };
    Target {
        corpus,
        kind: Kind::Binary,
        iterations: MACHINE_ITERATIONS,
        allocation_bytes_max: ALLOCATION_BYTES_MAX,
        check: Box::new(check),
    }
}

pub(crate) fn home_reply() -> Target {
    let mut kv = MemKv::default();
    let mut corpus = vec![];
    for (i, command) in script().iter().enumerate() {
        let at = Position { term: 1, index: i as u64 + 1 };
        corpus.push(HomeMachine.apply(&mut kv, at, &proposal(i, command)).expect("memory"));
    }
    target(corpus, round_trips::<Reply>)
}
