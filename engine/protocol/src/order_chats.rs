//! Which home has to deliver which chat of a disclosure order, as custodians state it.
//!
//! Each custodian seals its list to the order's recipient, and signs it. A home passes the lists
//! on in its result. So it can neither read nor change what they say about other homes.

use crate::signature::{check_signature, signed};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_authz::orders::SCOPE_MAX;
use quorate_core::crypto::disclosure::chats_info;
use quorate_core::crypto::labels;
use quorate_core::crypto::seal::{
    ENCAPSULATED_LEN, RecipientKey, RecipientPublic, SealError, open_parts, seal_parts,
};
use quorate_core::crypto::sign::{SIGNATURE_LEN, SigningKey};
use quorate_core::policy::Policy;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{ChatId, CustodianId, DeploymentId, HomeId, OrderId};
use rand_core::CryptoRng;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Limit for the chats that the accounts of one order resolve to.
pub const ORDER_CHATS_MAX: usize = 4 * SCOPE_MAX;
/// A list is padded to a multiple of this, so that its size does not count other homes' chats.
const PADDED_BYTES: usize = 4096;
/// Limit for the base64 of a list. An order has at most 320 chats.
const SEALED_CHARS_MAX: usize = 64 << 10;

/// The chats that an order covers at one custodian, each with the home in its genesis.
pub type ChatHomes = BTreeMap<ChatId, HomeId>;

/// A custodian's [`ChatHomes`], sealed to the order's recipient. The texts are base64.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SealedChats {
    pub custodian: CustodianId,
    #[serde(with = "AtMost::<{ 2 * ENCAPSULATED_LEN }>")]
    pub encapsulated: String,
    #[serde(with = "AtMost::<SEALED_CHARS_MAX>")]
    pub sealed: String,
    /// By the custodian's log key.
    #[serde(with = "AtMost::<{ 2 * SIGNATURE_LEN }>")]
    pub signature: String,
}

/// The order that lists are about.
pub type OrderRef<'a> = (&'a DeploymentId, &'a OrderId);

impl SealedChats {
    pub fn new(
        of: OrderRef<'_>,
        (custodian, log_key): (&CustodianId, &SigningKey),
        chats: &ChatHomes,
        recipient: &RecipientPublic,
        rng: &mut dyn CryptoRng,
    ) -> Result<Self, SealError> {
        let mut json = serde_json::to_vec(chats).expect("it consists of ids and names");
        json.resize(json.len().next_multiple_of(PADDED_BYTES), b' ');
        let info = chats_info(of.0, custodian, of.1);
        let (encapsulated, sealed) = seal_parts(recipient, &info, &json, rng)?;
        let mut out = Self {
            custodian: custodian.clone(),
            encapsulated: STANDARD.encode(encapsulated),
            sealed: STANDARD.encode(sealed),
            signature: String::new(),
        };
        out.signature = STANDARD.encode(log_key.sign(&out.signed_bytes(of)));
        Ok(out)
    }

    fn signed_bytes(&self, (deployment, order): OrderRef<'_>) -> Vec<u8> {
        let Self { custodian, encapsulated, sealed, signature: _ } = self;
        signed(labels::SIGN_ORDER_CHATS, &(deployment, custodian, order, encapsulated, sealed))
    }

    /// Whether the custodian with this log key signed it for the order.
    pub fn is_by(&self, of: OrderRef<'_>, log_key: &[u8; 32]) -> bool {
        STANDARD.decode(&self.signature).is_ok_and(|signature| {
            check_signature(log_key, &self.signed_bytes(of), &signature, &self.custodian).is_ok()
        })
    }

    fn open(&self, of: OrderRef<'_>, key: &RecipientKey) -> Option<ChatHomes> {
        let [encapsulated, sealed] = [&self.encapsulated, &self.sealed].map(|t| STANDARD.decode(t));
        let info = chats_info(of.0, &self.custodian, of.1);
        let json = open_parts(key, &encapsulated.ok()?, &info, &sealed.ok()?).ok()?;
        serde_json::from_slice(&json).ok()
    }
}

/// What a recipient knows about the custodians, from the charter and their descriptors.
#[derive(Clone, Copy, Debug)]
pub struct Custodians<'a> {
    pub log_keys: &'a BTreeMap<CustodianId, [u8; 32]>,
    /// The charter's policy and its former ones.
    pub policies: &'a [Policy],
}

/// The chats that each home has to deliver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Duties {
    /// The custodians whose lists count.
    pub custodians: BTreeSet<CustodianId>,
    pub due: BTreeMap<HomeId, BTreeSet<ChatId>>,
    /// Everything that any one custodian lists.
    listed: BTreeSet<(ChatId, HomeId)>,
}

/// The custodians with a valid list, who satisfy no policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too few custodians have signed the list of the order's chats: {}", self.names())]
pub struct TooFewLists(pub BTreeSet<CustodianId>);

impl TooFewLists {
    fn names(&self) -> String {
        let names = Vec::from_iter(self.0.iter().map(CustodianId::as_str));
        if names.is_empty() { "none".into() } else { names.join(", ") }
    }
}

impl Duties {
    /// Opens and compares the lists. Fails unless valid ones of a quorum are among them.
    ///
    /// A chat is due unless the custodians that do not list it can block its release. So no single
    /// custodian hides a chat, and a home gains nothing by leaving lists out.
    pub fn of_lists<'a>(
        of: OrderRef<'_>,
        lists: impl IntoIterator<Item = &'a SealedChats>,
        Custodians { log_keys, policies }: Custodians<'_>,
        key: &RecipientKey,
    ) -> Result<Self, TooFewLists> {
        let mut out = Self::default();
        let mut named_by = BTreeMap::<_, BTreeSet<CustodianId>>::new();
        for list in lists {
            let is_signed = log_keys.get(&list.custodian).is_some_and(|key| list.is_by(of, key));
            let Some(chats) = is_signed.then(|| list.open(of, key)).flatten() else { continue };
            out.custodians.insert(list.custodian.clone());
            for chat in chats {
                named_by.entry(chat).or_default().insert(list.custodian.clone());
            }
        }
        let quorate = Vec::from_iter(policies.iter().filter(|p| p.satisfied_by(&out.custodians)));
        if quorate.is_empty() {
            return Err(TooFewLists(out.custodians));
        }
        for ((chat, home), by) in named_by {
            let denied = &out.custodians - &by;
            if quorate.iter().any(|policy| policy.satisfied_by(&(&policy.custodians() - &denied))) {
                out.due.entry(home.clone()).or_default().insert(chat);
            }
            out.listed.insert((chat, home));
        }
        Ok(out)
    }

    /// Whether content of `chat` may come from `home`. Any other home could have invented it.
    pub fn allows(&self, home: &HomeId, chat: &ChatId) -> bool {
        let mut owners = self.due.iter().filter(|(_, chats)| chats.contains(chat)).peekable();
        match owners.peek() {
            Some(_) => owners.any(|(owner, _)| owner == home),
            None => self.listed.contains(&(*chat, home.clone())),
        }
    }

    /// Returns the chats that a custodian lists, but that are neither due nor `delivered`.
    pub fn disputed(&self, delivered: &BTreeMap<HomeId, BTreeSet<ChatId>>) -> BTreeSet<ChatId> {
        let listed = BTreeSet::from_iter(self.listed.iter().map(|(chat, _)| *chat));
        &listed - &self.due.values().chain(delivered.values()).flatten().copied().collect()
    }

    /// Returns the chats that are due from each home, and not among those that it `delivered`.
    pub fn missing(
        &self,
        delivered: &BTreeMap<HomeId, BTreeSet<ChatId>>,
    ) -> BTreeMap<HomeId, BTreeSet<ChatId>> {
        let mut out = self.due.clone();
        out.retain(|home, chats| {
            chats.retain(|chat| delivered.get(home).is_none_or(|own| !own.contains(chat)));
            !chats.is_empty()
        });
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{Secret, Structure};
    use rand::SeedableRng;
    use rand_chacha::ChaCha20Rng;

    const OF: OrderRef<'static> = (&DeploymentId([1; 16]), &OrderId([2; 32]));
    const NAMES: [&str; 3] = ["ch", "is", "sg"];
    const BOTH: [(u8, &str); 2] = [(1, "ae"), (2, "us")];

    fn recipient() -> RecipientKey {
        RecipientKey::from_seed(&Secret::take(&mut [3; 32]))
    }
    fn custodian(name: &str) -> (CustodianId, SigningKey) {
        let key = SigningKey::from_seed(&Secret::take(&mut [name.as_bytes()[0]; 32]));
        (CustodianId::new(name).unwrap(), key)
    }
    fn home(name: &str) -> HomeId {
        HomeId::new(name).unwrap()
    }
    fn chats(all: &[(u8, &str)]) -> BTreeMap<HomeId, BTreeSet<ChatId>> {
        all.iter().map(|(chat, at)| (home(at), [ChatId([*chat; 32])].into())).collect()
    }

    fn list_for(of: OrderRef<'_>, name: &str, chats: &[(u8, &str)]) -> SealedChats {
        let chats = chats.iter().map(|(chat, at)| (ChatId([*chat; 32]), home(at))).collect();
        let ((id, key), rng) = (custodian(name), &mut ChaCha20Rng::seed_from_u64(1));
        SealedChats::new(of, (&id, &key), &chats, &recipient().public(), rng).unwrap()
    }
    fn list(name: &str, chats: &[(u8, &str)]) -> SealedChats {
        list_for(OF, name, chats)
    }

    /// Judges lists under a policy of two of three.
    fn duties(lists: &[SealedChats]) -> Result<Duties, TooFewLists> {
        let log_keys = NAMES.map(custodian).map(|(id, key)| (id, key.public())).into();
        let children = NAMES.map(|name| Structure::Leaf(custodian(name).0)).into();
        let policy =
            Policy::new(Structure::Gate { threshold: 2, children }, BTreeMap::clone(&log_keys));
        let custodians = Custodians { log_keys: &log_keys, policies: &[policy.unwrap()] };
        Duties::of_lists(OF, lists, custodians, &recipient())
    }

    #[test]
    fn a_result_is_complete_once_each_home_has_delivered_its_own_chats() {
        let duties = duties(&[list("ch", &BOTH), list("is", &BOTH)]).unwrap();
        assert_eq!(duties.missing(&chats(&BOTH[..1])), chats(&BOTH[1..]));
        assert_eq!(duties.missing(&chats(&[(2, "ae"), (1, "us")])), chats(&BOTH));
        assert!(duties.missing(&chats(&BOTH)).is_empty());
        let allowed = [1, 2, 3].map(|chat| duties.allows(&home("ae"), &ChatId([chat; 32])));
        assert_eq!(allowed, [true, false, false]);
    }

    #[test]
    fn a_home_cannot_change_repeat_or_leave_out_lists() {
        let honest = list("ch", &BOTH);
        let shorter = SealedChats { sealed: list("is", &BOTH[..1]).sealed, ..list("is", &BOTH) };
        let renamed = SealedChats { custodian: custodian("is").0, ..honest.clone() };
        let other_order = list_for((OF.0, &OrderId([9; 32])), "is", &BOTH[..1]);
        for second in [honest.clone(), shorter, renamed, other_order, list("xx", &[])] {
            let why = duties(&[honest.clone(), second]).unwrap_err().to_string();
            assert!(why.starts_with("too few") && why.ends_with(": ch"), "{why}");
        }
    }

    #[test]
    fn one_custodian_neither_hides_a_chat_nor_moves_it_to_another_home() {
        let hidden = duties(&[list("ch", &BOTH), list("is", &BOTH[..1])]).unwrap();
        assert_eq!(hidden.due, chats(&BOTH));
        let lie = list("sg", &[(1, "ae"), (2, "ae"), (3, "us")]);
        let moved = duties(&[list("ch", &BOTH), list("is", &BOTH), lie]).unwrap();
        assert_eq!(moved.due, chats(&BOTH));
        assert_eq!(moved.disputed(&chats(&BOTH)), [ChatId([3; 32])].into());
        assert_eq!(hidden.disputed(&chats(&[])), [].into());
        assert!(!moved.allows(&home("ae"), &ChatId([2; 32])));
    }

    #[test]
    fn the_size_of_a_short_list_does_not_count_its_chats() {
        assert_eq!(list("ch", &[]).sealed.len(), list("ch", &BOTH).sealed.len());
    }
}
