//! The deletions that a chat's recent epochs wait for, and a device's check of them.
//!
//! A `rekey` statement opens keys to the home while the device is offline. So a device signs one
//! unasked only for a deletion that it has signed itself, or that custodians confirm.

use super::proof::signed_mandate;
use crate::api::registry;
use crate::erasure::DeletionConfirmation;
use quorate_authz::chain::{Assurance, Names, STATEMENT_AHEAD_MS_MAX, assurance};
use quorate_authz::deletion::{DeletionScope, ERASURE_LIFE_MS, Mandate};
use quorate_authz::periods::CustodianKeys;
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, DeploymentId, DeviceId, HomeId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A deletion whose content is hidden, while its key waits for a `rekey` statement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnfinishedDeletion {
    pub statement: registry::Statement,
    /// From the custodians that have answered, and have accepted it (`docs/format.md`).
    pub confirmations: Vec<DeletionConfirmation>,
}

/// `GET /v1/chats/{chat}/unfinished-deletions`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnfinishedDeletionList {
    #[schema(max_items = 8)]
    pub deletions: Vec<UnfinishedDeletion>,
}

operation! {
    /// List the deletions that a chat's recent epochs wait for, with the custodians' confirmations.
    ListUnfinishedDeletions "unfinished_deletions" GET "/v1/chats/{chat}/unfinished-deletions" {
        /// Chat id, 64 hex characters
        chat: ChatId,
    }
    tag: "deletions",
    grant: Read, |o| vec![o.chat],
    reply: 200 UnfinishedDeletionList, "The deletions",
}

/// What a device knows without its home, when it decides whether to finish a deletion.
#[derive(Clone, Copy, Debug)]
pub struct DeletionFinisher<'a> {
    pub deployment: &'a DeploymentId,
    pub home: &'a HomeId,
    pub chat: ChatId,
    pub device: DeviceId,
    /// The device's own time. A home can set a corrected clock back.
    pub now_ms: WallMs,
    pub log_keys: &'a BTreeMap<CustodianId, CustodianKeys>,
    /// The present policy and the former ones.
    pub policies: &'a [Policy],
    pub lost: &'a Names,
}

impl UnfinishedDeletion {
    /// Returns the deletion if it justifies a `rekey`. The caller must sign only once for it.
    pub fn verify(&self, by: &DeletionFinisher<'_>) -> Option<Mandate> {
        let mandate = signed_mandate(&self.statement, by.deployment)?;
        let d = mandate.deletion();
        // Otherwise each `rekey` would justify the next one.
        let is_cause = d.what != DeletionScope::Rekey
            && (&d.deployment, &d.home, d.chat) == (by.deployment, by.home, by.chat)
            && d.begins_ms() <= by.now_ms.saturating_add(STATEMENT_AHEAD_MS_MAX)
            && by.now_ms < d.at_ms.saturating_add(ERASURE_LIFE_MS);
        let is_confirmed = || {
            let is_valid = |c: &&DeletionConfirmation| {
                let period = by.log_keys.get(&c.custodian).and_then(|keys| keys.present.as_ref());
                (c.chat, c.deletion) == (by.chat, mandate.id())
                    && period.is_some_and(|of| c.verify(by.deployment, &of.log_key.0).is_ok())
            };
            let signers = self.confirmations.iter().filter(is_valid).map(|c| c.custodian.clone());
            assurance(by.policies, by.lost, &signers.collect()) != Assurance::Unknown
        };
        let is_justified = is_cause && (d.device == by.device || is_confirmed());
        is_justified.then_some(mandate)
    }
}
