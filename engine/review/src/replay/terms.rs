//! Compares the date and the rounds of each key between the logs.
//!
//! A release is judged by the terms in its own log, so a custodian could log a later date to
//! release an old key unnoticed. An honest home seals the same terms into all shares of a key.

use super::ReplayedLogs;
use crate::finding::{Code, Findings, names};
use crate::words::counted;
use std::collections::BTreeSet;

/// Reports each custodian that has terms which most holders of that key do not have.
pub(crate) fn compare(logs: &ReplayedLogs<'_>, found: &mut Findings) {
    for (custodian, (log, _)) in logs {
        for home in &log.homes {
            let (mut keys, mut others) = (Vec::new(), BTreeSet::new());
            for (key, share) in log.shares_of(home) {
                let Some(own) = share.terms else { continue };
                let holders = logs.iter().filter_map(|(name, (other, _))| {
                    Some((*name, other.share_of(home, key)?.terms?))
                });
                let (same, differing): (Vec<_>, Vec<_>) = holders.partition(|held| held.1 == own);
                if same.len() <= differing.len() {
                    keys.push(*key);
                    others.extend(differing.into_iter().map(|(name, _)| name.clone()));
                }
            }
            let Some(first) = keys.first() else { continue };
            let (count, others) = (counted(keys.len(), "key"), names(&others));
            let what = format!(
                "it logged other dates or rounds than {others} for {count} (home {home}, first: {first})"
            );
            found.add_about(Code::TermsDiffer, custodian.as_str(), &keys, what);
        }
    }
}
