//! Answers the requests of peer custodians.

use crate::consensus::{RequestResult, SubmitError, busy};
use crate::custodian::Custodian;
use crate::statements::exchange::TIPS_MAX;
use crate::trust::messages::{ExchangeCall, ExchangeReply, ExchangeRequest, FORMAT};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_core::types::{CustodianId, codec};
use quorate_net::peer::{PeerIdentity, Service, ServiceError};
use quorate_protocol::request::Replied;

/// Serves peer custodians. Register it only with `Allow::Custodians`.
pub struct ExchangeService(pub(crate) Custodian);

#[async_trait]
impl Service for ExchangeService {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let ask = codec::decode("request of a custodian", FORMAT, &body)
            .map_err(|e| ServiceError::Invalid(e.to_string()))?;
        // Cosigning reveals nothing, so it needs no approval. Otherwise two custodians that
        // approve each other would each wait for the other's cosignature.
        let of_logs = matches!(ask, ExchangeRequest::AddCheckpoint(_) | ExchangeRequest::Witnessed);
        if !of_logs && !self.0.may_ask(&from.cluster) {
            let why = format!("this custodian's officers did not approve {from}");
            return Err(ServiceError::Forbidden(why));
        }
        let reported = match self.0.answer_custodian(&from, ask).await {
            Ok(replied) => replied.into_wire(),
            Err(SubmitError::NotLeader { leader }) => ExchangeReply::NotLeader { leader },
            Err(e) => ExchangeReply::Busy(e.to_string()),
        };
        Ok(codec::encode(FORMAT, &reported))
    }
}

impl Custodian {
    async fn answer_custodian(
        &self,
        from: &PeerIdentity,
        ask: ExchangeRequest,
    ) -> RequestResult<Replied<ExchangeReply>> {
        Ok(match ask.into() {
            ExchangeCall::AddCheckpoint(body, reply) => {
                reply.send(self.add_checkpoint(body.as_bytes()).await?)
            }
            _ if !self.0.consensus.lead().is_leader => {
                return Err(SubmitError::NotLeader { leader: self.0.consensus.lead().leader });
            }
            ExchangeCall::Changed(since, reply) => {
                reply.send(self.view(|kv| quorate_custody::changed_since(kv, since, TIPS_MAX))?)
            }
            ExchangeCall::Statements(chain, from, reply) => {
                reply.send(self.view(|kv| quorate_custody::statements(kv, &chain, from))?)
            }
            ExchangeCall::DueToClose(accounts, reply) => {
                self.0.consensus.read_index().await?;
                reply.send(self.due_among(accounts)?)
            }
            ExchangeCall::Freezes(reply) => {
                self.0.consensus.read_index().await?;
                reply.send(self.view(quorate_custody::freeze_report)?)
            }
            ExchangeCall::Froze(report, reply) => {
                let caller = CustodianId::new(&from.cluster).map_err(busy)?;
                self.take_freeze_report(caller, report).await?;
                reply.send(())
            }
            ExchangeCall::Takeovers(reply) => reply.send(self.confirmed_takeovers().await?),
            ExchangeCall::Lacks(asked, reply) => {
                reply.send(self.answer_lack(&asked.0, &asked.1).await?)
            }
            ExchangeCall::Endorsed(reply) => {
                let caller = CustodianId::new(&from.cluster).map_err(busy)?;
                reply.send(self.view(|kv| quorate_custody::endorsed(kv, &caller))?)
            }
            ExchangeCall::Witnessed(reply) => reply.send(self.witnessed_checkpoint(&from.cluster)?),
        })
    }
}
