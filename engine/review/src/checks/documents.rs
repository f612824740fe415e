//! Matches executed disclosure orders with the legal documents behind them.

use super::log::LogView;
use crate::finding::{Code, Notes};
use crate::input::{Files, read_json};
use quorate_authz::officers::DocumentHash;
use quorate_authz::orders::Order;
use quorate_core::types::{CustodianId, OrderId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Name of the file that lists the archived [`Document`]s.
pub const DOCUMENTS: &str = "documents.json";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Document {
    /// BLAKE3 of the file.
    pub hash: DocumentHash,
    pub name: String,
}

/// Summary of a signed disclosure order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderView {
    pub order: OrderId,
    pub issuer: String,
    pub legal_basis: String,
    pub from_ms: WallMs,
    /// Exclusive.
    pub to_ms: WallMs,
    pub chats: u64,
    pub accounts: u64,
    pub document: DocumentHash,
    /// Name of the archived file that has the hash `document`.
    pub kept: Option<String>,
}

pub(crate) fn orders(
    files: &dyn Files,
    signed_orders: BTreeMap<OrderId, Order>,
    logs: &BTreeMap<CustodianId, LogView>,
    notes: &mut Notes,
) -> Vec<OrderView> {
    let kept: Option<Vec<Document>> = notes.ok("documents", read_json(files, DOCUMENTS)).flatten();
    let mut out = Vec::with_capacity(signed_orders.len());
    for (id, order) in signed_orders {
        let same = |d: &&Document| d.hash == order.document_hash;
        let found = kept.iter().flatten().find(same).map(|d| d.name.clone());
        let executed = |log: &LogView| log.tally.orders.get(&id).is_some_and(|o| o.keys > 0);
        let by = logs.iter().filter(|(_, log)| executed(log));
        // The check applies only if the auditor provided documents.
        for (custodian, _) in by.filter(|_| kept.is_some() && found.is_none()) {
            let what =
                format!("document {} of executed order {id} is missing", order.document_hash);
            notes.found.add(Code::OrderDocumentMissing, custodian.as_str(), Vec::new(), what);
        }
        out.push(OrderView {
            order: id,
            issuer: order.issuer,
            legal_basis: order.legal_basis,
            from_ms: order.scope.from_ms,
            to_ms: order.scope.to_ms,
            chats: order.scope.chats.len() as u64,
            accounts: order.scope.accounts.len() as u64,
            document: order.document_hash,
            kept: found,
        });
    }
    out
}
