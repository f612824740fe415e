//! Formats policies, as in `any 3 of br, ch, eu(any 1 of de, nl), is, sg`.

use super::sets::Set;
use crate::types::Structure;
use std::collections::BTreeMap;

/// Names of inner gates, found by the custodians below them.
pub(super) type GateNames = BTreeMap<Set, String>;

pub(super) fn in_words(node: &Structure, names: &GateNames) -> String {
    let describe_child = |child: &Structure| match child {
        Structure::Leaf(id) => id.to_string(),
        gate => {
            let below: Set = gate.leaves().into_iter().cloned().collect();
            format!("{}({})", names.get(&below).map_or("", String::as_str), in_words(gate, names))
        }
    };
    match node {
        Structure::Leaf(id) => id.to_string(),
        Structure::Gate { threshold, children } => {
            let children: Vec<_> = children.iter().map(describe_child).collect();
            format!("any {threshold} of {}", children.join(", "))
        }
    }
}

pub(super) fn set_in_words(set: &Set) -> String {
    if set.is_empty() {
        return "nobody".into();
    }
    let names: Vec<&str> = set.iter().map(crate::types::CustodianId::as_str).collect();
    names.join(", ")
}
