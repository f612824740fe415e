//! Hand-written logs for three custodians, one home, one account and one chat.

use super::super::*;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::testkit as kit;
use quorate_authz::officers::{
    self, Action, Bootstrap, Decision, DocumentHash, OfficerKey, Order, OrderScope, Proposal,
    Statement, ThawScope, Verdict,
};
use quorate_authz::orders::order_id;
use quorate_authz::periods::{CustodianKeys, KeyPeriod};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::policy::Policy;
use quorate_core::types::kv::MemKv;
use quorate_core::types::*;
use quorate_log::publish::*;
use quorate_log::{Event, *};
use quorate_protocol::api::audit::SubmittedOrders;
use quorate_protocol::api::register::RegisterEntry;
use quorate_protocol::peer::Receipt;
use quorate_protocol::possession::{PossessionAnswer, PossessionRequest};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const D: DeploymentId = kit::D;
pub(super) const T0: u64 = kit::T0;
pub(super) const HOUR: u64 = 60 * 60 * 1000;
pub(super) const DAY: u64 = 24 * HOUR;
/// When everything is fetched.
pub(super) const NOW: u64 = T0 + 20 * DAY;
pub(super) const NAMES: [&str; 3] = ["ch", "is", "sg"];
/// Like the ids of the chats, it is the hash of a genesis.
pub(super) const ANNA: AccountId = AccountId([
    0xce, 0x52, 0x68, 0x47, 0xa5, 0xc5, 0x36, 0x01, 0x2a, 0x2f, 0x7d, 0xa7, 0xa5, 0x1f, 0xc9, 0x6a,
    0xd9, 0xa3, 0x6b, 0xad, 0x0f, 0x3d, 0x22, 0xa6, 0x39, 0x4e, 0x1f, 0x08, 0xb5, 0x9a, 0x3d, 0xd0,
]);
/// The id of the key with the seed `[0xdd; 32]`.
pub(super) const PHONE: DeviceId = DeviceId([
    0x1c, 0x23, 0x4e, 0xd3, 0x17, 0xa3, 0x82, 0xd3, 0xfe, 0x02, 0x70, 0x9e, 0x7b, 0x2c, 0x46, 0x66,
    0xf3, 0x9f, 0xfb, 0x07, 0xf6, 0x4b, 0xca, 0xa4, 0x02, 0xc7, 0x3a, 0xc4, 0xc6, 0xff, 0x43, 0x64,
]);
pub(super) const CHAT: ChatId = ChatId([
    0x3e, 0x7c, 0xa1, 0x3d, 0x11, 0xec, 0x14, 0x58, 0x66, 0x19, 0x05, 0x4e, 0x63, 0x11, 0x38, 0xbd,
    0xe2, 0x6a, 0xf3, 0x9a, 0x5a, 0x87, 0xca, 0x36, 0x3a, 0x15, 0x3d, 0xfc, 0xe3, 0x32, 0xef, 0xb9,
]);
/// A chat that the order does not name.
pub(super) const OTHER: ChatId = ChatId([
    0xf9, 0x70, 0x3e, 0x61, 0xea, 0x37, 0xe8, 0x34, 0x6a, 0x2d, 0xa0, 0x1e, 0xba, 0x31, 0x34, 0xaf,
    0x08, 0xbc, 0xf4, 0x4f, 0xe5, 0xdf, 0x95, 0x70, 0xf2, 0x64, 0x4c, 0x87, 0x7d, 0x85, 0x85, 0xcb,
]);

pub(super) type SavedBytes = BTreeMap<CustodianId, Vec<u8>>;

/// Files in memory.
#[derive(Clone, Default)]
pub(super) struct Named(pub(super) BTreeMap<String, Vec<u8>>);

impl Files for Named {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        Ok(self.0.get(name).cloned())
    }
}

pub(super) fn json<T: serde::Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).unwrap()
}

/// Returns the batches of a home's receipts, and their index.
pub(super) fn receipt_files(home: &HomeId, all: &BTreeSet<ReceiptLine>) -> Vec<(String, Vec<u8>)> {
    let (mut out, mut index) = (Vec::new(), ReceiptIndex::new());
    let batch_of = |line: &ReceiptLine| (line.custodian.clone(), line.entry / BATCH_ENTRIES);
    for lines in Vec::from_iter(all).chunk_by(|a, b| batch_of(a) == batch_of(b)) {
        let (custodian, batch) = batch_of(lines[0]);
        out.push((receipts_file(home, &custodian, batch), json(&lines)));
        index.entry(custodian).or_default().insert(batch, lines.len() as u64);
    }
    out.push((home_file(home, RECEIPTS), json(&index)));
    out
}

pub(super) fn key(n: u8) -> KeyId {
    KeyId([n; 16])
}
pub(super) fn custodian(name: &str) -> CustodianId {
    CustodianId::new(name).unwrap()
}
/// Returns the test key of a custodian's officer `n`. Each has its own first four officers.
pub(super) fn officer_at(custodian: &str, n: u8) -> u8 {
    let position = NAMES.iter().position(|name| *name == custodian).unwrap();
    if n <= 4 { n + 10 * u8::try_from(position).unwrap() } else { n }
}
pub(super) fn home() -> HomeId {
    HomeId::new("ae").unwrap()
}

/// The registers of an audit in which only the first home has one.
pub(super) fn registers(entries: &[RegisterEntry]) -> BTreeMap<HomeId, Vec<RegisterEntry>> {
    [(home(), entries.to_vec())].into()
}

/// An entry under construction, with its disclosed fields.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) entry: Entry,
    pub(super) disclosed_fields: Vec<DisclosedField>,
    pub(super) randomness: EntryRandomness,
}

impl Line {
    pub(super) fn open(&mut self, kind: DisclosedKind, value: [u8; 32]) -> usize {
        let n = u16::try_from(self.disclosed_fields.len()).unwrap();
        let field = self.randomness.disclosed_field(n, kind, value);
        let list = match kind {
            DisclosedKind::Account => &mut self.entry.accounts,
            DisclosedKind::Device => &mut self.entry.devices,
            DisclosedKind::Chat => &mut self.entry.chats,
            DisclosedKind::Evidence => panic!("use `attach`"),
        };
        list.push(HexBytes(field.commitment()));
        self.disclosed_fields.push(field);
        list.len() - 1
    }
    pub(super) fn person(&mut self, account: AccountId, device: DeviceId) {
        self.open(DisclosedKind::Account, account.0);
        self.open(DisclosedKind::Device, device.0);
    }
    pub(super) fn chat(&mut self, chat: ChatId) -> u16 {
        u16::try_from(self.open(DisclosedKind::Chat, chat.0)).unwrap()
    }
    pub(super) fn keys(&mut self, chat: ChatId, keys: &[u8], outcome: KeyOutcome) {
        let chat = self.chat(chat);
        for k in keys {
            // Keys from 100 on replace those with the same last two digits.
            let epoch =
                (outcome == KeyOutcome::Stored).then_some(KeyEpoch::Content(u32::from(*k) % 100));
            // The first six epochs begin on one day each.
            let date_ms = T0 + u64::from(*k % 100).min(5) * DAY + 1;
            let terms = epoch.map(|_| KeyTerms::first(Some(date_ms)));
            self.entry.keys.push(KeyLine {
                epoch,
                terms,
                ..KeyLine::new(key(*k), chat, outcome, None)
            });
        }
    }
    pub(super) fn officers(&mut self) -> &mut OfficersStatement {
        self.entry.event.officers_mut().unwrap()
    }
}

pub(super) fn link(number: u64, change: &str) -> ChainLink {
    ChainLink::new(number, change)
}

/// A custodian and its log.
#[derive(Clone)]
pub(super) struct Made {
    pub(super) name: &'static str,
    pub(super) lines: Vec<Line>,
    /// The number of the key period in which it signs.
    pub(super) period: u8,
}

impl Made {
    pub(super) fn key(&self) -> SigningKey {
        let mut seed = [self.name.as_bytes()[0]; 32];
        seed[0] += self.period - 1;
        SigningKey::from_seed(&Secret::take(&mut seed))
    }

    pub(super) fn key_period(&self) -> KeyPeriod {
        let key = PublicKey(self.key().public());
        KeyPeriod {
            custodian: custodian(self.name),
            number: self.period.into(),
            log_key: key,
            witness_key: key,
            identity_key: key,
            until_ms: NOW + DAY,
            descriptor_revision: 1,
            charter_revision: 0,
        }
    }

    /// Appends an entry. A request gets a signed statement that allows it.
    pub(super) fn put(&mut self, event: Event, at_ms: u64, fill: impl FnOnce(&mut Line)) -> u64 {
        let index = self.lines.len() as u64;
        let drawn = u8::try_from(index % 251).unwrap();
        let randomness = EntryRandomness { blinding: [drawn; 16], salt_seed: [drawn; 32] };
        let entry = Entry::new(custodian(self.name), index, at_ms, event, randomness.blinding);
        let disclosed_fields = Vec::new();
        let mut line = Line { entry, disclosed_fields, randomness };
        fill(&mut line);
        line.sign_request(&self.lines);
        self.lines.push(line);
        index
    }

    pub(super) fn last(&mut self) -> &mut Line {
        self.lines.last_mut().unwrap()
    }

    /// Appends a carried action that names a chat.
    pub(super) fn put_decision(&mut self, action: &str, at_ms: u64, fill: impl FnOnce(&mut Line)) {
        let statement =
            OfficersStatement { acts: vec![action.into(), "carried".into()], ..Default::default() };
        self.put(Event::OfficerProposal(statement), at_ms, fill);
        self.last().sign_proposal(action);
    }

    pub(super) fn store(&mut self, at_ms: u64, chat: ChatId, keys: &[u8]) {
        let policies = [(policy().id(), (0..keys.len()).collect())].into();
        self.put(Event::Store { version: 1, policies }, at_ms, |l| {
            l.entry.home = Some(home());
            l.keys(chat, keys, KeyOutcome::Stored);
        });
    }

    /// Logs a release with its reason and authority.
    pub(super) fn release(
        &mut self,
        at_ms: u64,
        (kind, reason): (EntryKind, &str),
        authority: u8,
        (chat, keys): (ChatId, &[u8]),
    ) -> u64 {
        let n = self.lines.len() as u64;
        let mut request = [authority; 16];
        request[..8].copy_from_slice(&n.to_be_bytes());
        let release = Release {
            request: RequestId(request),
            node: 1,
            authority: HexBytes([authority; 32]),
            lease_key: HexBytes([n as u8; 32]),
            extra_budget: None,
            overall_budget: None,
        };
        let event = match kind {
            EntryKind::OrderRelease => Event::OrderRelease(Release {
                authority: HexBytes(order_id(&order()).0),
                ..release
            }),
            EntryKind::MandateRelease => Event::MandateRelease(release),
            _ => Event::Release(release),
        };
        self.put(event, at_ms, |l| {
            l.entry.home = Some(home());
            l.entry.reason = Some(reason.into());
            if kind != EntryKind::OrderRelease {
                l.person(ANNA, PHONE);
            }
            l.keys(chat, keys, KeyOutcome::Released);
        })
    }

    pub(super) fn read(&mut self, at_ms: u64, grant: u8, keys: &[u8]) -> u64 {
        self.release(at_ms, (EntryKind::Release, "read"), grant, (CHAT, keys))
    }

    pub(super) fn freeze(&mut self, at_ms: u64, kind: EntryKind) {
        match kind {
            EntryKind::Freeze => _ = self.put(Event::Freeze { scope: Subject::All }, at_ms, |_| {}),
            _ => _ = self.decide(at_ms, Action::Thaw { scope: ThawScope::All }, &[1, 2]),
        }
    }

    /// Appends a statement that the officers `by` signed.
    pub(super) fn signed(
        &mut self,
        event: fn(OfficersStatement) -> Event,
        at_ms: u64,
        statement: &Statement,
        by: &[u8],
    ) -> &mut OfficersStatement {
        let by = Vec::from_iter(by.iter().map(|n| officer_at(self.name, *n)));
        let envelope = kit::sign(statement, &by);
        let logged = OfficersStatement {
            proposal: matches!(statement, Statement::Proposal(_))
                .then(|| HexBytes(envelope.hash())),
            signatures: envelope.signatures.into_iter().map(|s| (s.key, s.signature)).collect(),
            signed: Some(envelope.payload),
            ..Default::default()
        };
        self.put(event(logged), at_ms, |_| {});
        self.last().officers()
    }

    /// Appends a proposal that is carried out at once.
    pub(super) fn decide(&mut self, at_ms: u64, act: Action, by: &[u8]) -> &mut OfficersStatement {
        let name = act.name();
        let proposal = Proposal {
            custodian: custodian(self.name),
            number: self.lines.len() as u64,
            act,
            reason: "agreed".into(),
            by: Some(kit::id(officer_at(self.name, by[0]))),
            signed_ms: at_ms,
            expires_ms: at_ms + DAY,
        };
        let entry = self.signed(Event::OfficerProposal, at_ms, &Statement::Proposal(proposal), by);
        entry.acts = vec![name.into(), "carried".into()];
        entry.scope = (name == "thaw").then_some(Subject::All);
        entry
    }

    pub(super) fn officer(&mut self, at_ms: u64, order: OrderId, n: u8, act: &str) {
        let n = officer_at(self.name, n);
        let verdict: Verdict = serde_json::from_value(act.into()).unwrap();
        let decision = kit::decision(officers::Subject::Order(order), verdict, n);
        let decision =
            Statement::Decision(Decision { custodian: custodian(self.name), ..decision });
        let entry = self.signed(Event::OfficerDecision, at_ms, &decision, &[n]);
        (entry.order, entry.officer, entry.acts) =
            (Some(order), Some(kit::id(n)), vec![act.into()]);
    }

    pub(super) fn cosign(&self, mut note: Note) -> Note {
        let name = witness_name(&D, &custodian(self.name));
        note.add(note.cosign(&name, &self.key(), NOW / 1000)).unwrap();
        note
    }

    /// Answers a possession check of no keys, made after the log was fetched.
    fn empty_answer(&self) -> PossessionAnswer {
        let asked = PossessionRequest { nonce: HexBytes([0; 32]), keys: Vec::new() };
        let at = EntryRef { index: self.lines.len() as u64, leaf: [0; 32], time_ms: NOW };
        PossessionAnswer::sign(
            &D,
            custodian(self.name),
            (AuditorId([7; 32]), &asked),
            &at,
            Vec::new(),
            &self.key(),
        )
    }

    /// The log in a store, as a custodian has it.
    fn kv(&self) -> (MemKv, Log) {
        let (mut kv, mut log) = (MemKv::default(), Log::default());
        for line in &self.lines {
            log.append(&mut kv, &line.entry, &line.disclosed_fields).unwrap();
        }
        (kv, log)
    }

    pub(super) fn checkpoint(&self) -> Note {
        let (_, log) = self.kv();
        let name = log_name(&D, &custodian(self.name));
        let mut note = Checkpoint::new(&name, log.size(), log.root()).to_note().unwrap();
        note.add(note.sign(&name, &self.key())).unwrap();
        note
    }

    /// A receipt as this custodian signs them.
    pub(super) fn receipt(&self, line: &Line) -> ReceiptLine {
        let entry = EntryRef {
            index: line.entry.index,
            leaf: leaf_hash(&line.entry.to_json().unwrap()),
            time_ms: line.entry.time_ms,
        };
        let request = line.entry.event.release().map(|r| r.request).unwrap_or_default();
        let signed = Receipt::sign(&D, custodian(self.name), &entry, request, &self.key());
        ReceiptLine::from(&signed)
    }

    fn receipts(&self) -> impl Iterator<Item = ReceiptLine> + '_ {
        let asked = |l: &&Line| l.entry.event.release().is_some();
        self.lines.iter().filter(asked).map(|l| self.receipt(l))
    }

    fn write(&self, out: &mut BTreeMap<String, Vec<u8>>) {
        let id = custodian(self.name);
        let (kv, log) = self.kv();
        let mut put = |rest: &str, bytes: Vec<u8>| drop(out.insert(log_file(&id, rest), bytes));
        put("checkpoint", self.checkpoint().to_string().into());
        for tile in tiles_of(log.size()) {
            let hashes = tile_hashes(&NodeRows(&kv), &tile).unwrap();
            put(&tile.to_string(), hashes);
            if tile.kind != TileKind::Hashes(0) {
                continue;
            }
            let kind = TileKind::Entries;
            let lines = self.lines.iter().skip(tile.start() as usize);
            let lines: Vec<&Line> = lines.take(tile.width.into()).collect();
            let all: Vec<_> = lines.iter().map(|l| l.entry.to_json().unwrap()).collect();
            let bundle = encode_bundle(all.iter().map(Vec::as_slice));
            put(&Tile { kind, ..tile }.to_string(), bundle);
            let opened = lines.iter().filter(|l| !l.disclosed_fields.is_empty());
            let entries = opened.map(|l| EntryFields {
                entry: l.entry.index,
                disclosed_fields: l.disclosed_fields.clone(),
            });
            let disclosed_fields = BundleFields { entries: entries.collect() };
            put(&format!("openings/{}", tile.index), json(&disclosed_fields));
        }
    }
}

/// Everything that an auditor is given.
#[derive(Clone)]
pub(super) struct World {
    pub(super) logs: Vec<Made>,
    pub(super) receipts: BTreeSet<ReceiptLine>,
    pub(super) parties: Vec<Party>,
    pub(super) orders: Vec<Envelope>,
    pub(super) order: OrderId,
    /// Checkpoints of the last audit.
    pub(super) former: BTreeMap<&'static str, Note>,
}

pub(super) fn party(name: &str, n: u8) -> Party {
    let log = NAMES.iter().position(|c| *c == name);
    let made = |name| Made { name, lines: Vec::new(), period: 1 };
    Party {
        name: name.into(),
        home: log.is_none(),
        jurisdiction: name.into(),
        entity: format!("Keys of {name}"),
        service_name: log.is_none().then(|| "Example Chat".into()),
        provider: format!("machines of {name}"),
        network: format!("network of {name}"),
        contact: None,
        allows_key_file: false,
        ca: BTreeSet::from([[n; 32]]),
        identity: [n; 32],
        identity_key: PublicKey::default(),
        keys: CustodianKeys {
            present: log.map(|at| made(NAMES[at]).key_period()),
            retired: Vec::new(),
        },
    }
}

pub(super) fn policy() -> Policy {
    let leaves = NAMES.map(|n| Structure::Leaf(custodian(n)));
    let structure = Structure::Gate { threshold: 2, children: leaves.into() };
    let identities = [1, 2, 3].map(|n| (custodian(NAMES[usize::from(n) - 1]), [n; 32]));
    Policy::new(structure, identities.into()).unwrap()
}

/// An order for the chat, from the second to the fourth day.
fn order() -> Envelope {
    order_after(T0)
}

/// Like [`order`], with days that count from `start_ms`.
pub(super) fn order_after(start_ms: u64) -> Envelope {
    let order = Order {
        issuer: "a court".into(),
        legal_basis: "file 1".into(),
        country: Some("CH".into()),
        basis_kind: Some(quorate_authz::officers::BasisKind::Criminal),
        document_hash: DocumentHash([1; 32]),
        scope: OrderScope {
            chats: BTreeSet::from([CHAT]),
            accounts: BTreeSet::new(),
            chat_range: None,
            from_ms: start_ms + DAY,
            to_ms: start_ms + 3 * DAY,
        },
        reason: "served".into(),
        submitted_by: OfficerKey(kit::key(3).public()),
        expires_ms: start_ms + 15 * DAY,
        recipient: "ab".repeat(32),
    };
    kit::sign(&Statement::Order(order), &[3])
}

impl World {
    /// Builds a world without faults.
    pub(super) fn honest() -> Self {
        let signed_order = order();
        let id = order_id(&signed_order);
        let logs = NAMES.map(|name| {
            let lines = Vec::new();
            let mut log = Made { name, lines, period: 1 };
            let Statement::Bootstrap(first) = kit::bootstrap(4, 2) else { unreachable!() };
            let officers = (1..=4).map(|n| kit::officer(officer_at(name, n))).collect();
            let first =
                Statement::Bootstrap(Bootstrap { custodian: custodian(name), officers, ..first });
            log.signed(Event::OfficerBootstrap, T0, &first, &[1, 2, 3, 4]);
            log.decide(T0, kit::approve_policy(&policy()), &[1, 2]).policy = Some(policy().id());
            log.begin_anna_and_her_chats();
            // An epoch each day. The first one expires at the two custodians that release shares.
            for n in 0..6 {
                log.store(T0 + u64::from(n) * DAY + 1, CHAT, &[n]);
                log.last().entry.keys[0].due_ms = (n == 0 && name != "sg").then_some(T0 + 10 * DAY);
            }
            log.store(T0 + 5 * DAY + 1, OTHER, &[50]);
            let submitted = OfficersStatement {
                order: Some(id),
                officer: Some(kit::id(3)),
                ..Default::default()
            };
            log.put(Event::Order(submitted), T0 + 6 * DAY, |l| _ = l.chat(CHAT));
            for n in [1, 2] {
                log.officer(T0 + 6 * DAY + u64::from(n), id, n, "approve");
            }
            log
        });
        let mut out = Self {
            logs: logs.into(),
            receipts: BTreeSet::new(),
            parties: ["ae", "ch", "is", "sg"]
                .into_iter()
                .zip([9, 1, 2, 3])
                .map(|(name, n)| party(name, n))
                .collect(),
            orders: vec![signed_order],
            order: id,
            former: BTreeMap::new(),
        };
        for log in &mut out.logs[..2] {
            log.read(T0 + 7 * DAY, 1, &[0, 1]);
            log.read(T0 + 7 * DAY + 899_999, 1, &[2]);
            // The second epoch ran a moment longer than the order's dates.
            for keys in [[1], [2]] {
                let how = (EntryKind::OrderRelease, "order");
                log.release(T0 + 8 * DAY, how, 0, (CHAT, &keys));
            }
            log.freeze(T0 + 9 * DAY, EntryKind::Freeze);
            log.freeze(T0 + 9 * DAY + 1, EntryKind::OfficerProposal);
            log.put(Event::Expire {}, T0 + 10 * DAY, |l| {
                l.keys(CHAT, &[0], KeyOutcome::Destroyed);
            });
        }
        out.journal();
        out
    }

    /// Adds all receipts to the home's journal.
    pub(super) fn journal(&mut self) {
        self.receipts = self.logs.iter().flat_map(Made::receipts).collect();
    }

    /// Gives each custodian new keys.
    pub(super) fn renew(&mut self) {
        for (log, Party { keys, .. }) in self.logs.iter_mut().zip(&mut self.parties[1..]) {
            log.period += 1;
            keys.retired.extend(keys.present.replace(log.key_period()));
        }
    }

    /// Saves the current checkpoints as those of the last audit.
    pub(super) fn audited(&mut self) {
        let checkpoints = self.logs.iter().map(|l| (l.name, l.checkpoint()));
        self.former = checkpoints.collect();
    }

    pub(super) fn files(&self) -> Named {
        let mut named = Named::default();
        let out = &mut named.0;
        let former =
            self.former.keys().map(|c| (log_file(&custodian(c), "former"), Check::History));
        out.insert(
            ABOUT.into(),
            json(&AuditInfo {
                deployment: D,
                made_ms: NOW,
                parties: self.parties.iter().map(|p| p.name.clone()).collect(),
                ended: BTreeSet::new(),
                journals_ms: [(home(), NOW)].into(),
                inputs: former.chain([(home_file(&home(), RECEIPTS), Check::Receipts)]).collect(),
                missing: Vec::new(),
            }),
        );
        let policy = policy();
        let line = PolicyLine {
            id: policy.id(),
            canonical: hex::encode(policy.canonical()),
            write_margin: 1,
            in_use: true,
        };
        let policies = vec![line];
        let home_policies = HomePolicies { home: home(), policies };
        out.insert(home_file(&home(), HOME_POLICIES), json(&home_policies));
        out.extend(receipt_files(&home(), &self.receipts));
        let served = Document { hash: DocumentHash([1; 32]), name: "ruling.pdf".into() };
        out.insert(DOCUMENTS.into(), json(&[served]));
        let answers = self.logs.iter().map(Made::empty_answer).collect();
        out.insert(
            possession_file(0),
            json(&PossessionReport { made_ms: NOW, answers, ..PossessionReport::default() }),
        );
        let tried = |set| DrillAttempt {
            policy: policy.id(),
            opened: policy.satisfied_by(&set),
            set,
            why: None,
            releases: BTreeSet::new(),
        };
        let tries = drill_sets(&policy).into_iter().map(tried).collect();
        out.insert(
            home_file(&home(), DRILL),
            json(&DrillReport { made_ms: NOW, home: home(), chat: CHAT, tries }),
        );
        for log in &self.logs {
            log.write(out);
            let note = log.checkpoint();
            for witness in self.logs.iter().filter(|other| other.name != log.name) {
                let answer = witness.cosign(note.clone()).to_string();
                out.insert(witness_file(&custodian(log.name), witness.name), answer.into());
            }
            let orders = self.orders.clone();
            let id = custodian(log.name);
            out.insert(log_file(&id, "orders"), json(&SubmittedOrders { orders, next: None }));
            if let Some(note) = self.former.get(log.name) {
                out.insert(log_file(&id, "former"), note.to_string().into());
            }
        }
        named
    }

    /// Runs an audit, and checks that those which continue an earlier one have the same result.
    pub(super) fn audit(&self) -> Audit {
        let files = self.files();
        let audit = self.audit_of(&files).unwrap();
        let mut saved = SavedBytes::new();
        for left_out in [6, 2, 1, 0] {
            self.without_last(left_out).continued(&mut saved);
        }
        let mut continued = self.continue_with(&files, &mut saved);
        continued.logs.values_mut().for_each(|log| log.continued_at = None);
        assert_eq!(continued, audit);
        audit
    }

    /// Returns the world before the last `count` entries of each log.
    pub(super) fn without_last(&self, count: usize) -> Self {
        let mut out = self.clone();
        for log in &mut out.logs {
            log.lines.truncate(log.lines.len().saturating_sub(count));
            let is_later = |r: &ReceiptLine| count > 0 && r.entry >= log.lines.len() as u64;
            out.receipts.retain(|r| r.custodian.as_str() != log.name || !is_later(r));
        }
        out
    }

    pub(super) fn continued(&self, saved: &mut SavedBytes) -> Audit {
        self.continue_with(&self.files(), saved)
    }

    /// Runs an audit from the `saved` states, and updates them.
    pub(super) fn continue_with(&self, files: &dyn Files, saved: &mut SavedBytes) -> Audit {
        let decoded =
            saved.iter().map(|(id, bytes)| (id.clone(), SavedLog::decode(bytes).unwrap()));
        let (audit, changes) = self.examine_after(files, decoded.collect()).unwrap();
        for (id, state) in changes {
            match state {
                Some(state) => _ = saved.insert(id, state.encode()),
                None => _ = saved.remove(&id),
            }
        }
        audit
    }

    pub(super) fn trust(&self) -> TlogPolicy {
        let mut text = String::new();
        for log in &self.logs {
            let key = log_vkey(&D, &custodian(log.name), log.key().public());
            text += &format!("log {key}\n");
        }
        TlogPolicy::parse((text + "quorum none\n").as_bytes()).unwrap()
    }

    pub(super) fn result(&self) -> ResultPart {
        let (volumes, releases) = Default::default();
        let lines = self.logs.iter().flat_map(|log| &log.lines);
        let released = lines.filter(|line| line.entry.kind() == EntryKind::OrderRelease);
        let keys = released.flat_map(|line| &line.entry.keys).map(|line| line.key).collect();
        ResultPart {
            home: home(),
            order: self.order,
            made_ms: T0 + 8 * DAY,
            is_incomplete: false,
            listed: None,
            volumes,
            keys,
            releases,
        }
    }

    /// Runs an audit. If it accuses nobody, checks that it also does not when logs are missing.
    pub(super) fn audit_of(&self, files: &dyn Files) -> Result<Audit, String> {
        let audit = self.examine(files)?;
        if !audit.findings.iter().any(Finding::counts) {
            let [a, b, c] = NAMES;
            for names in [&[a][..], &[b], &[c], &[a, b], &[a, c], &[b, c]] {
                let found = self.examine(&WithoutLogs(files, names))?.findings;
                assert!(!found.iter().any(Finding::counts), "without {names:?}: {found:#?}");
            }
        }
        Ok(audit)
    }

    fn examine(&self, files: &dyn Files) -> Result<Audit, String> {
        self.examine_after(files, SavedLogs::new()).map(|(audit, _)| audit)
    }

    fn examine_after(
        &self,
        files: &dyn Files,
        saved: SavedLogs,
    ) -> Result<(Audit, SavedChanges), String> {
        self.examine_period(files, saved, Period::ALL)
    }

    pub(super) fn examine_period(
        &self,
        files: &dyn Files,
        saved: SavedLogs,
        period: Period,
    ) -> Result<(Audit, SavedChanges), String> {
        let request = AuditRequest {
            threads: std::thread::available_parallelism().unwrap().get(),
            files,
            parties: &self.parties,
            trust: &self.trust(),
            results: Some(&[self.result()]),
            registers: &registers(&[]),
            period,
        };
        examine_after(&request, saved)
    }

    /// The codes of all findings except notes.
    pub(super) fn codes(&self) -> Vec<&'static str> {
        let found = self.audit().findings;
        let found = found.iter().filter(|f| f.counts()).map(|f| f.code.name());
        found.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// Hides the logs of these custodians, as if they had been down during the audit.
struct WithoutLogs<'a>(&'a dyn Files, &'a [&'a str]);

impl Files for WithoutLogs<'_> {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let is_hidden = self.1.iter().any(|of| name.starts_with(&log_file(&custodian(of), "")));
        if is_hidden { Ok(None) } else { self.0.read(name) }
    }
}
