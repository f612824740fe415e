//! Finds a deployment and connects to it.
//!
//! A deployment directory holds `client.toml`, or `layout.toml` if the whole deployment runs on this machine. Its
//! folder `client/` keeps what this client must remember: a secret, journals of imports, the
//! custodians' present keys, and which nodes answered last or are revoked.

use crate::accounts::keystore::Keystore;
use crate::accounts::registry::RegistryClient;
use crate::accounts::service::ServiceFile;
use crate::accounts::signer::{GRANT_LIFE_S, Signer};
use crate::accounts::submission::Submitter;
use crate::accounts::trust::{self, TrustedCustodians};
use crate::client::transport::operator_tls_config;
use crate::client::{Client, ClientOptions, Identity};
use crate::exit::{Exit, Failure};
use crate::homes::{Homes, unlisted_home};
use crate::private_file;
use crate::revocations::Revocations;
use crate::small_file::read_limited;
use quorate_authz::officers::KeyHash;
use quorate_core::types::{AccountId, HomeId, Secret};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::layout::{ClusterLayout, Layout};
use quorate_deployment::pki::charter::Charter;
use quorate_deployment::pki::expiry::CredentialExpiry;
use quorate_deployment::pki::files::encrypted;
use quorate_deployment::pki::people::REQUESTED_KEY_FILE;
use quorate_deployment::pki::person::Person;
use quorate_deployment::pki::trust::revisions::Revisions;
use quorate_deployment::pki::{Descriptor, TrustStore};
use quorate_deployment::trust_file::TrustFile;
use quorate_protocol::code::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Longest wait for revocations before a request to any one node, which may be an urgent freeze.
const LEARN_BRIEFLY_MS: u64 = 2_000;
/// Longest wait for revocations before a request that waits for every node anyway.
const LEARN_MS: u64 = 10_000;

/// `client.toml`. Paths are relative to its directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientFile {
    /// Deployment id, hex.
    #[serde(default)]
    pub deployment: String,
    /// Directory with the descriptors of every home and custodian, and the charter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trust: Option<PathBuf>,
    /// The account that gets reports of messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moderators: Option<AccountId>,
    /// The URL of an identity authority's sign-in service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_in: Option<String>,
    /// One table for each home. New accounts get the first, unless the user names another.
    #[serde(rename = "home")]
    pub homes: Vec<HomeFile>,
    /// `https://HOST:PORT` of each audit plane, by custodian.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub audit: BTreeMap<String, Vec<String>>,
    /// Operator plane of each cluster that this user operates, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub operator: BTreeMap<String, OperatorFile>,
}

/// How to reach a home's client plane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HomeFile {
    /// The home's name. Its grants are valid there only.
    pub name: String,
    /// `https://HOST:PORT` of each node.
    pub endpoints: Vec<String>,
    /// PEM file with the home's own CA. Without it, the system's CAs are trusted.
    #[serde(default)]
    pub ca: PathBuf,
}

/// How to reach one cluster's operator plane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorFile {
    /// `https://HOST:PORT` of each node.
    pub endpoints: Vec<String>,
    /// PEM file with the cluster's CA.
    pub ca: PathBuf,
    /// PEM file with the operator's certificate.
    pub certificate: PathBuf,
    /// PEM file with the operator's key.
    pub key: PathBuf,
}

impl ClientFile {
    /// Makes the file of a local deployment, where this user operates every cluster.
    pub fn from_layout(layout: &Layout) -> Self {
        let https = |address: &SocketAddr| format!("https://{address}");
        let operator = |c: &ClusterLayout| {
            let file = OperatorFile {
                endpoints: c.nodes.iter().map(|n| https(&n.operator)).collect(),
                ca: c.ca.clone(),
                certificate: c.operator_cert.clone(),
                key: c.operator_key.clone(),
            };
            (c.name.clone(), file)
        };
        let audit = |c: &ClusterLayout| {
            let at: Vec<_> = c.nodes.iter().filter_map(|n| n.audit.as_ref().map(https)).collect();
            (!at.is_empty()).then(|| (c.name.clone(), at))
        };
        let home = |c: &ClusterLayout| HomeFile {
            name: c.name.clone(),
            endpoints: c.nodes.iter().filter_map(|n| n.client.as_ref().map(https)).collect(),
            ca: c.ca.clone(),
        };
        Self {
            moderators: None,
            sign_in: layout.sign_in.clone(),
            deployment: layout.deployment.to_string(),
            homes: layout.homes().map(home).collect(),
            trust: None,
            audit: layout.clusters.iter().filter_map(audit).collect(),
            operator: layout.clusters.iter().map(operator).collect(),
        }
    }

    /// Whether one of the homes has this name.
    pub fn is_home(&self, name: &str) -> bool {
        self.homes.iter().any(|home| home.name == name)
    }

    fn home_names(&self) -> String {
        Vec::from_iter(self.homes.iter().map(|home| home.name.as_str())).join(", ")
    }

    fn check_homes(&self) -> Result<(), String> {
        let mut names = BTreeSet::new();
        for home in &self.homes {
            if !names.insert(home.id().map_err(|e| e.what)?) {
                return Err(format!("it has two homes with the name {}", home.name));
            }
        }
        if names.is_empty() { Err("it has no [[home]]".into()) } else { Ok(()) }
    }

    /// Writes the file to `dir/client.toml`.
    pub fn write(&self, dir: &Path) -> std::io::Result<()> {
        let text = toml::to_string(self).map_err(std::io::Error::other)?;
        std::fs::write(dir.join("client.toml"), text)
    }
}

impl HomeFile {
    /// Parses the home's name.
    pub fn id(&self) -> Result<HomeId, Failure> {
        HomeId::new(&self.name).map_err(|e| {
            Failure::usage(format!("a home's name is invalid: {e}"), "correct it in client.toml")
        })
    }
}

/// A deployment directory.
#[derive(Clone, Debug)]
pub struct Deployment {
    /// The directory.
    pub dir: PathBuf,
    /// Its `client.toml`.
    pub file: ClientFile,
    /// How long grants are valid, in seconds.
    pub grant_life_s: u64,
    /// The home that the user has named for commands that concern one.
    pub chosen_home: Option<HomeId>,
}

/// The directory of `quorate dev`, unless the user names another.
pub fn default_dir() -> Option<PathBuf> {
    Some(xdg_dir("XDG_STATE_HOME", ".local/state")?.join("quorate/dev"))
}

/// The XDG base directory in `variable`, or `fallback` below the user's home directory.
pub(crate) fn xdg_dir(variable: &str, fallback: &str) -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|p| p.is_absolute());
    absolute(variable).or_else(|| Some(absolute("HOME")?.join(fallback)))
}

impl Deployment {
    /// Reads the deployment in `given`, or in the directory of `quorate dev`.
    pub fn find(given: Option<&Path>) -> Result<Self, Failure> {
        let next = "start one with `quorate dev` in another terminal, or name its directory with --deployment DIR or QUORATE_DEPLOYMENT";
        let missing = |why: &str| Failure::usage(format!("no deployment {why}"), next);
        let dir = given.map(Path::to_owned).or_else(default_dir);
        let dir =
            dir.ok_or_else(|| missing("given, and neither XDG_STATE_HOME nor HOME is set"))?;
        let path = dir.join("client.toml");
        if !path.exists()
            && dir.join(REQUESTED_KEY_FILE).exists()
            && !dir.join("layout.toml").exists()
        {
            let next = "give your request to the holder of the root key, and run `quorate person install FILE` with the answer";
            return Err(Failure::usage(format!("{} has no certificate yet", dir.display()), next));
        }
        let why = format!("at {}: it has neither client.toml nor layout.toml", dir.display());
        let mut this = Self {
            dir,
            file: ClientFile::default(),
            grant_life_s: GRANT_LIFE_S,
            chosen_home: None,
        };
        this.file = match read_limited(&path) {
            Ok(bytes) => toml::from_slice(&bytes).map_err(|e| this.invalid("client.toml", e))?,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
                ClientFile::from_layout(&this.layout()?.ok_or_else(|| missing(&why))?)
            }
            Err(e) => return Err(Failure::file("read", &path, &e)),
        };
        this.file.check_homes().map_err(|why| this.invalid("client.toml", why))?;
        Ok(this)
    }

    /// Returns the chosen home, else the only home, else the only one that this user operates.
    pub fn home(&self) -> Result<&HomeFile, Failure> {
        let ClientFile { homes, operator, .. } = &self.file;
        if self.chosen_home.is_some() || homes.len() == 1 {
            return self.default_home();
        }
        match Vec::from_iter(homes.iter().filter(|home| operator.contains_key(&home.name)))[..] {
            [only] => Ok(only),
            _ => Err(Failure::usage(
                format!("this deployment has several homes: {}", self.file.home_names()),
                "name one with --home NAME or QUORATE_HOME",
            )),
        }
    }

    /// Returns the chosen home, else the first. Operators' changes must use [`Self::home`].
    pub fn default_home(&self) -> Result<&HomeFile, Failure> {
        match &self.chosen_home {
            Some(name) => self.home_named(name.as_str()),
            None => self.file.homes.first().ok_or_else(|| self.invalid("client.toml", "no home")),
        }
    }

    /// Returns the home with this name.
    pub fn home_named(&self, name: &str) -> Result<&HomeFile, Failure> {
        self.file.homes.iter().find(|home| home.name == name).ok_or_else(|| {
            let what = format!("client.toml has no home {name}, only {}", self.file.home_names());
            let next = "check the name, or ask your operator for that home's [[home]] table";
            Failure::new(Exit::Usage, "unknown_home", what, next)
        })
    }

    /// Returns the same deployment with this home chosen.
    pub fn at(&self, name: &str) -> Result<Self, Failure> {
        Ok(Self { chosen_home: Some(self.home_named(name)?.id()?), ..self.clone() })
    }

    /// Connects to the operator plane of [`Self::home`].
    pub fn home_operator(&self) -> Result<Client, Failure> {
        self.operator(&self.home()?.name)
    }

    /// Returns the URL of the sign-in service.
    pub fn sign_in_url(&self) -> Result<String, Failure> {
        let next =
            "ask your identity authority for its URL, and write it into client.toml as `sign_in`";
        let url = self.file.sign_in.as_ref().map(|url| url.trim_end_matches('/').to_owned());
        url.ok_or_else(|| Failure::usage("this deployment names no sign-in service", next))
    }

    fn invalid(&self, file: &str, why: impl std::fmt::Display) -> Failure {
        let what = format!("{} is invalid: {why}", self.dir.join(file).display());
        Failure::usage(what, "correct it (see docs/accounts.md), or create the deployment again")
    }

    fn read(&self, what: &str, path: &Path) -> Result<Vec<u8>, Failure> {
        let path = self.dir.join(path);
        read_limited(&path).map_err(|e| Failure::file(&format!("read {what}"), &path, &e))
    }

    /// Connects to a cluster's operator plane, with the operator's certificate.
    ///
    /// It refuses the nodes whose revocation this machine knows.
    pub fn operator(&self, cluster: &str) -> Result<Client, Failure> {
        self.any_node(&self.revocations(cluster)?)
    }

    /// Connects to the operator plane of each node of a cluster separately.
    pub fn operator_of_each(&self, cluster: &str) -> Result<Vec<Client>, Failure> {
        self.each_node(&self.revocations(cluster)?)
    }

    /// Like [`Self::operator`], but first asks all nodes which ones are revoked.
    ///
    /// Use it if a false confirmation would do harm.
    pub async fn checked_operator(&self, cluster: &str) -> Result<Client, Failure> {
        self.any_node(&self.newest_revocations(cluster, LEARN_BRIEFLY_MS).await?)
    }

    /// Like [`Self::operator_of_each`], but first asks all nodes which ones are revoked.
    ///
    /// Use it to send a secret.
    pub async fn checked_operator_of_each(&self, cluster: &str) -> Result<Vec<Client>, Failure> {
        self.each_node(&self.newest_revocations(cluster, LEARN_MS).await?)
    }

    /// Like [`Self::operator_of_each`], but accepts only locked nodes with these fingerprints.
    ///
    /// Without any fingerprint, the result is empty.
    pub fn locked_nodes(&self, cluster: &str, pinned: &[KeyHash]) -> Result<Vec<Client>, Failure> {
        let revoked = self.revocations(cluster)?;
        let each = self.operator_file(cluster)?.endpoints.chunks(1).filter(|_| !pinned.is_empty());
        each.map(|one| self.operator_at(&revoked, one, pinned)).collect()
    }

    fn any_node(&self, revoked: &Revocations) -> Result<Client, Failure> {
        let cluster = &revoked.company.id;
        let client = self.operator_at(revoked, &self.operator_file(cluster)?.endpoints, &[])?;
        Ok(self.remembering(client, &format!("last-node-{cluster}")))
    }

    fn each_node(&self, revoked: &Revocations) -> Result<Vec<Client>, Failure> {
        let endpoints = &self.operator_file(&revoked.company.id)?.endpoints;
        endpoints.chunks(1).map(|one| self.operator_at(revoked, one, &[])).collect()
    }

    fn revocations(&self, cluster: &str) -> Result<Revocations, Failure> {
        // A company's directory has its descriptor beside its CA, and a person's has it in `trust`.
        let own = self.dir.join(&self.operator_file(cluster)?.ca).with_file_name("descriptor.json");
        let trusted = self.trust_dir(None).map(|dir| dir.join(format!("{cluster}.json")));
        let loaded = [own].into_iter().chain(trusted).map(|path| Descriptor::load(&path));
        let mut why = String::new();
        let known = loaded.filter_map(|loaded| loaded.map_err(|e| why = format!(" ({e})")).ok());
        let known = Vec::from_iter(known.filter(|d| d.id == cluster));
        Revocations::load(known.into_iter(), self.state_dir().ok()).ok_or_else(|| {
            let what = format!("{} has no valid descriptor of {cluster}{why}", self.dir.display());
            let next = "copy the company's descriptor.json beside its CA file, or run `quorate person install FILE` again";
            Failure::usage(what, next)
        })
    }

    async fn newest_revocations(
        &self,
        cluster: &str,
        wait_ms: u64,
    ) -> Result<Revocations, Failure> {
        let mut revoked = self.revocations(cluster)?;
        // A single node would not report its own revocation.
        if self.operator_file(cluster)?.endpoints.len() > 1 {
            let nodes = self.each_node(&revoked)?;
            revoked.learn(&nodes, wait_ms).await;
        }
        Ok(revoked)
    }

    fn operator_file(&self, cluster: &str) -> Result<&OperatorFile, Failure> {
        let names: Vec<_> = self.file.operator.keys().map(String::as_str).collect();
        let what = format!("no operator certificate for cluster {cluster} is known here");
        let next = match names.is_empty() {
            true => format!("ask an operator of {cluster} to run this command"),
            false => {
                format!("ask its operator, or choose one of these clusters: {}", names.join(", "))
            }
        };
        self.file.operator.get(cluster).ok_or_else(|| Failure::usage(what, next))
    }

    fn expiry_at(&self, cluster: &str) -> Option<CredentialExpiry> {
        let pem = read_limited(&self.dir.join(&self.file.operator.get(cluster)?.certificate));
        Some(CredentialExpiry::of_person(cluster, &Person::of_pem(&pem.ok()?)?))
    }

    /// Describes this user's operator certificates that are still valid, but expire soon.
    pub fn expiry_warnings(&self) -> Vec<String> {
        let now_ms = quorate_platform::now_ms();
        let all = self.file.operator.keys().filter_map(|cluster| self.expiry_at(cluster));
        all.filter(|e| !e.has_passed(now_ms)).filter_map(|e| e.warning(now_ms)).collect()
    }

    fn operator_at(
        &self,
        revoked: &Revocations,
        endpoints: &[String],
        pinned: &[KeyHash],
    ) -> Result<Client, Failure> {
        let cluster = &revoked.company.id;
        let file = self.operator_file(cluster)?;
        let ca = self.read("the CA file", &file.ca)?;
        let certificate = self.read("the operator's certificate", &file.certificate)?;
        let now_ms = quorate_platform::now_ms();
        if let Some(expiry) = self.expiry_at(cluster).filter(|e| e.has_passed(now_ms)) {
            let what = format!("{}; nothing was done", expiry.describe(now_ms));
            let code = ErrorCode::CertificateExpired;
            return Err(Failure::new(Exit::Denied, code, what, expiry.remedy));
        }
        let key = self.read("the operator's key", &file.key)?;
        let key = encrypted::decode(&self.dir.join(&file.key), key)?;
        let identity = Identity { certificate_pem: &certificate, key_pem: &key };
        operator_tls_config(&ca, identity, &revoked.company, revoked.floors.clone(), pinned)
            .and_then(|tls| Client::with_tls(endpoints, tls, ClientOptions::default()))
            .map_err(|e| self.invalid("client.toml", format!("operator plane of {cluster}: {e}")))
    }

    /// Reads `layout.toml`, if the whole deployment runs on this machine.
    pub fn layout(&self) -> Result<Option<Layout>, Failure> {
        let layout = self.dir.join("layout.toml").exists().then(|| Layout::load(&self.dir));
        layout.transpose().map_err(|e| self.invalid("layout.toml", e))
    }

    /// The directory with everybody's descriptors: `given`, else the one that `client.toml` names.
    fn trust_dir(&self, given: Option<&Path>) -> Option<PathBuf> {
        let named = || self.file.trust.as_ref().map(|t| self.dir.join(t));
        given.map(Path::to_owned).or_else(named)
    }

    /// Reads everybody's descriptors from `given`, from the directory that `client.toml` names, or from an
    /// embedded deployment.
    pub fn trust(&self, given: Option<&Path>) -> Result<Option<Arc<TrustStore>>, Failure> {
        if let Some(dir) = self.trust_dir(given) {
            return trust::trust_of_dir(&dir).map(Some);
        }
        let embedded = self.layout()?.map(|l| trust::trust_of_layout(&l)).transpose()?;
        Ok(embedded.map(|(trust, _)| trust))
    }

    /// All revisions of the charter, from the same places as [`Self::trust`].
    pub fn revisions(&self, given: Option<&Path>) -> Result<Option<Revisions>, Failure> {
        if let Some(dir) = self.trust_dir(given) {
            return trust::revisions_of_dir(&dir).map(Some);
        }
        let embedded = self.layout()?.map(|l| trust::trust_of_layout(&l)).transpose()?;
        embedded
            .map(|(store, dir)| Revisions::load(&dir, store).map_err(trust::unusable))
            .transpose()
    }

    /// The charter beside the descriptors of [`Self::trust`].
    pub fn charter(&self, given: Option<&Path>) -> Result<Option<Charter>, Failure> {
        if let Some(dir) = self.trust_dir(given) {
            return trust::charter_of_dir(&dir).map(Some);
        }
        let embedded = self.layout()?.map(|l| trust::trust_of_layout(&l)).transpose()?;
        embedded.map(|(_, dir)| trust::charter_of_dir(&dir)).transpose()
    }

    /// The custodians' keys and policies, from the same places as [`Self::trust`].
    pub fn known(&self, given: Option<&Path>) -> Result<Option<TrustedCustodians>, Failure> {
        let Some(dir) = self.trust_dir(given) else {
            return self.layout()?.map(|l| TrustedCustodians::of_layout(&l)).transpose();
        };
        let trust = trust::trust_of_dir(&dir)?;
        let (this, store) = (self.clone(), trust.clone());
        let connect = move |role: ClusterRole| -> Vec<Client> {
            match role {
                ClusterRole::Home => {
                    this.file.homes.iter().flat_map(|home| this.client_at(home, None)).collect()
                }
                _ => RegistryClient::of_device(&store, &this.file.audit).into_clients(),
            }
        };
        // A directory that is given for one command must not decide what later ones trust.
        let file =
            self.state_dir().ok().filter(|_| given.is_none()).map(|dir| dir.join("known-trust"));
        TrustedCustodians::of(&trust, &dir, 0, Box::new(connect), file).map(Some)
    }

    /// The trust file of apps, from the same places as [`Self::trust`].
    pub fn trust_file(&self) -> Result<TrustFile, Failure> {
        if let Some(dir) = self.trust_dir(None) {
            return trust::trust_file_of_dir(&dir);
        }
        let missing = || Failure::usage("client.toml names no charter", trust::TRUST_NEXT);
        let layout = self.layout()?.ok_or_else(missing)?;
        let (store, _) = trust::trust_of_layout(&layout)?;
        Ok(trust::with_ends(TrustFile::of_layout(&layout)?, &store))
    }

    /// Returns the ways to the custodians for an account's statements. See [`Self::trust`].
    pub fn submitter(&self, trust: Option<&Path>) -> Result<Submitter, Failure> {
        let direct = self.trust(trust)?.map(|t| RegistryClient::of_device(&t, &self.file.audit));
        let (direct, trusted) = (direct.unwrap_or_default(), self.known(trust)?);
        Ok(Submitter { homes: self.anonymous_homes(), direct, trusted })
    }

    /// Connects to all homes for the keystore's device. See [`Self::trust`] for `trust`.
    ///
    /// A home that only the charter lists counts as one that does not answer. Without a charter, so
    /// does the account's home, because nothing shows that it has left.
    pub fn homes(&self, keystore: &Keystore, trust: Option<&Path>) -> Result<Homes, Failure> {
        let (any, mut clients) = (self.signer(keystore)?, Vec::new());
        for home in &self.file.homes {
            let signer = self.at(&home.name)?.signer(keystore)?;
            clients.push((home.id()?, self.client_at(home, Some(signer))));
        }
        // Commands that need the charter report its faults. Reading and writing go on without it.
        let charter = self.charter(trust).ok().flatten();
        let chartered = charter.iter().flat_map(|charter| charter.homes()).map(|home| &home.id);
        let own = keystore.home().filter(|_| charter.is_none());
        let named = chartered.filter_map(|name| HomeId::new(name).ok()).chain(own);
        for name in BTreeSet::from_iter(named.filter(|name| !self.file.is_home(name.as_str()))) {
            let failure = unlisted_home(&name);
            clients.push((name, Err(failure)));
        }
        let trusted = if clients.len() > 1 { self.known(trust).ok().flatten() } else { None };
        let (own, chosen) = (keystore.home(), self.chosen_home.clone());
        Ok(Homes::new(clients, Some(any), trusted, own, chosen, charter.is_some()))
    }

    /// Connects to all homes without a device, to submit statements. The chosen home is first.
    pub fn anonymous_homes(&self) -> Result<Homes, Failure> {
        let mut clients = Vec::new();
        for home in &self.file.homes {
            clients.push((home.id()?, self.client_at(home, None)));
        }
        Ok(Homes::new(clients, None, None, None, self.chosen_home.clone(), false))
    }

    /// Signs for the keystore's device at the chosen home, else the account's, else the first.
    ///
    /// Fails while a login is not finished. To reach all chats, use [`Self::homes`].
    pub fn signer(&self, keystore: &Keystore) -> Result<Arc<Signer>, Failure> {
        let own = keystore.home().filter(|own| self.file.is_home(own.as_str()));
        let home = match own.filter(|_| self.chosen_home.is_none()) {
            Some(own) => own,
            None => self.default_home()?.id()?,
        };
        let (dir, its, this) = (keystore.dir.display(), keystore.deployment, &self.file.deployment);
        if *this != its.to_string() {
            let what = format!("the keystore in {dir} is for deployment {its}, not \"{this}\"");
            return Err(Failure::usage(what, "name another one with --keystore DIR, or log in"));
        }
        if !keystore.enrolled {
            let what = format!("the login of {} is not finished", keystore.name);
            let next = "run `quorate login` again, with --complete FILE if an identity authority returned one";
            return Err(Failure::new(Exit::Usage, "not_enrolled", what, next));
        }
        Ok(keystore.signer(home)?.with_grant_life(self.grant_life_s))
    }

    /// Connects to the home with a service credential, to append messages for `account`.
    pub fn client_of_service(
        &self,
        file: ServiceFile,
        account: AccountId,
    ) -> Result<Client, Failure> {
        let (deployment, home) = (file.content.deployment, file.content.home.as_str());
        if deployment.to_string() != self.file.deployment || !self.file.is_home(home) {
            let what = format!("the service credential is for home {home} of {deployment}");
            return Err(Failure::usage(what, "name that deployment with --deployment DIR"));
        }
        Ok(self.at(home)?.client(None)?.with_service(Arc::new(file.for_account(account))))
    }

    /// Connects to the signer's home. Without a `signer`, it connects to [`Self::default_home`],
    /// and can only check availability.
    pub fn client(&self, signer: Option<Arc<Signer>>) -> Result<Client, Failure> {
        self.client_at(self.home_of(signer.as_deref())?, signer)
    }

    /// Like [`Self::client`], for each node of that home separately.
    pub fn client_of_each(&self, signer: Option<&Arc<Signer>>) -> Result<Vec<Client>, Failure> {
        let home = self.home_of(signer.map(Arc::as_ref))?;
        let node = |one: &[String]| HomeFile { endpoints: one.to_vec(), ..home.clone() };
        home.endpoints.chunks(1).map(|one| self.client_at(&node(one), signer.cloned())).collect()
    }

    fn home_of(&self, signer: Option<&Signer>) -> Result<&HomeFile, Failure> {
        signer.map_or_else(|| self.default_home(), |s| self.home_named(s.home().as_str()))
    }

    fn client_at(&self, home: &HomeFile, signer: Option<Arc<Signer>>) -> Result<Client, Failure> {
        let (HomeFile { name, endpoints, ca }, options) = (home, ClientOptions::default());
        let client = match ca.as_os_str().is_empty() {
            true => Client::public(endpoints, signer, options),
            false => Client::new(endpoints, &self.read("the CA file", ca)?, signer, options),
        };
        let client =
            client.map_err(|e| self.invalid("client.toml", format!("home {name}: {e}")))?;
        let client = if self.file.homes.len() > 1 { client.with_label(home.id()?) } else { client };
        Ok(self.remembering(client, &format!("last-node.{name}")))
    }

    fn remembering(&self, client: Client, file: &str) -> Client {
        // The deployment directory may be read-only.
        if let Ok(dir) = self.state_dir() {
            client.remember_node_in(dir.join(file));
        }
        client
    }

    /// Creates the directory for this client's state, with mode 0700.
    fn state_dir(&self) -> Result<PathBuf, Failure> {
        let dir = self.dir.join("client");
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.map_err(|e| Failure::file("create", &dir, &e))?;
        Ok(dir)
    }

    /// The directory for journals of an account's imports to one home.
    pub fn imports_dir(&self, account: &AccountId, home: &HomeId) -> Result<PathBuf, Failure> {
        Ok(self.state_dir()?.join("imports").join(format!("{account}-{home}")))
    }

    /// Returns this client's random secret, and creates it at first use.
    /// It keys digests of content: with an unkeyed digest, anyone could confirm a guess.
    pub fn secret(&self) -> Result<Secret<32>, Failure> {
        let path = self.state_dir()?.join("secret");
        if !path.exists() {
            let fresh = Secret::<32>::generate(&mut rand::rng());
            match private_file::create(&path, fresh.expose(), "write") {
                Ok(()) => return Ok(fresh),
                // Another process was faster.
                Err(_) if path.exists() => {}
                Err(e) => return Err(e),
            }
        }
        let bytes = private_file::read(&path, "read")?;
        Secret::from_slice(&bytes).ok_or_else(|| {
            let what = format!("{} must hold 32 bytes, it has {}", path.display(), bytes.len());
            let next = "delete it; interrupted imports then start from the beginning";
            Failure::new(Exit::Failed, "client_secret", what, next)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn home(name: &str) -> HomeFile {
        let endpoints = vec!["https://127.0.0.1:7000".into()];
        HomeFile { name: name.into(), endpoints, ca: "ca.pem".into() }
    }

    #[test]
    fn a_home_is_never_guessed_among_several() {
        let dir = tempfile::tempdir().unwrap();
        let load = |homes: &[&str], operated: &[&str]| {
            let operator = operated.iter().map(|n| (n.to_string(), OperatorFile::default()));
            let (homes, operator) = (homes.iter().copied().map(home).collect(), operator.collect());
            ClientFile { homes, operator, ..ClientFile::default() }.write(dir.path()).unwrap();
            Deployment::find(Some(dir.path()))
        };
        assert_eq!(load(&["ae"], &[]).unwrap().home().unwrap().name, "ae");
        assert_eq!(load(&["ae", "us"], &["us", "ch"]).unwrap().home().unwrap().name, "us");
        let both = load(&["ae", "us"], &["ae", "us"]).unwrap();
        assert!(both.home().unwrap_err().next.contains("--home"));
        assert_eq!(both.default_home().unwrap().name, "ae");
        assert_eq!(both.at("us").unwrap().home().unwrap().name, "us");
        assert!(both.at("eu").is_err());
        for invalid in [&[][..], &["ae", "ae"], &["AE"]] {
            assert!(load(invalid, &[]).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn a_client_file_round_trips_and_refuses_unknown_keys() {
        let dir = tempfile::tempdir().unwrap();
        let file = ClientFile {
            homes: vec![home("ae"), home("us")],
            operator: [("ch".to_owned(), OperatorFile::default())].into(),
            ..ClientFile::default()
        };
        file.write(dir.path()).unwrap();
        assert_eq!(Deployment::find(Some(dir.path())).unwrap().file, file);
        std::fs::write(
            dir.path().join("client.toml"),
            "[[home]]\nname = \"ae\"\nendpoints = []\ncolour = 1\n",
        )
        .unwrap();
        let e = Deployment::find(Some(dir.path())).unwrap_err();
        assert!(e.what.contains("colour"), "{e}");
        let e = Deployment::find(Some(&dir.path().join("none"))).unwrap_err();
        assert!(e.what.contains("no deployment at") && e.next.contains("quorate dev"), "{e}");
    }

    #[test]
    fn the_secret_is_made_once_and_for_its_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        let d = Deployment {
            grant_life_s: GRANT_LIFE_S,
            dir: dir.path().into(),
            file: ClientFile::default(),
            chosen_home: None,
        };
        let first = d.secret().unwrap();
        assert_eq!(first.expose(), d.secret().unwrap().expose());
        let path = dir.path().join("client/secret");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::write(&path, b"short").unwrap();
        assert!(d.secret().is_err());
    }
}
