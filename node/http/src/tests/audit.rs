//! Access control of the audit plane.

use super::fixture::request;
use crate::audit::{AuditApi, AuditResult, router};
use crate::registry::RegistryResult;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_authz::auditor::AuditorRefusal;
use quorate_authz::envelope::Envelope;
use quorate_core::types::{AccountId, AuditorId};
use quorate_log::publish::{Tile, WitnessRefusal};
use quorate_protocol::api::audit::{
    AccountErasure, BundleFields, CharterProgress, SubmittedOrders,
};
use quorate_protocol::api::registry::AccountTip;
use quorate_protocol::possession::{PossessionAnswer, PossessionRequest};
use std::sync::Arc;
use tower::ServiceExt;

type Answer<'a, T> = BoxFuture<'a, AuditResult<T>>;

/// Accepts every token and has every tile.
struct FakeLog;

impl AuditApi for FakeLog {
    fn admits(&self, _: &str) -> AuditResult<Result<AuditorId, AuditorRefusal>> {
        Ok(Ok(AuditorId([1; 32])))
    }
    fn revocation(&self, _: Envelope) -> BoxFuture<'_, RegistryResult<AccountTip>> {
        unreachable!()
    }
    fn size(&self) -> AuditResult<u64> {
        unreachable!()
    }
    fn tile(&self, _: Tile) -> Answer<'_, Bytes> {
        Box::pin(async { Ok(Bytes::new()) })
    }
    fn checkpoint(&self) -> Answer<'_, String> {
        unreachable!()
    }
    fn add_checkpoint(&self, _: Bytes) -> Answer<'_, Result<String, WitnessRefusal>> {
        unreachable!()
    }
    fn witnessed(&self, _: String) -> Answer<'_, Option<String>> {
        unreachable!()
    }
    fn disclosed_fields(&self, _: u64) -> Answer<'_, BundleFields> {
        unreachable!()
    }
    fn possession(
        &self,
        _: String,
        _: PossessionRequest,
    ) -> Answer<'_, Result<PossessionAnswer, AuditorRefusal>> {
        unreachable!()
    }
    fn audit_signed(&self, _: String) -> Answer<'_, ()> {
        unreachable!()
    }
    fn charter(&self) -> AuditResult<CharterProgress> {
        Ok(CharterProgress::default())
    }
    fn account_erasure(&self, _: AccountId) -> AuditResult<AccountErasure> {
        unreachable!()
    }
    fn orders(&self, _: Option<quorate_core::types::OrderId>) -> AuditResult<SubmittedOrders> {
        unreachable!()
    }
}

#[tokio::test]
async fn entries_need_a_token_however_the_path_is_encoded() {
    let get = async |path, headers: &[(&str, &str)]| {
        router(Arc::new(FakeLog), Vec::new, |_| Default::default())
            .oneshot(request("GET", path, "", headers))
            .await
            .unwrap()
    };
    assert_eq!(get("/tile/0/000", &[]).await.status(), 200);
    assert_eq!(get("/tile/entries/000", &[("authorization", "Bearer t")]).await.status(), 200);
    assert_eq!(get("/tile/entries/000", &[]).await.status(), 401);
    for path in ["/tile/%65ntries/000", "/tile/entries%2F000.p/1"] {
        let body = axum::body::to_bytes(get(path, &[]).await.into_body(), 4096).await.unwrap();
        assert!(String::from_utf8_lossy(&body).contains("entries are served under"), "{path}");
    }
}
