//! A device's signature of a chat's title, a contact's name, or its own name.
//!
//! All are JSON objects with a `name`.
//!
//! The home stores these names, and could show its own account as a contact, or one chat as
//! another. So a device signs each name that its user gives, together with the id, and none that it
//! has only read. Another admin's signature does not count, because the home could show a chat of
//! its own with a title that its own admin signed. A signature has no date, because a thief would
//! choose it.
//!
//! A device's name counts only with the signature of that device, so neither the home nor a thief
//! can rename another one. It is a message in the account's settings chat, because every custodian
//! would keep a name in the account's chain for ever.

use crate::chain::ChainId;
use crate::envelope::{Envelope, Signature};
use crate::identity::device_id;
use quorate_core::crypto::labels::SIGN_NAME;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::content::TITLE;
use quorate_core::types::{DeploymentId, DeviceId, PublicKey};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// Key of the signature, beside the name.
pub const SIGNATURE: &str = "quorate:signature";

/// A name with a valid signature. Anybody has a device, so the caller must know this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedName {
    pub name: String,
    pub device: DeviceId,
}

/// What has a name.
#[derive(Clone, Copy, Debug)]
pub enum NameSubject {
    /// A chat, or the account of a contact.
    Chain(ChainId),
    /// A device.
    Device(DeviceId),
}

impl From<ChainId> for NameSubject {
    fn from(chain: ChainId) -> Self {
        Self::Chain(chain)
    }
}

fn unsigned(of: NameSubject, name: &str) -> Envelope {
    let payload = match of {
        NameSubject::Chain(ChainId::Account(account)) => format!("account {account} {name}"),
        NameSubject::Chain(ChainId::Chat(chat)) => format!("chat {chat} {name}"),
        NameSubject::Device(device) => format!("device {device} {name}"),
    };
    Envelope::unsigned(payload)
}

/// Signs the name in `fields`, if there is one. A repeated write gets the same signature.
pub fn sign(
    fields: &mut Map<String, Value>,
    of: impl Into<NameSubject>,
    deployment: &DeploymentId,
    key: &SigningKey,
) {
    let Some(name) = fields.get(TITLE).and_then(Value::as_str) else { return };
    let mut envelope = unsigned(of.into(), name);
    envelope.add(SIGN_NAME, deployment, key);
    fields.insert(SIGNATURE.to_owned(), json!(envelope.signatures[0]));
}

/// Returns the name in `fields`, if a device has signed it for this subject.
pub fn verify(
    fields: &Map<String, Value>,
    of: impl Into<NameSubject>,
    deployment: &DeploymentId,
) -> Option<SignedName> {
    let name = fields.get(TITLE)?.as_str()?;
    let mut envelope = unsigned(of.into(), name);
    envelope.signatures.push(Signature::deserialize(fields.get(SIGNATURE)?).ok()?);
    let key = envelope.signers(SIGN_NAME, deployment).ok()?.pop_first()?;
    Some(SignedName { name: name.to_owned(), device: device_id(&PublicKey(key)) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::content::profile;
    use quorate_core::types::{AccountId, ChatId, Secret};

    #[test]
    fn a_signature_holds_for_one_name_of_one_chat() {
        let key = SigningKey::from_seed(&Secret::take(&mut [1; 32]));
        let (chat, deployment) = (ChainId::Chat(ChatId([2; 32])), DeploymentId([3; 16]));
        let mut fields = profile("Tea");
        assert_eq!(verify(&fields, chat, &deployment), None);
        sign(&mut fields, chat, &deployment, &key);
        let signed = SignedName { name: "Tea".into(), device: device_id(&PublicKey(key.public())) };
        assert_eq!(verify(&fields, chat, &deployment), Some(signed));
        for other in [ChainId::Chat(ChatId([4; 32])), ChainId::Account(AccountId([2; 32]))] {
            assert_eq!(verify(&fields, other, &deployment), None);
        }
        fields.extend(profile("Board"));
        assert_eq!(verify(&fields, chat, &deployment), None);
    }
}
