//! Access structures: trees of thresholds whose leaves are custodians.

use super::CustodianId;
use serde::{Deserialize, Serialize};

/// An access structure, which `policy` validates and `sharing` splits keys along.
///
/// In canonical form, each custodian appears once and children are sorted by their smallest
/// custodian id. Child *i* (from 1) gets the gate's polynomial at x = *i*.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Structure {
    /// One custodian's share.
    Leaf(CustodianId),
    /// Satisfied when `threshold` of its at most 255 children are.
    Gate { threshold: u8, children: Vec<Structure> },
}

impl Structure {
    /// The custodians in canonical order.
    pub fn leaves(&self) -> Vec<&CustodianId> {
        match self {
            Structure::Leaf(id) => vec![id],
            Structure::Gate { children, .. } => {
                children.iter().flat_map(Structure::leaves).collect()
            }
        }
    }
}
