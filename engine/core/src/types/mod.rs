//! Basic types: identifiers, secrets, the codec, the key-value interface and its tables.

pub mod bound;
pub mod checkpoint;
pub mod codec;
pub mod content;
pub mod exact;
pub mod ids;
pub mod kv;
pub mod layers;
pub mod machine;
pub mod numbered;
pub mod open_enum;
pub mod public_key;
pub mod purpose;
pub mod secret;
pub mod structure;
pub mod table;
pub mod terms;
pub mod transaction;

pub use checkpoint::CheckpointRef;
pub use ids::{
    AccountId, AuditorId, AuthorityId, BlobId, ChatId, CustodianId, DeploymentId, DeviceId,
    EPOCHS_MAX, EpochNo, GrantSecretHash, HomeId, HomeTag, IdError, KeyId, LogRoot, MessageId,
    NodeId, Nonce, OfficerId, OrderId, PolicyId, RequestId, Revision, ServiceId, SessionId,
    StatementHash, write_hex,
};
pub use kv::{Kv, KvError, KvRead};
pub use public_key::PublicKey;
pub use purpose::{KeyEpoch, KeyPurpose};
pub use secret::{DataKey, RootKey, Secret, Share, WrappingKey};
pub use structure::Structure;
pub use terms::{
    DATE_AHEAD_MS_MAX, Dates, KeyAge, KeyTerms, PROFILE_EPOCH, RECENT_MS, ROUND_MAX, Round,
};

/// Unix milliseconds, as stated by the proposing leader. Leases use [`Mono`] instead.
pub type WallMs = u64;

/// Milliseconds of a monotonic clock, so that clock jumps cannot extend leases or timers.
pub type Mono = u64;

/// What a caller may conclude about the effect of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It happened and is durable.
    Done,
    /// It certainly did not happen and never will.
    NotDone,
    /// It may have happened; repeating it under the same key is safe.
    Unknown,
}
