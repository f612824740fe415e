//! A raft [`Group`] as a shard.

use crate::error::{OperationError, Result, not_done};
use crate::shard::{Leading, Members, Proposed, ShardGroup};
use futures::future::BoxFuture;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::NodeId;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_http::home_api::HomeError;
use quorate_net::workers::ChangeSignals;
use quorate_raft::group::{Group, Leadership, NoSpace, ProposeError, ReadError};
use quorate_raft::store::View;
use std::collections::BTreeMap;
use std::sync::Arc;

fn seen(l: Leadership) -> Leading {
    Leading { leader: l.leader, term: l.term, here: l.is_leader }
}

fn propose_error(e: ProposeError) -> OperationError {
    match e {
        ProposeError::NotLeader { leader } => OperationError::NotLeader(leader),
        ProposeError::Busy | ProposeError::TooLarge(_) => not_done(e),
        ProposeError::Unknown(_) | ProposeError::Stopped(_) => {
            OperationError::Unknown(e.to_string())
        }
    }
}

impl ShardGroup for Group {
    fn propose(&self, commands: Vec<Vec<u8>>) -> BoxFuture<'_, Vec<Proposed>> {
        Box::pin(async move {
            let results = self.propose_many(commands).await.into_iter();
            results.map(|r| r.map(|(at, reply)| (at.index, reply)).map_err(propose_error)).collect()
        })
    }

    fn read_index(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            Group::read_index(self).await.map_err(|e| match e {
                ReadError::NotLeader { leader } => OperationError::NotLeader(leader),
                ReadError::Unavailable(_) | ReadError::Stopped(_) => not_done(e),
            })
        })
    }

    fn view(&self, read: &mut dyn FnMut(&dyn KvRead)) -> Result<(), KvError> {
        Group::view(self, |kv| read(kv))
    }

    fn snapshot(&self) -> Result<Arc<dyn View>> {
        self.fixed_view().map_err(not_done)
    }

    fn leading(&self) -> Leading {
        seen(*self.leadership().borrow())
    }

    fn changed(&self, before: Leading) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut watch = self.leadership();
            // The channel closes when the group stops, and then leadership never changes again.
            if watch.wait_for(|l| seen(*l) != before).await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }

    fn signals(&self) -> &ChangeSignals {
        self.reader().signals()
    }

    fn applied(&self) -> u64 {
        self.status().last_applied
    }

    fn lags(&self) -> Vec<(NodeId, Option<u64>)> {
        self.status().lag.into_iter().collect()
    }

    fn rolled_back(&self) -> BTreeMap<NodeId, String> {
        let all = Group::rolled_back(self).into_iter();
        all.map(|(node, why)| (node, why.to_string())).collect()
    }

    fn check_space(&self) -> Result<()> {
        Group::check_space(self).map_err(|e| match e {
            // Another node is about to take over.
            NoSpace::Here => not_done(e),
            NoSpace::Cluster(_) => HomeError::DiskFull { detail: e.to_string() }.into(),
        })
    }

    fn feature_level(&self) -> u32 {
        Group::feature_level(self)
    }

    fn warnings(&self) -> Vec<String> {
        Group::warnings(self)
    }

    fn is_cut_off(&self) -> bool {
        Group::is_cut_off(self) && !planted(Fault::StaleRead)
    }

    fn avoid_leading(&self, avoid: bool) {
        Group::avoid_leading(self, avoid);
    }

    fn members(&self) -> Members {
        let status = self.status();
        Members {
            voters: status.voters.into_keys().collect(),
            learners: status.learners.into_keys().collect(),
        }
    }
}
