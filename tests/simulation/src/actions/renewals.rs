//! Renews what would expire while the clocks jump.

use super::AUTHORITIES;
use super::operators::AUDITOR;
use super::waiting::{DEVICE_LIFE_MS, end_incidents};
use crate::deployment::{DAY_MS, DIR, MINUTE_MS, SECOND_MS};
use crate::machine::now_ms;
use crate::violation::Invariant;
use crate::world::World;

const CERTIFICATE_LIFE_MS: u64 = 85 * DAY_MS;
const STATEMENT_KEY_LIFE_MS: u64 = 330 * DAY_MS;

/// Renews the credentials if the devices would expire within `ms`.
pub(super) fn renew_if_due(w: &mut World, ms: u64) {
    if now_ms() + ms >= w.model.devices_renewed_ms + DEVICE_LIFE_MS {
        end_incidents(w);
        renew(w, DEVICE_LIFE_MS);
    }
}

/// Renews the credentials of people and authorities that would expire within `ms`.
///
/// Nodes must renew their own certificates.
pub(super) fn renew(w: &mut World, ms: u64) {
    let is_due = |renewed_ms: &mut u64, life_ms: u64| {
        (*renewed_ms + life_ms < now_ms() + ms + 5 * DAY_MS)
            .then(|| *renewed_ms = now_ms())
            .is_some()
    };
    let clusters = [w.custodians(), w.homes()].concat();
    let mut replies = Vec::new();
    if is_due(&mut w.model.operators_renewed_ms, CERTIFICATE_LIFE_MS) {
        replies.extend(
            clusters.iter().map(|name| w.insist(|w| w.as_company(name, "person renew operator"))),
        );
        w.tell("the operators' certificates are renewed");
    }
    if is_due(&mut w.model.statement_keys_renewed_ms, STATEMENT_KEY_LIFE_MS) {
        replies
            .extend(AUTHORITIES.map(|name| {
                w.insist(|w| w.quorate(format!("identity rotate --dir {DIR}/{name}")))
            }));
        w.run_for(10 * SECOND_MS);
        w.wait_for_calm(MINUTE_MS);
        // The users read the descriptors in a home's directory, which this updates.
        replies.extend(
            w.homes().into_iter().map(|home| w.insist(|w| w.as_company(home, "setup push"))),
        );
        w.tell("the authorities rotate their statement keys");
    }
    w.model.devices_renewed_ms = now_ms();
    let active =
        w.model.users.iter().filter(|user| user.is_active).map(|user| user.keystore.clone());
    for keystore in Vec::from_iter(active.chain([format!("{DIR}/keystores/{AUDITOR}")])) {
        replies.push(w.insist(|w| w.quorate(format!("--keystore {keystore} device renew"))));
    }
    if let Some(reply) = replies.iter().find(|reply| !reply.is_done) {
        w.violate(Invariant::Progress, None, format!("a renewal fails: {}", reply.last_line()));
    }
}
