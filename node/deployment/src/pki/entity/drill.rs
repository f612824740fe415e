//! Creates the directory of a restore drill's node.
//!
//! Its only private key is that of the drill certificate, so the machine cannot act as the home.

use super::{Entity, EntityError};
use crate::config::{ClusterNode, Config, HomeOptions, Limits, Listen, Tls, Trust};
use crate::pki::credentials::Credentials;
use crate::pki::descriptor::public_key;
use crate::pki::enrolment::{FirstStart, set_first_slot};
use crate::pki::files::encrypted::Protection;
use crate::pki::files::{self, Access};
use crate::pki::identity::{CertIdentity, CertRole};
use quorate_authz::unlock::{Passphrase, PassphraseParams, SlotKind};
use quorate_core::types::Secret;
use quorate_platform::system_rng;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

const NODE: u64 = 1;

pub struct Drill {
    pub config: Config,
    /// The file from which `quorate` reads the drill's key.
    pub operator_key: &'static Path,
    /// Opens the node and `operator_key`. It is `None` if the home's new nodes use key files.
    pub passphrase: Option<String>,
}

impl Entity {
    /// Writes a node with the settings of `like` to `dir`.
    ///
    /// It listens on four loopback ports from `port` on, so no user can take it for the home.
    pub fn write_drill(&self, dir: &Path, port: u16, like: &Config) -> Result<Drill, EntityError> {
        let own = &self.descriptor;
        // A drill signs nothing with this key, but a restore does.
        if public_key(&self.identity) != own.identity_key {
            let what = "not the key that descriptor.json names, so a restore would fail";
            return Err(files::content(&self.dir.join("identity.key"), what).into());
        }
        let (deployment, cluster) = (own.deployment, own.id.clone());
        let who = CertIdentity { deployment, role: CertRole::Drill, cluster, node: NODE };
        let issued = self.authority().issue(&who, &[Ipv4Addr::LOCALHOST.to_string()])?;
        let local = |offset| SocketAddr::from((Ipv4Addr::LOCALHOST, port.saturating_add(offset)));
        let (cert, key) = (Path::new("drill.crt"), Path::new("drill.key"));
        // A drill must not depend on the token or the service that unlocks the home.
        let (mut keys, has_key_file) =
            (like.keys.clone(), own.key_slots.kinds()[0] == SlotKind::KeyFile);
        keys.set_provider(if has_key_file { SlotKind::KeyFile } else { SlotKind::Passphrase });
        let config = Config {
            node: NODE,
            data_dir: "data".into(),
            listen: Listen {
                peer: local(0),
                operator: local(1),
                health: local(2),
                client: Some(local(3)),
                ..like.listen.clone()
            },
            tls: Tls {
                cert: cert.into(),
                key: key.into(),
                ca: "ca.crt".into(),
                client_cert: Some(cert.into()),
                client_key: Some(key.into()),
            },
            keys,
            trust: Trust { own: "descriptor.json".into(), dir: "trust".into() },
            nodes: vec![ClusterNode { id: NODE, peer: local(0).to_string() }],
            home: Some(HomeOptions { shards: like.groups(), drill: true, ..Default::default() }),
            web: None,
            limits: Limits { cert_warn_days: 1, ..Limits::default() },
            ..like.clone()
        };
        files::make_dir(dir)?;
        files::create(&dir.join("config.toml"), config.to_toml().as_bytes(), Access::Public)?;
        files::create(&dir.join("ca.crt"), self.authority().cert_pem().as_bytes(), Access::Public)?;
        own.save(&dir.join("descriptor.json"))?;
        // A drill refuses users for ever.
        FirstStart::New.save(dir)?;
        self.accepted()?.write_to(&dir.join("trust"))?;
        if has_key_file {
            files::ensure_secret32(&dir.join("root.key"))?;
            issued.write(&dir.join(cert), &dir.join(key))?;
            return Ok(Drill { config, operator_key: key, passphrase: None });
        }
        // A person might choose that of the root keys, which the drill's machine must not learn.
        let text = hex::encode(&Secret::<32>::generate(&mut system_rng()).expose()[..16]);
        let passphrase =
            Passphrase::parse(text.as_bytes()).expect("32 hex digits are a passphrase");
        let (pem, operator_key) = (issued.key_pem.as_bytes(), Path::new("operator.key"));
        set_first_slot(dir, &passphrase)?;
        Credentials::at(dir).write(&dir.join(key), pem)?;
        let argon2id = PassphraseParams::recommended(&mut system_rng());
        let protection = Protection::new(argon2id, &passphrase)
            .map_err(|e| files::content(operator_key, e.to_string()))?;
        protection.replace(&dir.join(operator_key), pem)?;
        files::create(&dir.join(cert), issued.cert_pem.as_bytes(), Access::Public)?;
        Ok(Drill { config, operator_key, passphrase: Some(text) })
    }
}
