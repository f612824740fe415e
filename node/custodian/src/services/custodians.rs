//! Answers the requests of peer custodians.

use crate::consensus::submit::Replica;
use crate::consensus::{RequestResult, SubmitError, busy};
use crate::log::witness::Witnessing;
use crate::requests::moves::Moves;
use crate::requests::takeover::ServedClusters;
use crate::statements::exchange::Exchange;
use crate::statements::inherited_freezes::InheritedFreezes;
use crate::trust::approved::Trust;
use crate::trust::messages::{ExchangeCall, ExchangeReply, ExchangeRequest, FORMAT, TIPS_MAX};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_core::types::{CustodianId, codec};
use quorate_net::peer::{PeerIdentity, Service, ServiceError};
use quorate_protocol::request::Replied;
use std::sync::Arc;

/// Serves peer custodians. Register it only with `Allow::Custodians`.
pub struct ExchangeService {
    pub(crate) replica: Arc<Replica>,
    pub(crate) trust: Arc<Trust>,
    pub(crate) witness: Arc<Witnessing>,
    pub(crate) freezes: Arc<InheritedFreezes>,
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) takeovers: Arc<ServedClusters>,
    pub(crate) moves: Arc<Moves>,
}

#[async_trait]
impl Service for ExchangeService {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let ask = codec::decode("request of a custodian", FORMAT, &body)
            .map_err(|e| ServiceError::Invalid(e.to_string()))?;
        // Cosigning reveals nothing, so it needs no approval. Otherwise two custodians that
        // approve each other would each wait for the other's cosignature.
        let of_logs = matches!(
            ask,
            ExchangeRequest::AddCheckpoint(_) | ExchangeRequest::Witnessed | ExchangeRequest::Time
        );
        if !of_logs && !self.trust.may_ask(&from.cluster) {
            let why = format!("this custodian's officers did not approve {from}");
            return Err(ServiceError::Forbidden(why));
        }
        let reported = match self.answer_custodian(&from, ask).await {
            Ok(replied) => replied.into_wire(),
            Err(SubmitError::NotLeader { leader }) => ExchangeReply::NotLeader { leader },
            Err(e) => ExchangeReply::Busy(e.to_string()),
        };
        Ok(codec::encode(FORMAT, &reported))
    }
}

impl ExchangeService {
    async fn answer_custodian(
        &self,
        from: &PeerIdentity,
        ask: ExchangeRequest,
    ) -> RequestResult<Replied<ExchangeReply>> {
        Ok(match ask.into() {
            ExchangeCall::AddCheckpoint(body, reply) => {
                reply.send(self.witness.add_checkpoint(body.as_bytes()).await?)
            }
            ExchangeCall::Time(reply) => reply.send(
                self.replica.clock.checked().ok_or_else(|| busy("the clock is not checked"))?,
            ),
            _ if !self.replica.consensus.lead().is_leader => {
                return Err(SubmitError::NotLeader {
                    leader: self.replica.consensus.lead().leader,
                });
            }
            ExchangeCall::Changed(since, reply) => reply
                .send(self.replica.view(|kv| quorate_custody::changed_since(kv, since, TIPS_MAX))?),
            ExchangeCall::Statements(chain, from, reply) => {
                reply.send(self.replica.view(|kv| quorate_custody::statements(kv, &chain, from))?)
            }
            ExchangeCall::DueToClose(chains, reply) => {
                self.replica.consensus.read_index().await?;
                reply.send(self.exchange.due_among(chains)?)
            }
            ExchangeCall::Freezes(reply) => {
                self.replica.consensus.read_index().await?;
                reply.send(self.replica.view(quorate_custody::freeze_report)?)
            }
            ExchangeCall::Froze(report, reply) => {
                let caller = CustodianId::new(&from.cluster).map_err(busy)?;
                self.freezes.take_freeze_report(caller, report).await?;
                reply.send(())
            }
            ExchangeCall::Takeovers(reply) => {
                reply.send(self.takeovers.confirmed_takeovers().await?)
            }
            ExchangeCall::Lacks(asked, reply) => {
                reply.send(self.moves.answer_lack(&asked.0, &asked.1).await?)
            }
            ExchangeCall::DeclaredLost(reply) => {
                reply.send(self.witness.cosigning.report_losses().await?)
            }
            ExchangeCall::Endorsed(reply) => {
                let caller = CustodianId::new(&from.cluster).map_err(busy)?;
                reply.send(self.replica.view(|kv| quorate_custody::endorsed(kv, &caller))?)
            }
            ExchangeCall::Witnessed(reply) => {
                reply.send(self.witness.witnessed_checkpoint(&from.cluster)?)
            }
        })
    }
}
