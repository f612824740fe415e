//! Splitting and combining along an access structure.
//!
//! A gate's secret is the constant term of its polynomial. Child *i* (from 1, in canonical order)
//! gets the value at x = *i*, and splits it again if it is a gate. A failure domain therefore
//! counts once, however many of its members answer (Benaloh and Leichter, CRYPTO '88, with
//! threshold gates).

use super::flat::{Polynomial, ThresholdError, ValidThreshold, lagrange_at_zero};
use super::gf256::{BLOCK_BYTES, Block};
use crate::types::{CustodianId, DataKey, Secret, Share, Structure};
use rand_core::CryptoRng;
use std::collections::BTreeSet;

/// Bounds the recursion for any tree. Policies have a lower limit.
pub const GATES_DEPTH_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SharingError {
    #[error("the access structure has an invalid gate: {0}")]
    Threshold(#[from] ThresholdError),
    #[error("the access structure is one custodian alone, who would hold the whole key")]
    BareLeaf,
    #[error("the access structure is more than {GATES_DEPTH_MAX} gates deep")]
    TooDeep,
    #[error("custodian {0} appears twice in the access structure")]
    CustodianTwice(CustodianId),
    #[error("no share was given")]
    Empty,
    #[error("two shares were given for custodian {0}; give each once")]
    DuplicateShare(CustodianId),
    #[error("a share was given for {0}, which is not in this access structure")]
    UnknownCustodian(CustodianId),
    #[error("the shares of {} do not satisfy the access structure; ask further custodians", names(.have))]
    TooFew { have: BTreeSet<CustodianId> },
}

fn names(set: &BTreeSet<CustodianId>) -> String {
    set.iter().map(CustodianId::as_str).collect::<Vec<_>>().join(", ")
}

/// Splits `key` into one share per leaf of `structure`, in canonical order.
///
/// Randomness is consumed gate by gate from the root down, 32 bytes per coefficient.
///
/// # Errors
/// If the structure is invalid, which that of a [`Policy`](crate::policy::Policy) never is.
pub fn split<R: CryptoRng + ?Sized>(
    structure: &Structure,
    key: &DataKey,
    rng: &mut R,
) -> Result<Vec<(CustodianId, Share)>, SharingError> {
    let leaves = check(structure)?;
    let mut out = Vec::with_capacity(leaves);
    let mut secret = Block::default();
    secret.load(key.expose());
    deal(structure, &secret, rng, &mut out);
    Ok(out)
}

fn deal<R: CryptoRng + ?Sized>(
    node: &Structure,
    secret: &Block,
    rng: &mut R,
    out: &mut Vec<(CustodianId, Share)>,
) {
    match node {
        Structure::Leaf(id) => {
            let mut bytes = [0u8; BLOCK_BYTES];
            secret.store(&mut bytes);
            // `take` wipes `bytes`.
            out.push((id.clone(), Share(Secret::take(&mut bytes))));
        }
        Structure::Gate { threshold, children } => {
            let polynomial = Polynomial::draw(*threshold, secret, rng);
            let mut value = Block::default();
            for (x, child) in (1..=u8::MAX).zip(children) {
                polynomial.at(x, &mut value);
                deal(child, &value, rng, out);
            }
        }
    }
}

/// Recovers a data key from shares whose commitments the caller has checked.
///
/// Each gate uses its first available children in canonical order and ignores the rest.
///
/// # Errors
/// For an invalid structure, an unknown or repeated custodian, or too few shares.
pub fn combine(
    structure: &Structure,
    shares: &[(CustodianId, &Share)],
) -> Result<DataKey, SharingError> {
    check(structure)?;
    if shares.is_empty() {
        return Err(SharingError::Empty);
    }
    for (i, (id, _)) in shares.iter().enumerate() {
        if shares[..i].iter().any(|(earlier, _)| earlier == id) {
            return Err(SharingError::DuplicateShare(id.clone()));
        }
        if !contains(structure, id) {
            return Err(SharingError::UnknownCustodian(id.clone()));
        }
    }
    let mut secret = Block::default();
    if !recover(structure, shares, &mut secret) {
        return Err(SharingError::TooFew {
            have: shares.iter().map(|(id, _)| id.clone()).collect(),
        });
    }
    let mut bytes = [0u8; BLOCK_BYTES];
    secret.store(&mut bytes);
    // `take` wipes `bytes`.
    Ok(DataKey(Secret::take(&mut bytes)))
}

/// Writes the node's value and returns `true` if the shares determine it.
fn recover(node: &Structure, shares: &[(CustodianId, &Share)], value: &mut Block) -> bool {
    match node {
        Structure::Leaf(id) => {
            let share = shares.iter().find(|(have, _)| have == id);
            if let Some((_, share)) = share {
                value.load(share.expose());
            }
            share.is_some()
        }
        Structure::Gate { threshold, children } => {
            let needed = usize::from(*threshold);
            let mut xs = Vec::with_capacity(needed);
            // Never grown past its capacity: growing would leave copies behind.
            let mut terms: Vec<(u8, Block)> = Vec::with_capacity(needed);
            for (x, child) in (1..=u8::MAX).zip(children) {
                if xs.len() == needed {
                    break;
                }
                if terms.len() == xs.len() {
                    terms.push((0, Block::default()));
                }
                if recover(child, shares, &mut terms[xs.len()].1) {
                    xs.push(x);
                }
            }
            if xs.len() < needed {
                return false;
            }
            for (term, weight) in terms.iter_mut().zip(lagrange_at_zero(&xs)) {
                term.0 = weight;
            }
            value.weighted_sum(&terms);
            true
        }
    }
}

fn contains(node: &Structure, id: &CustodianId) -> bool {
    match node {
        Structure::Leaf(leaf) => leaf == id,
        Structure::Gate { children, .. } => children.iter().any(|child| contains(child, id)),
    }
}

/// Checks the structure and counts its leaves.
fn check(structure: &Structure) -> Result<usize, SharingError> {
    if matches!(structure, Structure::Leaf(_)) {
        return Err(SharingError::BareLeaf);
    }
    let mut seen = Vec::new();
    check_node(structure, GATES_DEPTH_MAX, &mut seen)?;
    seen.sort_unstable();
    match seen.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(SharingError::CustodianTwice(pair[0].clone())),
        None => Ok(seen.len()),
    }
}

fn check_node<'a>(
    node: &'a Structure,
    gates_left: usize,
    seen: &mut Vec<&'a CustodianId>,
) -> Result<(), SharingError> {
    match node {
        Structure::Leaf(id) => seen.push(id),
        Structure::Gate { threshold, children } => {
            ValidThreshold::new(usize::from(*threshold), children.len())?;
            let gates_left = gates_left.checked_sub(1).ok_or(SharingError::TooDeep)?;
            for child in children {
                check_node(child, gates_left, seen)?;
            }
        }
    }
    Ok(())
}
