//! Sends possession checks, and reads decoys to verify the answers.
//!
//! Decoys are ordinary chats of the auditor's account. They are read only after all answers have
//! arrived, with the usual reason `read`. Logs do not identify them, but an exported bundle does,
//! because it contains the results.

use super::client::LogClient;
use super::collect::gap;
use super::files::Dir;
use super::key::AuditorKey;
use super::logs::Logs;
use quorate_client::client::Client;
use quorate_client::exit::Failure;
use quorate_client::now_ms;
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, Dates, HomeId, KeyId};
use quorate_log::HexBytes;
use quorate_platform::join_few;
use quorate_protocol::api::drills::ShareAnswer;
use quorate_protocol::api::drills::{Drilled, PostDrill};
use quorate_protocol::peer::KEYS_PER_REQUEST_MAX;
use quorate_protocol::possession::{PossessionAnswer, PossessionRequest};
use quorate_review::{
    ANSWERS_PER_FILE, Check, DecoyShare, HeldKey, Inconclusive, PossessionReport, possession_file,
};
use quorate_terminal::progress::Progress;
use rand::seq::SliceRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Sets of custodians to try in order to get one custodian's shares.
const READINGS_MAX: usize = 4;

/// Selects all decoy keys and `sample` other keys (all if `None`), in random order.
pub fn chosen(
    held: Vec<HeldKey>,
    decoys: &BTreeSet<ChatId>,
    sample: Option<usize>,
) -> Vec<HeldKey> {
    let is_decoy = |k: &HeldKey| k.chat.is_some_and(|chat| decoys.contains(&chat));
    let (mut out, mut rest): (Vec<_>, Vec<_>) = held.into_iter().partition(is_decoy);
    rest.shuffle(&mut rand::rng());
    rest.truncate(sample.unwrap_or(usize::MAX));
    out.extend(rest);
    out.shuffle(&mut rand::rng());
    out
}

pub struct PossessionCheck {
    nonce: HexBytes<32>,
    answers: Vec<PossessionAnswer>,
    /// Why custodians did not answer, or homes did not read their decoys.
    pub missing: Vec<Inconclusive>,
}

/// Asks every custodian to prove possession of its shares of `keys`.
pub async fn ask(
    logs: &Logs,
    key: &Arc<AuditorKey>,
    keys: &[HeldKey],
    progress: &Progress,
) -> Result<PossessionCheck, Failure> {
    let nonce = HexBytes(rand::random());
    let mut clients = Vec::new();
    for place in logs.places.values() {
        clients.push(LogClient::new(place, logs.deployment, Some(key.clone()))?);
    }
    let asked = clients.iter().map(|client| async move {
        let place = &client.place;
        let own = keys.iter().filter(|k| k.by.contains(&place.custodian));
        let own: Vec<KeyId> = own.map(|k| k.key).collect();
        let (mut answers, mut failed) = (Vec::new(), None);
        for keys in own.chunks(KEYS_PER_REQUEST_MAX) {
            let keys = keys.to_vec();
            let count = keys.len() as u64;
            match client.possession(&PossessionRequest { nonce, keys }).await {
                Ok(answer) => answers.push(answer),
                Err(e) => {
                    failed = Some(gap(Check::Possession, place.custodian.as_str(), &e));
                    break;
                }
            }
            progress.advance(count, count);
        }
        (answers, failed)
    });
    let mut out = PossessionCheck { nonce, answers: Vec::new(), missing: Vec::new() };
    for (answers, failed) in join_few(asked).await {
        out.answers.extend(answers);
        out.missing.extend(failed);
    }
    Ok(out)
}

type Shares = BTreeMap<(CustodianId, KeyId), DecoyShare>;

/// Ranks results by how conclusive they are, so that the best of several reads is kept.
fn weight(share: &DecoyShare) -> u8 {
    match (share.answer, share.proof) {
        (_, Some(_)) => 4,
        (ShareAnswer::False | ShareAnswer::Lost, _) => 3,
        (ShareAnswer::Good, None) => 2,
        (ShareAnswer::Refused | ShareAnswer::Frozen, _) => 1,
        (ShareAnswer::Unreachable, _) => 0,
    }
}

fn record_shares(shares: &mut Shares, home: &HomeId, drilled: &Drilled) -> Result<(), Failure> {
    let malformed = |e: String| Failure::bad_answer(e);
    for key in &drilled.keys {
        for share in &key.shares {
            let proof = share.proof.as_ref().map(|text| {
                let mut out = [0; 32];
                let read = hex::decode_to_slice(text, &mut out);
                read.map(|()| HexBytes(out)).map_err(|e| malformed(e.to_string()))
            });
            let new = DecoyShare {
                home: home.clone(),
                custodian: share.custodian.clone(),
                key: key.key,
                generation: key.generation,
                answer: share.answer,
                proof: proof.transpose()?,
            };
            let old = shares.entry((share.custodian.clone(), key.key)).or_insert(new.clone());
            if weight(&new) > weight(old) {
                *old = new;
            }
        }
    }
    Ok(())
}

impl PossessionCheck {
    /// Reads the decoys until every custodian has released its shares or has failed to.
    pub async fn read_decoys(
        &self,
        (home, client): (&HomeId, &Client),
        decoys: &BTreeSet<ChatId>,
        policies: &[Policy],
        ended: &BTreeSet<CustodianId>,
    ) -> Result<Vec<DecoyShare>, Failure> {
        // Decoys stay for years, and hold nothing secret.
        let client = client.with_old(&Vec::from_iter(decoys.iter().copied()), Dates::ALL);
        let mut shares = Shares::new();
        let mut left: BTreeSet<CustodianId> =
            policies.iter().flat_map(Policy::custodians).collect();
        let mut sets: Vec<BTreeSet<CustodianId>> =
            policies.iter().flat_map(Policy::minimal_authorised_sets).collect();
        sets.retain(|set| set.is_disjoint(ended));
        sets.shuffle(&mut rand::rng());
        while let Some(next) = left.pop_first() {
            for set in sets.iter().filter(|s| s.contains(&next)).take(READINGS_MAX) {
                let asked = PostDrill {
                    custodians: set.iter().map(ToString::to_string).collect(),
                    drill: false,
                    nonce: Some(hex::encode(self.nonce.0)),
                };
                for chat in decoys {
                    let drilled = client.drill(&chat.to_string(), &asked).await?;
                    record_shares(&mut shares, home, &drilled)?;
                }
                let is_conclusive = |c: &CustodianId| {
                    let own = || shares.iter().filter(|((of, _), _)| of == c);
                    own().next().is_some() && own().all(|(_, share)| weight(share) >= 3)
                };
                left.retain(|c| !is_conclusive(c));
                if is_conclusive(&next) {
                    break;
                }
            }
        }
        Ok(shares.into_values().collect())
    }

    /// Stores the answers in `dir`, and sets those of the previous check aside.
    pub fn keep(self, dir: &Dir, decoys: Vec<DecoyShare>) -> Result<(), Failure> {
        let empty = PossessionReport { made_ms: now_ms(), ..PossessionReport::default() };
        let file = |answers: &[_]| PossessionReport { answers: answers.to_vec(), ..empty.clone() };
        let mut files = self.answers.chunks(ANSWERS_PER_FILE).map(file);
        let mut first = files.next().unwrap_or_else(|| file(&[]));
        (first.decoys, first.missing) = (decoys, self.missing);
        dir.series(possession_file).iter().try_for_each(|name| dir.set_aside(name))?;
        dir.write_series(possession_file, [first].into_iter().chain(files))?;
        super::collect::record_inputs(dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(n: u8, chat: u8) -> HeldKey {
        HeldKey { key: KeyId([n; 16]), chat: Some(ChatId([chat; 32])), by: BTreeSet::new() }
    }

    #[test]
    fn decoys_are_always_among_the_keys_and_the_others_are_a_sample() {
        let all: Vec<HeldKey> = (0..100).map(|n| held(n, n / 2)).collect();
        let decoys = BTreeSet::from([ChatId([3; 32])]);
        let some = chosen(all.clone(), &decoys, Some(10));
        let of = |keys: &[HeldKey]| -> BTreeSet<KeyId> { keys.iter().map(|k| k.key).collect() };
        assert_eq!(of(&some).len(), 12);
        assert!(of(&some).is_superset(&of(&all[6..8])));
        // The position of a decoy does not reveal it.
        let first = |_| chosen(all.clone(), &decoys, Some(10))[0].chat;
        assert!((0..50).map(first).any(|chat| chat != Some(ChatId([3; 32]))));
        assert_eq!(of(&chosen(all.clone(), &decoys, None)), of(&all));
    }
}
