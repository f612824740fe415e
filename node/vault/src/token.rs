//! The PKCS#11 provider: an unlock key under an AES key that never leaves its token.
//!
//! The slot stores a 12-byte nonce and the unlock key under AES-256-GCM, with the slot's name as
//! associated data. A missing token key is generated. An extractable one is refused.

use crate::provider::{OwnProvider, system_error};
use crate::vault::draw;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::types::AuthPin;
use parking_lot::Mutex;
use quorate_authz::unlock::{KeyProvider, Provider, ProviderError, SlotPublic, TokenParams};
use quorate_core::types::{CustodianId, Secret};
use quorate_deployment::config::Pkcs11 as Configured;
use quorate_deployment::pki::files;
use rand::TryRng;
use std::collections::btree_map::{BTreeMap, Entry};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

type TaskResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

const NONCE_LEN: usize = 12;
const TAG_BITS: u64 = 128;
const PIN_BYTES_MAX: usize = 255;

/// Loaded modules. Each is initialised once per process and used by one thread at a time.
static LOADED: Mutex<BTreeMap<PathBuf, Pkcs11>> = Mutex::new(BTreeMap::new());

pub struct Token(pub Configured);

impl Token {
    fn error(&self, e: impl std::fmt::Display) -> ProviderError {
        let (token, module) = (self.0.token.clone(), self.0.module.display().to_string());
        ProviderError::Token { token, module, cause: e.to_string() }
    }

    /// Runs `work` in a session with the user logged in.
    fn session<T>(&self, work: impl FnOnce(&Session) -> TaskResult<T>) -> TaskResult<T> {
        let mut loaded = LOADED.lock();
        let library = match loaded.entry(self.0.module.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let library = Pkcs11::new(&self.0.module)?;
                match library.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
                    Ok(()) | Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => {}
                    Err(e) => return Err(e.into()),
                }
                entry.insert(library)
            }
        };
        let slots = library.get_slots_with_initialized_token()?;
        let named = slots.into_iter().find(|slot| {
            let info = library.get_token_info(*slot);
            info.is_ok_and(|i| i.label().trim_end() == self.0.token)
        });
        let session = library.open_rw_session(named.ok_or("no token of this name is present")?)?;
        let pin = files::read_secret(&self.0.pin_file)?;
        let text = std::str::from_utf8(&pin).map_err(|_| "the PIN is not text")?;
        let text = text.trim_end_matches(['\r', '\n']);
        if text.is_empty() || text.len() > PIN_BYTES_MAX {
            return Err("the PIN file holds no PIN".into());
        }
        match session.login(UserType::User, Some(&AuthPin::new(text.into()))) {
            Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => {}
            Err(e) => return Err(e.into()),
        }
        let done = work(&session);
        // A failed logout is harmless, because the session closes anyway.
        let _ = session.logout();
        done
    }

    /// Finds the configured AES key. Generates a missing one if `make` is set.
    fn key(&self, session: &Session, make: bool) -> TaskResult<ObjectHandle> {
        let name = &self.0.key;
        let label = name.as_bytes().to_vec();
        let wanted = [
            Attribute::Class(ObjectClass::SECRET_KEY),
            Attribute::KeyType(KeyType::AES),
            Attribute::Label(label.clone()),
        ];
        let found = session.find_objects(&wanted)?;
        let key = match (found.as_slice(), make) {
            ([key], _) => *key,
            ([], true) => {
                let template = [
                    Attribute::Token(true),
                    Attribute::Private(true),
                    Attribute::Sensitive(true),
                    Attribute::Extractable(false),
                    Attribute::Encrypt(true),
                    Attribute::Decrypt(true),
                    Attribute::ValueLen(32.into()),
                    Attribute::Label(label),
                ];
                session.generate_key(&Mechanism::AesKeyGen, &template)?
            }
            ([], false) => return Err(format!("it has no AES key {name:?}").into()),
            _ => return Err(format!("it has several keys {name:?}").into()),
        };
        let asked = [AttributeType::Sensitive, AttributeType::Extractable];
        let attributes = session.get_attributes(key, &asked)?;
        let required = [Attribute::Sensitive(true), Attribute::Extractable(false)];
        if !required.iter().all(|attribute| attributes.contains(attribute)) {
            return Err(format!("key {name:?} must be sensitive and not extractable").into());
        }
        Ok(key)
    }
}

impl KeyProvider for Token {
    fn unlock_key(&self, slot: &SlotPublic) -> Result<Secret<32>, ProviderError> {
        let Provider::Token(params) = &slot.provider else {
            return Err(ProviderError::other_provider(slot, "a token"));
        };
        if params.key_label != self.0.key {
            return Err(self.error(format!(
                "slot {} was made with the key {:?}",
                slot.name, params.key_label
            )));
        }
        let Some((nonce, body)) = params.wrapped.split_at_checked(NONCE_LEN) else {
            return Err(self.error("the slot's wrapped key is truncated"));
        };
        let mut nonce = nonce.to_vec();
        self.session(|session| {
            let key = self.key(session, false)?;
            let aad = slot.name.as_str().as_bytes();
            let gcm = GcmParams::new(&mut nonce, aad, TAG_BITS.into())?;
            let opened = Zeroizing::new(session.decrypt(&Mechanism::AesGcm(gcm), key, body)?);
            Ok(Secret::from_slice(&opened).ok_or("the slot holds no key")?)
        })
        .map_err(|e| self.error(e))
    }
}

impl OwnProvider for Token {
    fn opens(&self, provider: &Provider) -> bool {
        matches!(provider, Provider::Token(p) if p.key_label == self.0.key)
    }

    fn new_slot(&self, name: CustodianId) -> Result<SlotPublic, ProviderError> {
        let unlock_key = draw().map_err(system_error)?;
        let mut nonce = [0u8; NONCE_LEN];
        rand::rngs::SysRng.try_fill_bytes(&mut nonce).map_err(system_error)?;
        let sealed = self.session(|session| {
            let key = self.key(session, true)?;
            let gcm = GcmParams::new(&mut nonce, name.as_str().as_bytes(), TAG_BITS.into())?;
            Ok(session.encrypt(&Mechanism::AesGcm(gcm), key, unlock_key.expose())?)
        });
        // Some tokens choose the nonce themselves, and write it over ours.
        let wrapped = [&nonce[..], &sealed.map_err(|e| self.error(e))?].concat();
        let params = TokenParams { key_label: self.0.key.clone(), wrapped };
        Ok(SlotPublic::new(name, Provider::Token(params), &unlock_key))
    }

    fn slot_name(&self) -> &'static str {
        "pkcs11"
    }

    fn credential(&self) -> Option<&Path> {
        Some(&self.0.pin_file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::check_credential;
    use quorate_authz::unlock::SlotKind;

    #[test]
    fn a_pin_on_a_disk_counts_as_a_key_file_also_behind_a_link() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let on_disk = tempfile::NamedTempFile::new_in("/var/tmp").unwrap();
        std::fs::write(memory.path().join("pin"), "1234").unwrap();
        std::os::unix::fs::symlink(&on_disk, memory.path().join("link")).unwrap();
        let passes = |name, kind| {
            let ((module, token, key), pin_file) = (Default::default(), memory.path().join(name));
            check_credential(
                &Token(Configured { module, token, key, pin_file }),
                &vec![kind].into(),
            )
            .is_ok()
        };
        assert!(passes("pin", SlotKind::Pkcs11) && !passes("link", SlotKind::Pkcs11));
        assert!(passes("link", SlotKind::KeyFile));
    }
}
