//! All domain-separation labels of the engine.
//!
//! A label states the purpose of a key, digest or signature, so that it cannot be reused for
//! another. A test checks that no label equals or is a prefix of another. Labels are frozen: a new
//! meaning needs a new version number. See `docs/format.md` for the layouts.

macro_rules! labels {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)+) => {
        $($(#[$doc])* pub const $name: &str = $text;)+
        /// Every label, as (constant name, text).
        pub const ALL: &[(&str, &str)] = &[$((stringify!($name), $text)),+];
    };
}

labels! {
    /// Subkey that seals records of a chat.
    SUBKEY_MESSAGE = "quorate/subkey/message/1";
    /// Subkey that wraps blob keys.
    SUBKEY_BLOB_WRAP = "quorate/subkey/blob-wrap/1";
    /// Subkey that seals text blocks, for searches.
    SUBKEY_INDEX = "quorate/subkey/index/1";
    /// Subkey for keyed digests of content.
    SUBKEY_DIGEST = "quorate/subkey/digest/1";
    /// The value that commits to a data key; public, unlike the subkeys.
    KEY_CHECK = "quorate/subkey/check/1";
    /// Subkey that seals a list of record keys.
    SUBKEY_RECORD_KEYS = "quorate/subkey/record-keys/1";
    /// Associated data of one part of that list.
    RECORD_KEYS = "quorate/record-keys/1";
    /// Associated data of a sealed record.
    RECORD = "quorate/record/1";
    /// HPKE `info` of new shares sent to a custodian's sealing key.
    SEAL_DEAL = "quorate/seal/deal/1";
    /// HPKE `info` of shares released to a lease key.
    SEAL_RELEASE = "quorate/seal/release/1";
    /// HPKE exporter context of one share's key.
    SHARE_EXPORT = "quorate/share/export/1";
    /// Associated data of a new share sent to a custodian.
    SHARE_DEALT = "quorate/share/dealt/1";
    /// Associated data of a share released to a lease key.
    SHARE_RELEASED = "quorate/share/released/1";
    /// Associated data of a share at rest.
    SHARE_WRAPPED = "quorate/share/wrapped/1";
    /// Commitment to one custodian's share of a data key.
    SHARE_COMMITMENT = "quorate/share/commitment/1";
    /// Hash of a sealing or lease public key.
    RECIPIENT_HASH = "quorate/recipient-hash/1";
    /// Key that vault entries are encrypted under, derived from the root key.
    VAULT_KEY = "quorate/vault/key/1";
    /// Associated data of a vault entry.
    VAULT_ENTRY = "quorate/vault/entry/1";
    /// Associated data of a blob key under `blob-wrap`.
    BLOB_KEY = "quorate/blob/key/1";
    /// Associated data of one chunk of a blob.
    BLOB_CHUNK = "quorate/blob/chunk/1";
    /// Associated data of a blob's manifest.
    BLOB_MANIFEST = "quorate/blob/manifest/1";
    /// Associated data of a blob's description.
    BLOB_ABOUT = "quorate/blob/about/1";
    /// Key of the pieces of a file that a device encrypts, and the commitment to the file's key.
    DEVICE_FILE = "quorate/device-file/1";
    /// Key of a keystore's name cache, derived from the device's seed.
    NAME_CACHE = "quorate/name-cache/1";
    /// Name of a chat's files in a keystore.
    CHAT_FILE_NAME = "quorate/chat-file-name/1";
    /// Key from which a client derives the idempotency keys of its uploads.
    UPLOAD_KEY = "quorate/upload-key/1";
    /// Key of the hash that identifies an import.
    IMPORT_ID = "quorate/import/id/1";
    /// Key of the hashes by which an import recognises the messages of earlier ones.
    IMPORT_FINGERPRINT = "quorate/import/fingerprint/1";
    /// A custodian's signed sealing-key statement.
    SIGN_SEALING_KEY = "quorate/sealing-key/1";
    /// A custodian's signed receipt of a release.
    SIGN_RECEIPT = "quorate/receipt/1";
    /// A cluster's signed descriptor.
    SIGN_DESCRIPTOR = "quorate/descriptor/1";
    /// A set of descriptors, signed by an identity key.
    SIGN_TRUST_BUNDLE = "quorate/trust-bundle/1";
    /// A node's enrolment token, signed by an identity key.
    SIGN_NODE_TOKEN = "quorate/node-token/1";
    /// The hash of a charter, which people compare.
    CHARTER_HASH = "quorate/charter/1";
    /// The fingerprint of a descriptor that people compare.
    DESCRIPTOR_FINGERPRINT = "quorate/fingerprint/1";
    /// A custodian's lasting id, by which policies name it.
    IDENTITY_HASH = "quorate/identity-hash/1";
    /// A policy's id; `policy::canonical` has a copy.
    POLICY_ID = "quorate/policy/1";
    /// A chat's id: the hash of its genesis.
    CHAT_GENESIS = "quorate/chat-genesis/1";
    /// Hash that identifies a repeated intent to create an epoch.
    EPOCH_INTENT = "quorate/epoch-intent/1";
    /// Hash of the parameters that a release's request id is bound to.
    REQUEST_BINDING = "quorate/release/binding/1";
    /// Identifies a wrapping key in the log without revealing it.
    WRAPPING_FINGERPRINT = "quorate/wrapping/fingerprint/1";
    /// An account's id: the hash of its genesis.
    ACCOUNT_GENESIS = "quorate/account-genesis/1";
    /// A device's id: the hash of its public key.
    DEVICE_ID = "quorate/device-id/1";
    /// An officer's id: the hash of the officer's public key.
    OFFICER_ID = "quorate/officer-id/1";
    /// Hash of a statement of a chain, which its successor carries.
    STATEMENT_HASH = "quorate/statement-hash/1";
    /// A statement about an account or one of its devices.
    SIGN_ACCOUNT = "quorate/account/1";
    /// A statement about a chat's members.
    SIGN_MEMBERSHIP = "quorate/membership/1";
    /// A deletion, and the mandate that comes with it.
    SIGN_DELETION = "quorate/deletion/1";
    /// An admin's cancellation of a pending deletion.
    SIGN_CANCELLATION = "quorate/cancellation/1";
    /// A custodian's attestation that it destroyed a share.
    SIGN_ERASURE = "quorate/erasure/1";
    /// A custodian's attestation that it destroyed its shares of a closed account's chats.
    SIGN_ACCOUNT_ERASURE = "quorate/account-erasure/1";
    /// A home's confirmation that it carried out a deletion.
    SIGN_DELETION_REPORT = "quorate/deletion-report/1";
    /// A proposal that a custodian's officers decide on, and their approvals.
    SIGN_OFFICER = "quorate/officer/1";
    /// A device's signature of the hashes of an account's export.
    SIGN_EXPORT = "quorate/export/1";
    /// A device's signature of a chat's title or of a contact's name.
    SIGN_NAME = "quorate/name/1";
    /// A service credential's id: the hash of its public key.
    SERVICE_ID = "quorate/service-id/1";
    /// An auditor's id: the hash of the auditor's public key.
    AUDITOR_ID = "quorate/auditor-id/1";
    /// A disclosure order's id: the hash of its bytes.
    ORDER_ID = "quorate/order-id/1";
    /// A custodian's signed acknowledgement of the tip of a chain.
    SIGN_TIP = "quorate/head/1";
    /// An identity authority's signed statement of its own keys.
    SIGN_AUTHORITY = "quorate/authority-keys/1";
    /// Hash of the grant that is the authority of a release.
    AUTHORITY_GRANT = "quorate/authority/grant/1";
    /// Salts of one log entry, from its seed.
    LOG_SALT = "quorate/log/salt/1";
    /// Commitment to an account in the log.
    LOG_ACCOUNT = "quorate/log/account/1";
    /// Commitment to a device in the log.
    LOG_DEVICE = "quorate/log/device/1";
    /// Commitment to a chat in the log.
    LOG_CHAT = "quorate/log/chat/1";
    /// Commitment to a signed statement in the log.
    LOG_EVIDENCE = "quorate/log/evidence/1";
    /// Key of a part of an archived log: the hash of its plaintext.
    LOG_ARCHIVE_KEY = "quorate/log/archive-key/1";
    /// Name of an archived bundle's files: the hash of their keys.
    LOG_ARCHIVE_TAG = "quorate/log/archive-tag/1";
    /// Nonce of the proof that a signature exists.
    PROOF_NONCE = "quorate/signature-proof/nonce/1";
    /// Challenge of the proof that a signature exists.
    PROOF_CHALLENGE = "quorate/signature-proof/challenge/1";
    /// HPKE `info` of a custodian's root sealed to a key slot.
    KEYSLOT_SEAL = "quorate/keyslot/seal/1";
    /// HPKE exporter context of the key that a root is sealed under.
    KEYSLOT_EXPORT = "quorate/keyslot/export/1";
    /// Associated data of a root sealed to a key slot.
    KEYSLOT_ROOT = "quorate/keyslot/root/1";
    /// Key that authenticates a table of key slots, derived from the root key.
    KEYSLOT_TABLE = "quorate/keyslot/table/1";
    /// Commitment to one holder's share of a slot's secret.
    KEYSLOT_SHARE = "quorate/keyslot/share/1";
    /// Key of a holder's proof of possession, derived from the share.
    KEYSLOT_PROOF = "quorate/keyslot/proof/1";
    /// Key of a node's proof that it holds a key version, derived from that version.
    KEY_HELD = "quorate/key-held/1";
    /// HPKE `info` of key versions that one node of a custodian sends to another.
    SEAL_TRANSFER = "quorate/seal/transfer/1";
    /// HPKE `info` of the log and witness keys, from one node of a custodian to another.
    SEAL_SIGNING_KEYS = "quorate/seal/signing-keys/1";
    /// HPKE `info` of a node's credential in a file. Also derives the first credential key.
    SEAL_CREDENTIAL = "quorate/seal/credential/1";
    /// Seed of a custodian node's signing key, derived from that of its transfer key.
    NODE_KEY = "quorate/node/key/1";
    /// Hash of both public keys of a custodian's node.
    NODE_FINGERPRINT = "quorate/node/fingerprint/1";
    /// A node's signature of its end of a TLS session.
    SIGN_NODE_SESSION = "quorate/node/session/1";
    /// A node's signature of another node's keys.
    SIGN_NODE_ENDORSEMENT = "quorate/node/endorsement/1";
    /// Checksum of a share file.
    KEYSLOT_TEXT = "quorate/keyslot/text/1";
    /// HPKE `info` of records sealed to the recipient of a disclosure order.
    SEAL_DISCLOSURE = "quorate/seal/disclosure/1";
    /// HPKE exporter context of the key that those records are sealed under.
    DISCLOSURE_EXPORT = "quorate/disclosure/export/1";
    /// Associated data of one of those records.
    DISCLOSURE_RECORD = "quorate/disclosure/record/1";
    /// Associated data of a large object's key in a disclosure.
    DISCLOSURE_OBJECT = "quorate/disclosure/object/1";
    /// Hash of what a disclosure's manifest lists.
    DISCLOSURE_HASH = "quorate/disclosure/hash/1";
    /// A home's signed manifest of one part of a disclosure.
    SIGN_DISCLOSURE = "quorate/disclosure/manifest/1";
    /// HPKE info of a custodian's list of an order's chats and their homes.
    SEAL_ORDER_CHATS = "quorate/seal/order-chats/1";
    /// A custodian's signature of that sealed list.
    SIGN_ORDER_CHATS = "quorate/disclosure/chats/1";
    /// Proof that a custodian holds a share.
    SHARE_POSSESSION = "quorate/share/possession/1";
    /// A custodian's signed answer about the shares that an auditor named.
    SIGN_POSSESSION = "quorate/possession/1";
    /// Hash of an auditor's possession request, as logged.
    POSSESSION_ASKED = "quorate/possession-asked/1";
    /// A page of a home's journal.
    SIGN_JOURNAL = "quorate/journal/1";
    /// Hashes in a home's register and journal.
    REGISTER_HASH = "quorate/register/1";
    /// Hash of the commitments of a key's first split.
    SHARE_ORIGIN = "quorate/share/origin/1";
    /// HPKE `info` of the parts that one custodian deals to another.
    SEAL_PARTS = "quorate/seal/parts/1";
    /// Hashes of the messages that move shares.
    RESHARE_HASH = "quorate/reshare/hash/1";
    /// A custodian's signed statement about a batch of moving shares.
    SIGN_RESHARE = "quorate/reshare/statement/1";
    /// A home's lease key, signed with a grant's secret.
    SIGN_LEASE = "quorate/lease-signature/1";
    /// The manifest or a chunk of a home's backup.
    SIGN_BACKUP = "quorate/backup/1";
    /// A home's statement that one of its clusters replaces all others.
    SIGN_TAKEOVER = "quorate/takeover/1";
    /// A cluster's id, from its token.
    CLUSTER_ID = "quorate/cluster-id/1";
    /// Checksum of a recovery code.
    RECOVERY_CODE_CHECK = "quorate/recovery-code/check/1";
    /// Seed of a recovery code's signing key.
    RECOVERY_CODE_KEY = "quorate/recovery-code/key/1";
    /// A device's call of a sign-in service.
    SIGN_SIGN_IN = "quorate/sign-in/1";
    /// Keys of the state that a sign-in service gives to clients and browsers.
    SIGN_IN_SEAL = "quorate/sign-in-seal/1";
    /// A login's id: the hash of its issuer and subject.
    LOGIN_ID = "quorate/login-id/1";
    /// A new device's commitment to its key and nonce.
    PAIRING_COMMITMENT = "quorate/pairing/commitment/1";
    /// The short code that two devices show when they pair.
    PAIRING_CODE = "quorate/pairing/code/1";
    /// A period of log and witness keys, signed by the founding key and the identity key.
    SIGN_KEY_PERIOD = "quorate/key-period/1";
    /// The early end of a period, signed by its log key.
    SIGN_KEY_END = "quorate/key-end/1";
    /// A revision of the charter as clients read it, signed by a custodian's identity key.
    SIGN_ENDORSEMENT = "quorate/charter-endorsement/1";
    /// Seed of a period's log key, derived from the period's seed.
    PERIOD_LOG_KEY = "quorate/period/log-key/1";
    /// Seed of a period's witness key, derived from the period's seed.
    PERIOD_WITNESS_KEY = "quorate/period/witness-key/1";
    /// A custodian's signed answer that it would accept a statement now.
    SIGN_VOUCHER = "quorate/voucher/1";
    /// Hash of an account's revoked devices and vetoed statements.
    RESTRICTIONS = "quorate/restrictions/1";
    /// Hash by which an announcement names a chat.
    CHAT_TAG = "quorate/chat-tag/1";
    /// A custodian's confirmation that a member of a chat has signed a deletion.
    SIGN_DELETION_CONFIRMATION = "quorate/deletion-confirmation/1";
    /// A custodian's attestation of the keys that it holds of a chat.
    SIGN_CHAT_KEYS = "quorate/chat-keys/1";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_distinct_and_none_begins_another() {
        for (i, (name, a)) in ALL.iter().enumerate() {
            assert!(a.starts_with("quorate/") && a.ends_with("/1"), "{name}");
            assert!(
                a.bytes().all(|b| b.is_ascii_lowercase()
                    || b.is_ascii_digit()
                    || b == b'/'
                    || b == b'-')
            );
            for (other, b) in &ALL[i + 1..] {
                assert!(!a.starts_with(b) && !b.starts_with(a), "{name} and {other}");
            }
        }
    }

    #[test]
    fn the_whole_table_is_frozen() {
        let text: String = ALL.iter().map(|(n, l)| format!("{n}={l}\n")).collect();
        assert_eq!(
            blake3::hash(text.as_bytes()).to_hex().as_str(),
            "8ebc162a57ef151d97b535c3f404cc83c0a2093496a99196dfa59b6885670b51",
            "a label was changed or added: existing labels never change; for an addition, freeze the new table here"
        );
    }
}
