//! The operator API of a home. Any node can serve it.

use crate::admin::maintenance::proofs;
use crate::forward::{Home, internal_caller};
use crate::operations::admin::{ChangeService, ListServices, ReadJournal};
use crate::operations::disclosure::DiscloseRecords;
use crate::operations::objects::PlaceObjects;
use crate::operations::register::{EnterEvent, ListRegister};
use futures::{StreamExt, TryStreamExt};
use quorate_core::types::CustodianId;
use quorate_home::command::ServiceChange;
use quorate_home::rows::ServiceRow;
use quorate_http::home_api::{HomeError, HomeResult};
use quorate_platform::boxed;
use quorate_platform::join_few;
use quorate_protocol::api::disclosure::{ExecuteOrder, Part};
use quorate_protocol::api::journal::JournalPage;
use quorate_protocol::api::operator::{MoveObjects, PlacementView};
use quorate_protocol::api::register::{DisclosedMetadata, HomeEvent, RegisterPage};

/// Shards that move large objects at the same time.
const SHARDS_AT_ONCE: usize = 2;

impl Home {
    /// Builds one unsigned part of a disclosure order's result, completely or not at all.
    ///
    /// The caller needs no grant, because the custodians decide whether the order opens the keys.
    #[boxed]
    pub async fn disclose(&self, request: ExecuteOrder) -> HomeResult<Part> {
        self.run(internal_caller(), DiscloseRecords(request)).await
    }

    /// Enrols or revokes a service credential in every shard. Repeat it after a partial failure.
    #[boxed]
    pub async fn change_service(&self, change: ServiceChange) -> Result<(), HomeError> {
        let shards = self.parts.cx.shard_count();
        let changes = (0..shards).map(|shard| ChangeService { shard, change: change.clone() });
        let done = changes.map(|change| self.run(internal_caller(), change));
        // An unreachable shard must not keep the others from revoking the credential.
        let done = join_few(done).await;
        done.into_iter().try_for_each(|done| done.map(drop))
    }

    /// Optionally does a step of a move of large objects, then returns each shard's placement.
    #[boxed]
    pub async fn place_objects(
        &self,
        step: Option<MoveObjects>,
    ) -> Result<Vec<PlacementView>, HomeError> {
        let run = |shard| self.run(internal_caller(), PlaceObjects { shard, step: step.clone() });
        let shards = futures::stream::iter(0..self.parts.cx.shard_count());
        shards.map(run).buffered(SHARDS_AT_ONCE).map_ok(|at| at.value).try_collect().await
    }

    /// Lists the service credentials, including revoked ones.
    #[boxed]
    pub async fn services(&self) -> HomeResult<Vec<ServiceRow>> {
        self.run(internal_caller(), ListServices).await
    }

    /// Returns the signed page of a shard's journal after the cursor `after`.
    #[boxed]
    pub async fn journal(&self, shard: u32, after: Vec<u8>) -> HomeResult<JournalPage> {
        self.run(internal_caller(), ReadJournal { shard, after }).await
    }

    /// Lists the register's entries after number `after`.
    #[boxed]
    pub async fn register(&self, after: u64) -> HomeResult<RegisterPage> {
        self.run(internal_caller(), ListRegister(after)).await
    }

    /// Enters a disclosure of metadata once, and returns the number of its entry.
    #[boxed]
    pub async fn enter_disclosure(
        &self,
        by: String,
        metadata: DisclosedMetadata,
    ) -> HomeResult<u64> {
        self.run(internal_caller(), EnterEvent(HomeEvent::Disclosure { by, metadata })).await
    }

    /// Returns the stored proof for `entry` of a custodian's log, as a C2SP tlog-proof.
    pub fn receipt(&self, custodian: &CustodianId, entry: u64) -> Result<Option<String>, String> {
        proofs::tlog_proof(&self.parts.cx, custodian, entry).map_err(|e| e.to_string())
    }
}
