//! Service credentials on a home's operator plane. Times are Unix milliseconds.

use super::operator::OperatorReply;
use quorate_authz::service::ServiceKey;
use quorate_core::types::{AccountId, IdError, ServiceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use utoipa::ToSchema;

pub const SERVICE_BODY_BYTES_MAX: usize = 32 << 10;

/// A new service credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EnrolService {
    /// A display name of 1 to 64 bytes.
    pub name: String,
    /// Its public key: `ed25519:` and 64 hex characters.
    pub public: String,
    /// The accounts it may write for. Absent means all accounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accounts: Option<Vec<String>>,
    /// At most 366 days from now.
    pub expires_ms: u64,
}

impl EnrolService {
    /// Parses the key and the account ids.
    pub fn key(&self) -> Result<ServiceKey, IdError> {
        let accounts = self.accounts.as_ref().map(|all| {
            let ids = all.iter().map(|a| a.parse::<AccountId>());
            ids.collect::<Result<BTreeSet<_>, _>>()
        });
        Ok(ServiceKey {
            name: self.name.clone(),
            public: self.public.parse()?,
            accounts: accounts.transpose()?,
            expires_ms: self.expires_ms,
        })
    }
}

/// A home's service credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServicesView {
    /// In order of id, including expired and revoked credentials.
    pub services: Vec<ServiceView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceView {
    /// 64 hex characters. Appears as the `device` of the messages that the service writes.
    pub id: String,
    pub name: String,
    /// The accounts it may write for. Absent means all accounts.
    pub accounts: Option<Vec<String>>,
    pub enrolled_ms: u64,
    /// The operator who enrolled it.
    pub by: String,
    pub expires_ms: u64,
    /// When an operator revoked it.
    pub ended_ms: Option<u64>,
}

request_bodies!(SERVICE_BODY_BYTES_MAX => EnrolService);

operation! {
    /// List the service credentials.
    ListCredentials "service_credentials" GET "/v1/service-credentials" {}
    tag: "home",
    reply: 200 ServicesView, "All credentials",
}

operation! {
    /// Enrol a service credential in every shard.
    EnrolCredential "enrol_service" POST "/v1/service-credentials" {}
    tag: "home",
    body: EnrolService,
    reply: 200 OperatorReply, "The credential is in force",
}

operation! {
    /// Revoke a service credential. This cannot be undone.
    RevokeCredential "revoke_service" POST "/v1/service-credentials/{service}/revoke" {
        /// Service id, 64 hex characters
        service: ServiceId,
    }
    tag: "home",
    reply: 200 OperatorReply, "The revocation is in force",
}
