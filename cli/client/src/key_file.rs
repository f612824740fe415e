//! Key files of officers, auditors and recipients: JSON with mode 0600.

use crate::exit::Failure;
use crate::private_file;
use quorate_core::types::Secret;
use quorate_deployment::pki::files::encrypted::Protection;
use quorate_protocol::api::keys::SecretText;
use serde::{Deserialize, Serialize};
use std::path::Path;
use zeroize::Zeroizing;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyFile {
    /// Whose key it is, such as `officer`.
    owner: String,
    public: String,
    seed: SecretText,
}

/// Writes a key to a new file. An existing one is never overwritten.
pub fn create(
    path: &Path,
    owner: &str,
    public: &[u8],
    seed: &Secret<32>,
    protection: &Protection,
) -> Result<(), Failure> {
    let (owner, public, seed) = (owner.to_owned(), hex::encode(public), hex::encode(seed.expose()));
    let text = serde_json::to_vec_pretty(&KeyFile { owner, public, seed: SecretText(seed) });
    private_file::create(
        path,
        &protection.encode(&Zeroizing::new(text.map_err(Failure::internal)?)),
        "write the key to",
    )
}

/// Reads a key of `owner`. `make` turns the seed into the key and its public half.
pub fn read<K>(
    path: &Path,
    owner: &str,
    make: impl Fn(&Secret<32>) -> (K, Vec<u8>),
) -> Result<K, Failure> {
    let bytes = private_file::read(path, "read the key")?;
    let wrong = |why: &dyn std::fmt::Display| {
        let what = format!("{} is not a key file of the {owner}: {why}", path.display());
        Failure::usage(what, format!("name the key file that was created for the {owner}"))
    };
    let file: KeyFile = serde_json::from_slice(&bytes).map_err(|e| wrong(&e))?;
    let (key, public) = make(&private_file::parse_seed(&file.seed.0).map_err(|e| wrong(&e))?);
    match file.owner == owner && file.public == hex::encode(public) {
        true => Ok(key),
        false => Err(wrong(&"its fields do not belong together")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_key_is_for_its_owner_only_and_complete_or_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("anna.key");
        let seed = Secret::<32>::from_slice(&[3; 32]).unwrap();
        let public = |seed: &Secret<32>| ((), vec![seed.expose()[0]]);
        create(&path, "officer", &[3], &seed, &Protection::NONE).unwrap();
        read(&path, "officer", public).unwrap();
        assert!(read(&path, "auditor", public).is_err());
        assert!(
            create(&path, "officer", &[3], &seed, &Protection::NONE).is_err(),
            "it was overwritten"
        );
        let mode = |m| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(m)).unwrap();
        mode(0o640);
        assert!(read(&path, "officer", public).unwrap_err().what.contains("others may read"));
        mode(0o600);
        let (own, other) = (hex::encode([3; 32]), hex::encode([7; 32]));
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace(&own, &other)).unwrap();
        let e = read(&path, "officer", public).unwrap_err();
        assert!(e.what.contains("belong together") && !e.what.contains(&other), "{e}");
    }
}
