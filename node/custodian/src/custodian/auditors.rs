//! Answers the requests on a custodian's audit plane.

use crate::custodian::Custodian;
use crate::log::publish::unavailable;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_authz::auditor::{AuditorContext, AuditorRefusal, AuditorToken, decide_auditor};
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::Action;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, AuditorId, OrderId};
use quorate_http::audit::{AuditApi, AuditError, AuditResult};
use quorate_http::registry::RegistryResult;
use quorate_log::Log;
use quorate_log::publish::{Tile, WitnessRefusal};
use quorate_protocol::api::audit::{
    AccountErasure, BundleFields, CharterProgress, SubmittedOrders,
};
use quorate_protocol::api::officers::CharterView;
use quorate_protocol::api::registry::AccountTip;
use quorate_protocol::erasure::AccountAttestation;
use quorate_protocol::possession::{PossessionAnswer, PossessionRequest};

impl AuditApi for Custodian {
    fn revocation(&self, statement: Envelope) -> BoxFuture<'_, RegistryResult<AccountTip>> {
        Box::pin(self.registry.submit_restriction(statement))
    }

    fn checkpoint(&self) -> BoxFuture<'_, AuditResult<String>> {
        Box::pin(async move {
            // After a power cut, an only node applies its last entries again when it elects itself.
            // A smaller tree would look like a rollback.
            if self.replica.consensus.voters().len() == 1 {
                let applied = self.replica.consensus.read_index().await;
                applied.map_err(|e| AuditError::Unavailable(e.to_string()))?;
            }
            self.cosigning.served_checkpoint().await.map_err(unavailable)
        })
    }

    fn add_checkpoint(
        &self,
        body: Bytes,
    ) -> BoxFuture<'_, AuditResult<Result<String, WitnessRefusal>>> {
        Box::pin(async move {
            let answer = self.witness.add_checkpoint_anywhere(body.into()).await;
            answer.map_err(|e| AuditError::Unavailable(e.to_string()))
        })
    }

    fn witnessed(&self, log: String) -> BoxFuture<'_, AuditResult<Option<String>>> {
        Box::pin(async move {
            self.witness
                .confirm_witnessed(&log)
                .await
                .map_err(|e| AuditError::Unavailable(e.to_string()))
        })
    }

    fn admits(&self, token: &str) -> AuditResult<Result<AuditorId, AuditorRefusal>> {
        let token = match AuditorToken::parse(token) {
            Ok(token) => token,
            Err(why) => return Ok(Err(why)),
        };
        let (admitted, now_ms) = self
            .replica
            .view(|kv| {
                let now_ms = Log::load(kv)?.time_for(self.replica.now());
                Ok((quorate_custody::auditor(kv, token.auditor())?, now_ms))
            })
            .map_err(unavailable)?;
        let shown = AuditorContext {
            deployment: &self.replica.place.deployment,
            custodian: &self.replica.place.custodian,
            admitted: admitted.as_ref(),
            now_ms,
        };
        Ok(decide_auditor(&token, &shown).map(|()| *token.auditor()))
    }

    fn possession(
        &self,
        token: String,
        asked: PossessionRequest,
    ) -> BoxFuture<'_, AuditResult<Result<PossessionAnswer, AuditorRefusal>>> {
        Box::pin(async move { self.possession_checks.run(&token, asked).await })
    }

    fn size(&self) -> AuditResult<u64> {
        Ok(self.replica.view(Log::load).map_err(unavailable)?.size())
    }

    fn tile(&self, tile: Tile) -> BoxFuture<'_, AuditResult<Bytes>> {
        Box::pin(self.publisher.tile_bytes(tile))
    }

    fn disclosed_fields(&self, bundle: u64) -> BoxFuture<'_, AuditResult<BundleFields>> {
        Box::pin(self.publisher.bundle_fields(bundle))
    }

    fn audit_signed(&self, note: String) -> BoxFuture<'_, AuditResult<()>> {
        Box::pin(self.audits.audit_signed_anywhere(note))
    }

    fn charter(&self) -> AuditResult<CharterProgress> {
        let read = |kv: &dyn KvRead| {
            let mut waiting = quorate_custody::waiting(kv)?.into_iter().map(|(_, row)| row.act());
            Ok(CharterProgress {
                in_effect: quorate_custody::charter(kv)?
                    .map(|row| CharterView { number: row.number, hash: row.hash.to_string() }),
                is_waiting: waiting.any(|act| matches!(act, Ok(Action::AcceptCharter(_)))),
                is_ready: quorate_custody::sealing_statement(kv)?.is_some(),
            })
        };
        self.replica.view(read).map_err(unavailable)
    }

    fn account_erasure(&self, account: AccountId) -> AuditResult<AccountErasure> {
        let read = |kv: &dyn KvRead| {
            let time_ms = Log::load(kv)?.time_ms();
            Ok(quorate_custody::is_account_erased(kv, &account)?.then_some(time_ms))
        };
        let Some(time_ms) = self.replica.view(read).map_err(unavailable)? else {
            return Ok(AccountErasure { attestation: None });
        };
        let keys = self.publisher.signing.keys().map_err(|e| AuditError::Unavailable(e.0))?;
        let signer = (&self.replica.place.deployment, self.replica.place.custodian.clone());
        let attestation = AccountAttestation::sign(signer, account, time_ms, &keys.log);
        Ok(AccountErasure { attestation: Some(attestation) })
    }

    fn orders(&self, after: Option<OrderId>) -> AuditResult<SubmittedOrders> {
        let page = self.replica.view(|kv| quorate_custody::orders(kv, after));
        let (orders, next) = page.map_err(unavailable)?;
        Ok(SubmittedOrders { orders: orders.into_iter().map(|o| o.envelope).collect(), next })
    }
}
