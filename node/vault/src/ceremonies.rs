//! Operator commands that lock and unlock a node and change its key slots.
//!
//! Events are queued, and a custodian logs them afterwards: unlocking must work before there is a
//! leader, and locking must never wait for one.
//!
//! ```text
//! locked ─ an unlock key, enough shares, or the own provider ─▶ unlocked ─ lock ─▶ the process ends
//! ```
//!
//! After an operator's lock, the own provider does not unlock the node, also after a restart. At most
//! one unlock ceremony and one rekey are under way, in memory. A new slot comes into use only if the
//! descriptor allows its kind, and [`Approvals`] agrees.

use crate::error::SlotCommandError as Refused;
use crate::provider::{OwnProvider, check_credential, new_allowed_slot};
use crate::vault::{Vault, VaultProblem};
use async_trait::async_trait;
use parking_lot::Mutex;
use quorate_authz::unlock::{
    AllowedSlots, Gathered, Gathering, HeldShare, HolderTree, Provider, REKEY_MS_MAX, Rekey,
    SLOTS_MAX, SlotError, SlotKind, SlotPublic, approval_steps, propose_command,
    slots_after_joining,
};
use quorate_core::crypto::seal::Place;
use quorate_core::types::{CustodianId, Secret, WallMs};
use quorate_deployment::pki::TrustStore;
use quorate_log::Operator;
use quorate_platform::boxed;
use quorate_platform::{now_ms, system_rng};
use quorate_protocol::api::keys::{
    CollectRequest, ConfirmRequest, GatheringView, KeysReply, KeysStep, KeysView, NamedRequest,
    OpenRequest, Purpose, RekeyRequest, RekeyView, SecretText, SlotView,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use zeroize::Zeroize;

/// Limit for events that wait to be logged.
const EVENTS_MAX: usize = 64;

type Step<T> = Result<T, Refused>;

/// The state of an unlock ceremony after one more share.
enum Progress {
    Complete { slot: String, key: Secret<32> },
    Waiting { detail: String },
}

/// Decides whether a slot may change.
#[async_trait]
pub trait Approvals: Sync {
    /// Returns whether `slot` may come into use under `name`. `None` removes that slot.
    async fn allows(&self, name: &CustodianId, slot: Option<&SlotPublic>) -> Step<bool>;
}

/// The [`Approvals`] of a home, whose operators decide alone.
pub struct NoOfficers;

#[async_trait]
impl Approvals for NoOfficers {
    async fn allows(&self, _: &CustodianId, _: Option<&SlotPublic>) -> Step<bool> {
        Ok(true)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SlotEventKind {
    Unlocked,
    Locked,
    Slots,
    Rotation,
    /// A request to freeze the custodian. The node serves no home until it is logged.
    Freeze,
}

#[derive(Clone)]
pub struct SlotEvent {
    pub by: Operator,
    pub what: SlotEventKind,
    pub reason: String,
}

/// Ceremonies in progress, and events that are not logged yet.
#[derive(Default)]
pub(crate) struct Ceremonies {
    pub gathering: Option<(Purpose, Gathering)>,
    pub rekey: Option<Rekey>,
    /// New slots that need the officers' approval, oldest first, and since when.
    pub waiting: Vec<(SlotPublic, WallMs)>,
    pub events: VecDeque<SlotEvent>,
}

fn interrupted(e: impl Into<std::io::Error>) -> VaultProblem {
    VaultProblem::Interrupted(e.into())
}

fn bytes<const N: usize>(what: &'static str, text: &str) -> Step<[u8; N]> {
    let mut out = [0; N];
    hex::decode_to_slice(text.trim(), &mut out).map_err(|_| Refused::Hex { what, chars: N * 2 })?;
    Ok(out)
}

fn name(what: &'static str, text: &str) -> Step<CustodianId> {
    CustodianId::new(text).map_err(|cause| Refused::Name { what, cause })
}

fn names<'a>(all: impl IntoIterator<Item = &'a CustodianId>) -> Vec<String> {
    all.into_iter().map(ToString::to_string).collect()
}

/// Runs the operators' ceremonies, such as unlocking this node.
pub struct Slots {
    pub vault: Arc<Mutex<Vault>>,
    /// Unlocks the vault without an operator.
    pub provider: Option<Arc<dyn OwnProvider>>,
    /// Has the descriptor. Without it, every kind of slot is allowed.
    trust: Option<Arc<TrustStore>>,
    place: Place,
    ceremonies: Mutex<Ceremonies>,
    was_locked: AtomicBool,
}

impl Slots {
    pub fn new(vault: Vault, provider: Option<Arc<dyn OwnProvider>>) -> Arc<Self> {
        Self::limited_by(vault, provider, None)
    }

    pub(crate) fn limited_by(
        vault: Vault,
        provider: Option<Arc<dyn OwnProvider>>,
        trust: Option<Arc<TrustStore>>,
    ) -> Arc<Self> {
        let (place, vault) = (vault.place.clone(), Arc::new(Mutex::new(vault)));
        let (ceremonies, was_locked) = Default::default();
        Arc::new(Self { vault, provider, trust, place, ceremonies, was_locked })
    }

    pub fn allowed(&self) -> AllowedSlots {
        self.trust.as_ref().map(|trust| trust.newest_own().key_slots.clone()).unwrap_or_default()
    }

    pub fn in_use(&self) -> Vec<SlotPublic> {
        self.vault.lock().slots().cloned().collect()
    }

    /// Lists what unlocks this node although the descriptor does not allow it.
    pub fn warnings(&self) -> Vec<String> {
        let (allowed, slots) = (self.allowed(), self.in_use());
        let credential =
            self.provider.as_ref().and_then(|own| check_credential(&**own, &allowed).err());
        slots
            .iter()
            .filter_map(|slot| allowed.check(slot).err())
            .map(|e| e.to_string())
            .chain(credential.map(|e| e.to_string()))
            .collect()
    }

    /// Gives a joining node the slots of a peer, under a new root key. Idempotent.
    #[boxed]
    pub async fn take_from_peer(&self, of_peer: Vec<SlotPublic>) -> Result<(), VaultProblem> {
        let allowed = self.allowed();
        let taken = self.with_vault(move |vault| {
            let own = Vec::from_iter(vault.slots().cloned());
            let all = slots_after_joining(&own, &of_peer)?;
            all.iter().try_for_each(|slot| allowed.check(slot))?;
            if all == own { Ok(()) } else { vault.reseal(&all) }
        });
        taken.await
    }

    /// Changes the vault on a blocking thread, because it syncs files.
    pub async fn with_vault<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Vault) -> Result<T, VaultProblem> + Send + 'static,
    ) -> Result<T, VaultProblem> {
        let vault = self.vault.clone();
        let changed = quorate_platform::spawn_blocking(move || change(&mut vault.lock())).await;
        changed.map_err(interrupted)?
    }

    /// Unlocks the vault if the own provider has a slot and no operator has locked it. Blocks.
    ///
    /// A new vault gets such a slot.
    pub fn unlock_by_provider(&self) -> Result<(), VaultProblem> {
        let (Some(own), mut vault) = (&self.provider, self.vault.lock()) else { return Ok(()) };
        if vault.is_new() {
            return vault.put_slot(first_slot_of(&**own, &self.allowed())?);
        }
        let slot = vault.slots().find(|slot| own.opens(&slot.provider)).cloned();
        let Some(slot) = slot.filter(|_| !vault.is_locked_by_operator()) else { return Ok(()) };
        // People must be able to use another slot while the provider hangs.
        drop(vault);
        let key = own.unlock_key(&slot).map_err(VaultProblem::Provider)?;
        let mut vault = self.vault.lock();
        let stays_locked = self.was_locked() || vault.is_locked_by_operator();
        if stays_locked { Ok(()) } else { vault.unlock(slot.name.as_str(), &key) }
    }

    /// Keeps the own provider from unlocking a node that is still locked.
    pub fn keep_locked(&self, by: Operator, reason: &str) -> Step<KeysReply> {
        let vault = self.vault.lock();
        if vault.is_open() {
            return Err(Refused::JustUnlocked);
        }
        vault.mark_locked(Some(reason))?;
        drop(vault);
        self.ceremonies.lock().gathering = None;
        self.queue_event(by, SlotEventKind::Locked, format!("locked: {reason}"));
        let detail = "this node stays locked until people unlock it".into();
        Ok(KeysReply { detail, view: self.view(), share: None })
    }

    pub fn may_retry(&self) -> bool {
        self.provider.as_ref().is_some_and(|own| own.may_retry())
    }

    /// Whether an operator has locked this process, which must then end.
    pub fn was_locked(&self) -> bool {
        self.was_locked.load(Ordering::Acquire)
    }

    pub fn awaits_freeze(&self) -> bool {
        self.ceremonies.lock().events.iter().any(|event| event.what == SlotEventKind::Freeze)
    }

    pub fn queue_event(&self, by: Operator, what: SlotEventKind, reason: String) {
        tracing::warn!(operator = by.name, "keys: {reason}");
        let mut c = self.ceremonies.lock();
        if c.events.len() >= EVENTS_MAX && what != SlotEventKind::Freeze {
            return tracing::error!("too many key events wait for a leader; dropped this one");
        }
        c.events.push_back(SlotEvent { by, what, reason });
    }

    /// Returns the oldest event that is not logged yet.
    pub fn next_event(&self) -> Option<SlotEvent> {
        self.ceremonies.lock().events.front().cloned()
    }

    /// Drops the oldest event, and returns whether there was one.
    pub fn finish_event(&self) -> bool {
        let Some(event) = self.ceremonies.lock().events.pop_front() else { return false };
        if event.what == SlotEventKind::Freeze {
            self.clear_lock_marker();
        }
        true
    }

    fn clear_lock_marker(&self) {
        let vault = self.vault.lock();
        if !self.was_locked()
            && let Err(e) = vault.mark_locked(None)
        {
            tracing::error!("this node will be locked after a restart: {e}");
        }
    }

    /// Returns this node's key slots and ceremonies, after discarding expired ceremonies.
    pub fn view(&self) -> KeysView {
        let now = now_ms();
        let mut c = self.ceremonies.lock();
        c.gathering = c.gathering.take().filter(|(_, g)| !g.idle(now));
        c.rekey = c.rekey.take().filter(|r| !r.expired(now));
        let gathering = c.gathering.as_ref().map(|(purpose, g)| GatheringView {
            ceremony: hex::encode(g.nonce()),
            slot: g.slot().name.to_string(),
            purpose: *purpose,
            holders: g.tree().to_string(),
            have: names(g.have()),
        });
        let rekey = c.rekey.as_ref().map(|r| RekeyView {
            ceremony: hex::encode(r.ceremony()),
            challenge: hex::encode(r.challenge()),
            slot: r.slot().to_string(),
            holders: r.tree().to_string(),
            confirmed: names(r.confirmed()),
        });
        c.waiting.retain(|(_, since_ms)| now < since_ms.saturating_add(REKEY_MS_MAX));
        let waiting = Vec::from_iter(c.waiting.iter().map(|(slot, _)| slot.clone()));
        drop(c);
        let slot = |s: &SlotPublic| {
            let shares = match &s.provider {
                Provider::Shares(p) => Some(p),
                _ => None,
            };
            SlotView {
                name: s.name.to_string(),
                provider: s.provider.as_str().into(),
                holders: shares.map(|p| p.tree.to_string()),
                ceremony: shares.map(|p| hex::encode(p.ceremony)),
                public: hex::encode(s.encode()),
                fingerprint: s.fingerprint().to_string(),
            }
        };
        let vault = self.vault.lock();
        KeysView {
            node: vault.node,
            open: vault.is_open(),
            provider: self.provider.as_ref().map_or("people", |own| own.slot_name()).into(),
            memory_locked: vault.memory_locked(),
            slots: vault.slots().map(slot).collect(),
            waiting: waiting.iter().map(slot).collect(),
            transfer_key: None,
            key_period: None,
            gathering,
            rekey,
        }
    }

    /// Runs an operator's command. A refused command changes nothing.
    #[boxed]
    pub async fn step(
        &self,
        by: Operator,
        step: KeysStep,
        approvals: &dyn Approvals,
    ) -> Step<KeysReply> {
        if self.was_locked() {
            return Err(Refused::Stopping);
        }
        // Discard expired ceremonies, so that nobody can join them.
        let _ = self.view();
        let mut share = None;
        let detail = match step {
            KeysStep::Open(r) => self.open_slot(by, r).await?,
            KeysStep::Lock(r) => self.lock(by, &r.reason)?,
            KeysStep::Rekey(r) => self.rekey(by, r, approvals).await?,
            KeysStep::Collect(r) => {
                let held = self.collect(&r)?;
                share = Some(SecretText(held.to_text().to_string()));
                format!("the unlock share of {}; verify it once it is stored", held.holder)
            }
            KeysStep::Confirm(r) => self.confirm(by, &r, approvals).await?,
            KeysStep::Cancel(r) => self.cancel(by, &r)?,
            KeysStep::Rotate(_) => return Err(Refused::NoCustodian),
            KeysStep::Remove(r) => {
                let slot = r.name.clone();
                let name = self.vault.lock().slot(&slot)?.name.clone();
                if !approvals.allows(&name, None).await? {
                    let propose = propose_command(
                        self.place.custodian.as_str(),
                        &format!("approve-slot-removal {slot}"),
                    );
                    return Err(Refused::RemovalUnapproved { slot, propose });
                }
                self.with_vault(move |v| v.remove_slot(&slot)).await?;
                self.ceremonies.lock().gathering = None;
                let message = format!("slot {} was removed: {}", r.name, r.reason);
                self.queue_event(by, SlotEventKind::Slots, message);
                format!("slot {} was removed; a new storage key is in use", r.name)
            }
        };
        Ok(KeysReply { detail, view: self.view(), share })
    }

    async fn open_slot(&self, by: Operator, r: OpenRequest) -> Step<String> {
        if r.frozen && !self.awaits_freeze() {
            // After a crash, a provider must not unlock the node without the freeze.
            self.vault.lock().mark_locked(Some("it must be unlocked as frozen"))?;
            self.queue_event(
                by.clone(),
                SlotEventKind::Freeze,
                format!("unlock as frozen: {}", r.reason),
            );
        }
        if r.purpose == Purpose::Unlock && self.vault.lock().is_open() {
            return Ok("this node is unlocked already".into());
        }
        let (slot, key) = match (r.share, r.unlock_key) {
            (Some(share), None) => match self.gather(r.purpose, r.ceremony.as_deref(), &share)? {
                Progress::Complete { slot, key } => (slot, key),
                Progress::Waiting { detail } => return Ok(detail),
            },
            (None, Some(text)) => {
                let mut raw = bytes::<32>("unlock_key", &text.0)?;
                (r.slot.ok_or(Refused::NoSlot)?, Secret::take(&mut raw))
            }
            (None, None) => self.own_key(r.slot).await?,
            (Some(_), Some(_)) => {
                return Err(Refused::ShareAndKey);
            }
        };
        let (name, purpose, own) = (slot.clone(), r.purpose, self.provider.clone());
        let allowed = self.allowed();
        let opened = self.with_vault(move |vault| match purpose {
            Purpose::Unlock => {
                // At a node with its own provider, the passphrase of `prepare` is used only once.
                let own = own
                    .filter(|_| vault.is_prepared)
                    .map(|own| first_slot_of(&*own, &allowed))
                    .transpose()?;
                vault.unlock(&name, &key)?;
                own.map_or(Ok(()), |slot| vault.reseal(&[slot])).map(|()| 0)
            }
            Purpose::Check => vault.check(&name, &key),
        });
        let keys = opened.await?;
        if r.purpose == Purpose::Check {
            return Ok(format!("slot {slot} would open: {keys} key versions"));
        }
        // If all nodes were locked at once, no leader may have logged that.
        let locked = self.vault.lock().lock_reason().map(|why| format!("; it was locked: {why}"));
        if !self.awaits_freeze() {
            self.clear_lock_marker();
        }
        let message =
            format!("unlocked through slot {slot}: {}{}", r.reason, locked.unwrap_or_default());
        self.queue_event(by, SlotEventKind::Unlocked, message);
        Ok(format!("this node is unlocked, through slot {slot}"))
    }

    /// Returns the slot name and unlock key from the configured provider.
    async fn own_key(&self, slot: Option<String>) -> Step<(String, Secret<32>)> {
        let own = self.provider.clone().ok_or(Refused::NoProvider)?;
        let fits = |s: &&SlotPublic| {
            own.opens(&s.provider) && slot.as_ref().is_none_or(|n| s.name.as_str() == n)
        };
        let found = self.vault.lock().slots().find(fits).cloned();
        let found = found.ok_or(Refused::NotOwnSlot)?;
        let name = found.name.to_string();
        let asked = quorate_platform::spawn_blocking(move || own.unlock_key(&found)).await;
        Ok((name, asked.map_err(interrupted)??))
    }

    /// Adds a share to the unlock ceremony.
    fn gather(
        &self,
        purpose: Purpose,
        ceremony: Option<&str>,
        share: &SecretText,
    ) -> Step<Progress> {
        let held = HeldShare::parse(&share.0)?;
        let holder = held.holder.clone();
        let now = now_ms();
        let slot = self.vault.lock().slot(held.slot.as_str()).cloned()?;
        let mut c = self.ceremonies.lock();
        let nonce = match (&c.gathering, ceremony) {
            (Some((p, g)), _) if *p != purpose || *g.slot() != slot => {
                return Err(Refused::OtherGathering {
                    slot: g.slot().name.clone(),
                    ceremony: hex::encode(g.nonce()),
                });
            }
            (Some(_), None) => return Err(Refused::CeremonyUnnamed),
            (None, Some(_)) => return Err(Refused::CeremonyEnded),
            (_, Some(text)) => bytes("ceremony", text)?,
            (None, None) => {
                let mut rng = system_rng();
                let new = Gathering::begin(&slot, now, &mut rng)?;
                *c.gathering.insert((purpose, new)).1.nonce()
            }
        };
        let Some((_, g)) = &mut c.gathering else {
            return Err(Refused::CeremonyEnded);
        };
        let added = g.add(&self.place, &nonce, held, now);
        let have = names(g.have()).join(", ");
        match added {
            Ok(Gathered::Complete(key)) => {
                c.gathering = None;
                Ok(Progress::Complete { slot: slot.name.to_string(), key })
            }
            Ok(Gathered::Waiting) => Ok(Progress::Waiting {
                detail: format!(
                    "the unlock share of {holder} is valid; received {have} of {}",
                    g.tree()
                ),
            }),
            Err(e) => {
                // Discard a ceremony that has no valid share.
                if g.have().is_empty() {
                    c.gathering = None;
                }
                Err(e.into())
            }
        }
    }

    /// Removes the root key and all key versions from memory. The caller must end the process.
    fn lock(&self, by: Operator, reason: &str) -> Step<String> {
        self.was_locked.store(true, Ordering::Release);
        self.queue_event(by, SlotEventKind::Locked, format!("locked: {reason}"));
        let mut vault = self.vault.lock();
        vault.lock();
        // Without the marker, the own provider would unlock the node after a restart.
        let marked = vault.mark_locked(Some(reason));
        marked.map_err(Refused::LockNotStored)?;
        Ok("this node is locked: its keys are dropped".into())
    }

    async fn rekey(
        &self,
        by: Operator,
        r: RekeyRequest,
        approvals: &dyn Approvals,
    ) -> Step<String> {
        let slot = |given: Option<String>| name("slot", &given.ok_or(Refused::NoSlot)?);
        let public = match (r.holders, r.public, r.own) {
            (Some(holders), None, false) => {
                let slot = slot(r.slot)?;
                // The holders should not learn this at the end of their ceremony.
                if !self.allowed().allows(SlotKind::Shares) {
                    return Err(SlotError::Forbidden { slot, kind: SlotKind::Shares }.into());
                }
                let tree: HolderTree = holders.parse()?;
                return self.begin_rekey(by, slot, tree, &r.reason);
            }
            (None, Some(mut text), false) => {
                let raw = hex::decode(&text).map_err(|_| Refused::PublicHex);
                text.zeroize();
                let slot = SlotPublic::decode(&raw?)?;
                if slot.provider.kind().is_own() {
                    self.require_opens(slot.clone()).await?;
                }
                slot
            }
            (None, None, true) => {
                let slot = slot(r.slot)?;
                let own = self.provider.clone().ok_or(Refused::NoProvider)?;
                let allowed = self.allowed();
                let make = move || new_allowed_slot(&*own, slot, &allowed);
                let made = quorate_platform::spawn_blocking(make).await;
                made.map_err(interrupted)??
            }
            _ => return Err(Refused::NotOneSource),
        };
        self.install(by, public, &r.reason, approvals).await
    }

    /// Refuses a slot that only another machine's key file, token or command opens.
    async fn require_opens(&self, slot: SlotPublic) -> Step<()> {
        let (own, name) = (self.provider.clone().ok_or(Refused::NoProvider)?, slot.name.clone());
        let opens = move || {
            own.opens(&slot.provider) && own.unlock_key(&slot).is_ok_and(|key| slot.is_of(&key))
        };
        if quorate_platform::spawn_blocking(opens).await.map_err(interrupted)? {
            return Ok(());
        }
        Err(Refused::ForeignSlot { slot: name })
    }

    fn begin_rekey(
        &self,
        by: Operator,
        slot: CustodianId,
        tree: HolderTree,
        reason: &str,
    ) -> Step<String> {
        let mut rng = system_rng();
        let describe = |r: &Rekey| {
            format!("ceremony {} for slot {} ({})", hex::encode(r.ceremony()), r.slot(), r.tree())
        };
        let mut c = self.ceremonies.lock();
        if let Some(ceremony) = c.rekey.as_ref().map(describe) {
            return Err(Refused::OtherRekey { ceremony });
        }
        let rekey = Rekey::begin(slot, tree, now_ms(), &mut rng)?;
        let ceremony = describe(c.rekey.insert(rekey));
        drop(c);
        self.queue_event(by, SlotEventKind::Slots, format!("began {ceremony}: {reason}"));
        Ok(format!(
            "began {ceremony}; it is complete once every holder has verified an unlock share"
        ))
    }

    fn collect(&self, r: &CollectRequest) -> Step<HeldShare> {
        let (ceremony, holder) = (bytes("ceremony", &r.ceremony)?, name("holder", &r.holder)?);
        let mut c = self.ceremonies.lock();
        let rekey = c.rekey.as_mut().ok_or(Refused::NoRekey)?;
        Ok(rekey.collect(&self.place, &ceremony, &holder)?)
    }

    async fn confirm(
        &self,
        by: Operator,
        r: &ConfirmRequest,
        approvals: &dyn Approvals,
    ) -> Step<String> {
        let (ceremony, holder) = (bytes("ceremony", &r.ceremony)?, name("holder", &r.holder)?);
        let proof = bytes("proof", &r.proof)?;
        let slot = {
            let mut c = self.ceremonies.lock();
            let rekey = c.rekey.as_mut().ok_or(Refused::NoRekey)?;
            let all = rekey.confirm(&ceremony, &holder, &proof)?;
            if !all {
                let (have, of) = (rekey.confirmed().len(), rekey.tree().holders().len());
                return Ok(format!(
                    "{holder} holds an unlock share; {have} of {of} have confirmed"
                ));
            }
            rekey.finished()?
        };
        let done = self.install(by, slot, &format!("ceremony {}", r.ceremony), approvals).await?;
        self.ceremonies.lock().rekey = None;
        Ok(done)
    }

    fn cancel(&self, by: Operator, r: &NamedRequest) -> Step<String> {
        let ceremony: [u8; 16] = bytes("ceremony", &r.name)?;
        {
            let mut c = self.ceremonies.lock();
            if c.gathering.as_ref().is_some_and(|(_, g)| *g.nonce() == ceremony) {
                c.gathering = None;
            } else if c.rekey.as_ref().is_some_and(|k| *k.ceremony() == ceremony) {
                c.rekey = None;
            } else {
                return Err(Refused::CeremonyUnknown);
            }
        }
        let message = format!("ceremony {} was cancelled: {}", r.name, r.reason);
        self.queue_event(by, SlotEventKind::Slots, message);
        Ok(format!("ceremony {} was cancelled; nothing changed", r.name))
    }

    /// Installs a slot under a new root key.
    ///
    /// A slot that needs the officers' approval only waits.
    async fn install(
        &self,
        by: Operator,
        slot: SlotPublic,
        reason: &str,
        approvals: &dyn Approvals,
    ) -> Step<String> {
        let message = format!("slot {} ({})", slot.name, slot.provider.as_str());
        if self.vault.lock().slot(slot.name.as_str()).is_ok_and(|s| *s == slot) {
            return Ok(format!("{message} is in use already"));
        }
        self.allowed().check(&slot)?;
        let (name, fingerprint) = (slot.name.clone(), slot.fingerprint());
        if !approvals.allows(&name, Some(&slot)).await? {
            self.keep_waiting(slot);
            let event = format!("{message} {fingerprint} waits for the officers: {reason}");
            self.queue_event(by, SlotEventKind::Slots, event);
            let steps = approval_steps(
                self.place.custodian.as_str(),
                name.as_str(),
                &fingerprint.to_string(),
            );
            return Ok(format!("{message} is NOT in use yet: {steps}"));
        }
        self.with_vault(move |vault| vault.put_slot(slot)).await?;
        self.ceremonies.lock().waiting.retain(|(other, _)| other.name != name);
        self.ceremonies.lock().gathering = None;
        let message = format!("{message} is in use, under a new storage key");
        self.queue_event(by, SlotEventKind::Slots, format!("{message}: {reason}"));
        Ok(format!("{message}; its previous secret no longer works"))
    }

    fn keep_waiting(&self, slot: SlotPublic) {
        let (now, mut c) = (now_ms(), self.ceremonies.lock());
        c.waiting.retain(|(other, _)| other.name != slot.name);
        if c.waiting.len() == SLOTS_MAX {
            c.waiting.remove(0);
        }
        c.waiting.push((slot, now));
    }
}

fn first_slot_of(
    own: &dyn OwnProvider,
    allowed: &AllowedSlots,
) -> Result<SlotPublic, VaultProblem> {
    let name = CustodianId::new(own.slot_name()).expect("a valid name");
    new_allowed_slot(own, name, allowed).map_err(VaultProblem::Provider)
}
