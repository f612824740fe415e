//! Service credentials: keys of programs that append messages for accounts and cannot read any.

use super::signer::BACKDATE_S;
use crate::clock::Clock;
use crate::exit::{Exit, Failure};
use crate::private_file::parse_seed;
use crate::small_file::{self, FORMAT};
use quorate_authz::service::{
    SERVICE_LIFE_S_MAX, ServiceClaims, ServiceRefusal, ServiceToken, service_id,
};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, ChatId, DeploymentId, HomeId, PublicKey, ServiceId};
use quorate_deployment::pki::files::{self, Access};
use quorate_protocol::api::keys::SecretText;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use zeroize::Zeroizing;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Credential {
    format: u32,
    name: String,
    pub(crate) deployment: DeploymentId,
    pub(crate) home: HomeId,
    service: ServiceId,
    accounts: Option<BTreeSet<AccountId>>,
    expires_ms: u64,
    seed: SecretText,
}

/// A service credential with its private key.
pub struct ServiceFile {
    pub(crate) content: Credential,
    key: SigningKey,
}

impl ServiceFile {
    /// Makes a credential for `accounts` (`None`: all) with a new key, which the home does not know yet.
    pub fn new(
        name: String,
        (deployment, home): (DeploymentId, HomeId),
        accounts: Option<BTreeSet<AccountId>>,
        expires_ms: u64,
    ) -> Self {
        let (format, key) = (FORMAT, SigningKey::generate(&mut rand::rng()));
        let service = service_id(&PublicKey(key.public()));
        let seed = SecretText(hex::encode(key.seed().expose()));
        let content =
            Credential { format, name, deployment, home, service, accounts, expires_ms, seed };
        Self { content, key }
    }

    /// The public key.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.key.public())
    }
    /// The service's id.
    pub fn id(&self) -> ServiceId {
        self.content.service
    }

    /// Reads a credential. Refuses a file that others may read.
    pub fn load(path: &Path) -> Result<Self, Failure> {
        let text = files::read_secret(path).map_err(unusable)?;
        let bad = |why: &str| unusable(format!("{}: {why}", path.display()));
        let content: Credential = small_file::parse(&text).map_err(|e| bad(&e))?;
        let key = SigningKey::from_seed(&parse_seed(&content.seed.0).map_err(bad)?);
        if service_id(&PublicKey(key.public())) != content.service {
            return Err(bad("the key does not match the service's id"));
        }
        Ok(Self { content, key })
    }

    /// Writes the credential to a new file, mode 0600.
    pub fn create(&self, path: &Path) -> Result<(), Failure> {
        // Preallocate: reallocation would leave copies of the key in memory.
        let mut text = Zeroizing::new(Vec::with_capacity(32 << 10));
        serde_json::to_writer(&mut *text, &self.content).map_err(Failure::internal)?;
        files::create(path, &text, Access::Secret).map_err(unusable)
    }

    /// The account to write for: `given`, or the only one that the credential names.
    pub fn account(&self, given: Option<AccountId>) -> Result<AccountId, Failure> {
        let named: Vec<_> = self.content.accounts.iter().flatten().copied().collect();
        let what = match (given, named.as_slice()) {
            (None, &[id]) | (Some(id), []) => return Ok(id),
            (Some(id), _) if named.contains(&id) => return Ok(id),
            (Some(id), _) => format!("the service credential is not for account {id}"),
            (None, _) => "the service credential is for several accounts".to_owned(),
        };
        Err(Failure::usage(what, "name one of its accounts with --for ACCOUNT"))
    }

    /// Uses the credential for `account`.
    pub fn for_account(self, account: AccountId) -> Service {
        Service { file: self, account, clock: Clock::default() }
    }
}

fn unusable(what: impl fmt::Display) -> Failure {
    let next = "pass the file that `quorate home service-credential issue --out` wrote";
    Failure::new(Exit::Usage, "service_file", what, next)
}

/// A service that appends messages for one account.
pub struct Service {
    file: ServiceFile,
    account: AccountId,
    pub(crate) clock: Clock,
}

impl Service {
    /// The home that has issued the credential.
    pub fn home(&self) -> &HomeId {
        &self.file.content.home
    }

    /// Signs a token for appending to these chats, valid for some minutes. Fails for no chat, and for too many.
    pub fn token(&self, chats: &[ChatId]) -> Result<String, ServiceRefusal> {
        let not_before_s = (self.clock.now_ms() / 1000).saturating_sub(BACKDATE_S);
        let claims = ServiceClaims {
            account: self.account,
            deployment: self.file.content.deployment,
            home: self.file.content.home.clone(),
            chats: chats.to_vec(),
            not_before_s,
            expires_s: not_before_s + SERVICE_LIFE_S_MAX,
        };
        Ok(ServiceToken::sign(&self.file.key, claims)?.compact().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_it_was_written_and_by_its_owner_alone() {
        use std::os::unix::fs::PermissionsExt;
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("import.json");
        let (one, two) = (AccountId([1; 32]), AccountId([2; 32]));
        let place = (DeploymentId([3; 16]), HomeId::new("ae").unwrap());
        let made = ServiceFile::new("nightly".into(), place, Some([one].into()), 7);
        made.create(&path).unwrap();
        assert!(made.create(&path).is_err(), "it is there already");
        let read = ServiceFile::load(&path).unwrap();
        assert_eq!((read.id(), &read.content.accounts), (made.id(), &made.content.accounts));
        assert_eq!(read.account(None).unwrap(), one);
        assert!(read.account(Some(two)).is_err());
        let token = read.for_account(one).token(&[ChatId([4; 32])]).unwrap();
        let token = ServiceToken::parse(&token).unwrap();
        assert_eq!(token.claims().account, one);
        assert!(token.claims().not_before_s < crate::now_ms() / 1000);

        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(ServiceFile::load(&path).is_err());
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replacen("\"format\":3", "\"format\":4", 1)).unwrap();
        assert!(ServiceFile::load(&path).is_err());
    }
}
