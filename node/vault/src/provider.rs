//! Key providers that unlock a node without an operator.

use quorate_authz::unlock::{
    AllowedSlots, KeyProvider, Provider, ProviderError, SlotKind, SlotPublic,
};
use quorate_core::types::{CustodianId, Secret};
use quorate_deployment::pki::files;
use std::path::{Path, PathBuf};

/// The default name of the slot that a key file opens.
pub(crate) const KEY_FILE_SLOT: &str = "key-file";
/// The numbers of tmpfs and ramfs in statfs(2).
const MEMORY_FILE_SYSTEMS: [i128; 2] = [0x0102_1994, 0x8584_58f6];
/// systemd fills this directory from the disk, and does not tell whether that needed a TPM.
const SYSTEMD_CREDENTIALS: &str = "/run/credentials";

/// A provider that a node can use by itself.
pub trait OwnProvider: KeyProvider + Send + Sync + 'static {
    /// Returns whether it can open a slot with these parameters.
    fn opens(&self, provider: &Provider) -> bool;
    /// Makes a slot without testing it. Call `new_allowed_slot` instead.
    fn new_slot(&self, name: CustodianId) -> Result<SlotPublic, ProviderError>;
    /// Returns the default name of its slot.
    fn slot_name(&self) -> &'static str;
    /// Whether a node that it fails to unlock tries again. A token would block after wrong PINs.
    fn may_retry(&self) -> bool {
        false
    }
    /// Returns the PIN file or other credential that it needs.
    fn credential(&self) -> Option<&Path> {
        None
    }
    /// Tries what a thief of the disk would try. Blocks.
    fn opens_without_credential(&self, _slot: &SlotPublic) -> bool {
        false
    }
}

pub(crate) fn system_error(e: impl std::fmt::Display) -> ProviderError {
    ProviderError::System(e.to_string())
}

/// Returns whether a canonical path is neither on a disk nor filled from one.
pub(crate) fn is_only_in_memory(path: &Path) -> bool {
    let file_system = rustix::fs::statfs(path).map_or(0, |found| i128::from(found.f_type));
    MEMORY_FILE_SYSTEMS.contains(&file_system) && !path.starts_with(SYSTEMD_CREDENTIALS)
}

/// Refuses a credential that is on a disk, unless key files are allowed.
pub(crate) fn check_credential(
    own: &dyn OwnProvider,
    allowed: &AllowedSlots,
) -> Result<(), ProviderError> {
    let path = own.credential().filter(|_| !allowed.allows(SlotKind::KeyFile));
    let Some(path) = path.and_then(|path| path.canonicalize().ok()) else { return Ok(()) };
    if is_only_in_memory(&path) {
        return Ok(());
    }
    Err(ProviderError::CredentialOnDisk { path: path.display().to_string() })
}

/// Makes a slot with `own`, if it opens and `allowed` has the kind as which it counts. Blocks.
pub(crate) fn new_allowed_slot(
    own: &dyn OwnProvider,
    name: CustodianId,
    allowed: &AllowedSlots,
) -> Result<SlotPublic, ProviderError> {
    check_credential(own, allowed)?;
    let slot = own.new_slot(name)?;
    allowed.check(&slot)?;
    // A slot that does not open would lose the node at its next start.
    match own.unlock_key(&slot) {
        Ok(key) if slot.is_of(&key) => {}
        Ok(_) => return Err(ProviderError::NewSlotDoesNotOpen("it gave another key".into())),
        Err(e) => return Err(ProviderError::NewSlotDoesNotOpen(e.to_string())),
    }
    if !allowed.allows(SlotKind::KeyFile) && own.opens_without_credential(&slot) {
        return Err(ProviderError::CredentialUnused);
    }
    Ok(slot)
}

/// A file with the unlock key. For development only: a copy of the disk includes the key.
pub struct KeyFile(pub PathBuf);

impl KeyProvider for KeyFile {
    fn unlock_key(&self, _slot: &SlotPublic) -> Result<Secret<32>, ProviderError> {
        files::read_secret32(&self.0).map_err(system_error)
    }
}

impl OwnProvider for KeyFile {
    fn opens(&self, provider: &Provider) -> bool {
        *provider == Provider::KeyFile
    }
    fn new_slot(&self, name: CustodianId) -> Result<SlotPublic, ProviderError> {
        let key = files::read_secret32(&self.0).map_err(system_error)?;
        Ok(SlotPublic::new(name, Provider::KeyFile, &key))
    }
    fn slot_name(&self) -> &'static str {
        KEY_FILE_SLOT
    }
}
