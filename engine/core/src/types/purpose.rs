//! What a data key is for.
//!
//! Several keys can belong to one epoch of a chat, and different people may get them. The home
//! states a key's purpose when it stores the shares. Custodians decide each release by the stored
//! purpose, and it is part of the associated data of every sealed and wrapped share. So nobody can
//! present a key under a purpose whose rules are weaker.
//!
//! Where a rule depends on the purpose, `match` without a wildcard: a new purpose then does not
//! compile until each rule says what holds for it.

use super::ids::EpochNo;
use super::table::KeyPart;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use strum::{EnumIter, FromRepr};

/// What a data key opens. The numbers are part of stored formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, EnumIter, FromRepr)]
#[repr(u8)]
pub enum KeyPurpose {
    /// The records and objects of an epoch.
    Content = 0,
    /// The texts that members removed from an epoch. Only admins get the key.
    Admin = 1,
}

/// A key's purpose, with the epoch that the key belongs to.
///
/// Whatever can name a key of any purpose has this type. A plain [`EpochNo`] beside a key id means
/// a content key. Values sort by purpose first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyEpoch {
    /// See [`KeyPurpose::Content`].
    Content(EpochNo),
    /// See [`KeyPurpose::Admin`].
    Admin(EpochNo),
}

impl KeyEpoch {
    /// The length of [`Self::to_bytes`].
    pub const LEN: usize = 5;

    /// Returns what the key opens.
    pub fn purpose(self) -> KeyPurpose {
        match self {
            Self::Content(_) => KeyPurpose::Content,
            Self::Admin(_) => KeyPurpose::Admin,
        }
    }

    /// Returns the epoch if this is a content key.
    pub fn content(self) -> Option<EpochNo> {
        (self.purpose() == KeyPurpose::Content).then(|| self.ignoring_purpose())
    }

    /// Returns the epoch, for a rule that treats all keys of an epoch alike.
    pub fn ignoring_purpose(self) -> EpochNo {
        match self {
            Self::Content(epoch) | Self::Admin(epoch) => epoch,
        }
    }

    /// Encodes it for the key of a row. The bytes sort like the values.
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        let [a, b, c, d] = self.ignoring_purpose().to_be_bytes();
        [self.purpose() as u8, a, b, c, d]
    }

    /// Reverses [`Self::to_bytes`]. Returns `None` for an unknown purpose.
    pub fn from_bytes([purpose, epoch @ ..]: [u8; Self::LEN]) -> Option<Self> {
        let epoch = EpochNo::from_be_bytes(epoch);
        Some(match KeyPurpose::from_repr(purpose)? {
            KeyPurpose::Content => Self::Content(epoch),
            KeyPurpose::Admin => Self::Admin(epoch),
        })
    }
}

impl KeyPart for KeyEpoch {
    fn write(&self, out: &mut Vec<u8>) {
        self.to_bytes().write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Self::from_bytes(KeyPart::read(bytes)?)
    }
}

impl fmt::Display for KeyEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Content(epoch) => write!(f, "{epoch}"),
            Self::Admin(epoch) => write!(f, "{epoch} (admin key)"),
        }
    }
}

/// In JSON, a content key's epoch is a plain number, like the epoch of a message.
#[derive(Serialize, Deserialize)]
#[serde(remote = "KeyEpoch", rename_all = "snake_case")]
enum JsonForm {
    Admin(EpochNo),
    #[serde(untagged)]
    Content(EpochNo),
}

/// The binary codec cannot read a variant without a tag.
#[derive(Serialize, Deserialize)]
#[serde(remote = "KeyEpoch")]
enum BinaryForm {
    Content(EpochNo),
    Admin(EpochNo),
}

impl Serialize for KeyEpoch {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        if s.is_human_readable() {
            JsonForm::serialize(self, s)
        } else {
            BinaryForm::serialize(self, s)
        }
    }
}

impl<'de> Deserialize<'de> for KeyEpoch {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        if d.is_human_readable() { JsonForm::deserialize(d) } else { BinaryForm::deserialize(d) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::codec;

    #[test]
    fn frozen_vectors() {
        for (epoch, json, binary, row_key) in [
            (KeyEpoch::Content(5), "5", "010005", "0000000005"),
            (KeyEpoch::Admin(300), r#"{"admin":300}"#, "0101fb2c01", "010000012c"),
        ] {
            assert_eq!(serde_json::to_string(&epoch).unwrap(), json);
            assert_eq!(serde_json::from_str::<KeyEpoch>(json).unwrap(), epoch);
            assert_eq!(hex::encode(codec::encode(1, &epoch)), binary);
            assert_eq!(codec::decode("epoch", 1, &codec::encode(1, &epoch)), Ok(epoch));
            assert_eq!(hex::encode(epoch.to_bytes()), row_key);
            assert_eq!(KeyEpoch::from_bytes(epoch.to_bytes()), Some(epoch));
        }
    }

    #[test]
    fn an_unknown_purpose_is_refused() {
        assert!(serde_json::from_str::<KeyEpoch>(r#"{"other":5}"#).is_err());
        assert!(codec::decode::<KeyEpoch>("epoch", 1, &[1, 99, 5]).is_err());
        assert_eq!(KeyEpoch::from_bytes([99, 0, 0, 0, 5]), None);
    }
}
