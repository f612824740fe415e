//! What tells this cluster from the other clusters of its home. No backup contains it.

use crate::rows::{Incarnation, KvResult, table};
use quorate_core::types::kv::KvRead;
use quorate_protocol::takeover::{ClusterId, Takeover};

impl Incarnation {
    pub fn read(kv: &dyn KvRead) -> KvResult<Self> {
        Ok(table::INCARNATION.get(kv, ())?.unwrap_or_default())
    }

    pub fn id(&self) -> Option<ClusterId> {
        self.token.map(|token| token.id())
    }

    /// Whether a confirmed takeover replaces this cluster. A replayed older one does not.
    pub fn is_replaced_by(&self, confirmed: &Takeover) -> bool {
        Some(confirmed.cluster) != self.id() && confirmed.number >= self.won
    }

    /// Whether another cluster has won since this one last tried.
    pub fn has_lost_to(&self, confirmed: &Takeover) -> bool {
        Some(confirmed.cluster) != self.id() && (1..=confirmed.number).contains(&self.claimed)
    }

    pub(crate) fn merge(self, other: Self) -> Self {
        let (claimed, won) = (self.claimed.max(other.claimed), self.won.max(other.won));
        Self { token: self.token.or(other.token), claimed, won }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::HomeId;
    use quorate_protocol::takeover::ClusterToken;

    fn confirmed(number: u64, token: u8) -> Takeover {
        let (home, cluster) = (HomeId::new("ae").unwrap(), ClusterToken([token; 32]).id());
        Takeover { home, number, cluster, is_confirmed: true }
    }

    #[test]
    fn only_a_later_takeover_of_another_cluster_replaces_this_one() {
        let first = Incarnation::default();
        assert!(first.is_replaced_by(&confirmed(1, 7)) && !first.has_lost_to(&confirmed(1, 7)));
        let own = Incarnation { token: Some(ClusterToken([1; 32])), claimed: 4, won: 2 };
        for (number, token, expected) in [
            (1, 7, (false, false)),
            (3, 7, (true, false)),
            (4, 7, (true, true)),
            (4, 1, (false, false)),
        ] {
            let other = confirmed(number, token);
            assert_eq!((own.is_replaced_by(&other), own.has_lost_to(&other)), expected, "{number}");
        }
    }
}
