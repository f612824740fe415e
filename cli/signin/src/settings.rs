//! `sign-in.toml`. Paths are relative to its directory.

use quorate_client::exit::Failure;
use quorate_core::types::AuthorityId;
use quorate_deployment::config::ProxyRange;
use quorate_deployment::layout::Layout;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use url::{Host, Url};

/// The provider's name of the trial login.
pub(crate) const TRIAL: &str = "trial";
/// Custodians take no longer issuer in a recovery.
const URL_BYTES_MAX: usize = 255;
const CAPACITY_MAX: usize = 1 << 22;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The service's origin, as clients reach it.
    pub url: String,
    /// Where it listens. Without `[tls]` or `proxies`, only a loopback address.
    pub listen: SocketAddr,
    /// Where `/metrics`, `/livez` and `/readyz` are served, over plain HTTP.
    pub metrics: Option<SocketAddr>,
    /// The exact URLs that a login may return to. Their origins may call the service.
    #[serde(default)]
    pub apps: Vec<String>,
    /// Addresses or ranges of reverse proxies and load balancers, which may name their callers.
    #[serde(default)]
    pub proxies: Vec<ProxyRange>,
    /// Whether a device without a browser can log in with a code. Default: `true`.
    #[serde(default = "yes")]
    pub code_login: bool,
    /// For how many days after its last login a device may renew without another. With 0, each
    /// renewal needs one. Default: no limit.
    pub renew_without_login_days: Option<u16>,
    /// Usernames that nobody can take, besides the built-in ones, such as the company's name.
    #[serde(default)]
    pub reserved_usernames: Vec<String>,
    /// Adds a login that believes any name. Only in an embedded deployment, and on loopback.
    #[serde(default)]
    pub trial: bool,
    pub tls: Option<TlsFiles>,
    #[serde(default)]
    pub provider: Vec<ProviderSettings>,
    #[serde(default)]
    pub limits: Limits,
}

/// A certificate of a public CA. The service reloads both files when they change.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// PEM file with the certificate, followed by its chain.
    pub cert: PathBuf,
    /// PEM file with its key.
    pub key: PathBuf,
}

/// An OpenID provider.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProviderSettings {
    /// Lower-case letters, digits and `-`. Its redirect URI is `URL/callback/NAME`.
    pub name: String,
    /// What people see. Default: the name.
    pub title: Option<String>,
    /// Exactly as its tokens have it. Logins at another issuer are other logins.
    pub issuer: String,
    /// The service's id at the provider.
    pub client_id: String,
    /// File with the client secret, mode 0600.
    pub client_secret_file: Option<PathBuf>,
    /// Whether to send the secret in the request's body, even if the provider also offers
    /// HTTP Basic. Default: `false`.
    #[serde(default)]
    pub client_secret_post: bool,
    /// What a token's `aud` may list besides `client_id`. Its `azp` must then be `client_id`.
    #[serde(default)]
    pub other_audiences: Vec<String>,
    /// PEM file with the provider's CA. Default: the system's CAs.
    pub ca: Option<PathBuf>,
    /// Scopes besides `openid`. With `profile`, the service can suggest names.
    #[serde(default)]
    pub scopes: Vec<String>,
    /// The person must have logged in at most this many seconds before: 0 to 3,600. Default: 300.
    #[serde(default = "five_minutes")]
    pub max_age_s: u64,
    /// Whether a token must prove that with `auth_time`. Default: `true`.
    #[serde(default = "yes")]
    pub require_auth_time: bool,
    /// Claims that each login must have, each with a list of its allowed values. If one provider
    /// has this table, all need it. An empty one admits anybody.
    pub require: Option<BTreeMap<String, Vec<String>>>,
}

/// Rates and capacities. A rate's number is allowed at once, and then once more in each period.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Requests of one IPv4 address or IPv6 /64. Default: 600.
    pub address_per_minute: u32,
    /// New accounts and bots of one such address. Default: 60.
    pub accounts_per_hour: u32,
    /// Logins of one person at one provider, from one such address. Default: 60.
    pub logins_per_hour: u32,
    /// Signatures and other changes of one device; also signatures with one login, and separately one account's recoveries with the code. Default: 60.
    pub changes_per_hour: u32,
    /// Lookups of names by one device. Default: 60.
    pub lookups_per_minute: u32,
    /// Concurrent requests, before and after their verification each. Default: 512.
    pub client_in_flight_max: usize,
    /// Connections. Default: 1024, or a quarter of the open files if that is less.
    pub connections_max: Option<usize>,
    /// Further connections, for devices that wait for a pairing. Default: 10000, or three quarters
    /// of the spare open files if that is less.
    pub sync_streams_max: Option<usize>,
    /// Accounts whose devices are cached. Default: 16384.
    pub cached_accounts_max: usize,
    /// Concurrent questions to the custodians about devices that are not cached. Default: 32.
    pub custodian_requests_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            address_per_minute: 600,
            accounts_per_hour: 60,
            logins_per_hour: 60,
            changes_per_hour: 60,
            lookups_per_minute: 60,
            client_in_flight_max: 512,
            connections_max: None,
            sync_streams_max: None,
            cached_accounts_max: 16_384,
            custodian_requests_max: 32,
        }
    }
}

fn yes() -> bool {
    true
}

fn five_minutes() -> u64 {
    300
}

fn is_loopback_address(url: &Url) -> bool {
    match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        _ => false,
    }
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    is_loopback_address(url) || url.host_str() == Some("localhost")
}

/// Whether nobody on the network can read what is sent to `url`.
pub(crate) fn is_protected(url: &Url) -> bool {
    url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url))
}

/// Parses a URL without credentials or a fragment.
fn plain_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok().filter(|_| text.len() <= URL_BYTES_MAX)?;
    (url.username().is_empty() && url.password().is_none() && url.fragment().is_none())
        .then_some(url)
}

/// Whether `dir` belongs to a deployment whose keys are all on this machine.
fn is_embedded(dir: &Path) -> bool {
    let Ok(dir) = dir.canonicalize() else { return false };
    let layout = dir.parent().and_then(|parent| Layout::load(parent).ok());
    layout.is_some_and(|layout| layout.authorities.iter().any(|authority| authority.dir == dir))
}

impl Settings {
    /// Reads and checks the settings of the authority in `authority_dir`.
    pub fn load(path: &Path, authority_dir: &Path) -> Result<Self, Failure> {
        let invalid = |why: String| {
            let what = format!("cannot use {}: {why}", path.display());
            Failure::usage(what, "correct it; see docs/operations/sign-in.md")
        };
        let text = std::fs::read_to_string(path).map_err(|e| invalid(e.to_string()))?;
        let mut this: Self = toml::from_str(&text).map_err(|e| invalid(e.to_string()))?;
        let problems = this.problems(is_embedded(authority_dir));
        if !problems.is_empty() {
            return Err(invalid(problems.join("; ")));
        }
        let tls = this.tls.iter_mut().flat_map(|tls| [&mut tls.cert, &mut tls.key]);
        let providers = this.provider.iter_mut();
        for file in
            tls.chain(providers.flat_map(|p| p.client_secret_file.iter_mut().chain(&mut p.ca)))
        {
            *file = path.parent().unwrap_or(Path::new("")).join(&*file);
        }
        Ok(this)
    }

    fn problems(&self, is_embedded: bool) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |condition: bool, advice: &str| {
            problems.extend((!condition).then(|| advice.to_owned()));
        };
        let url = plain_url(&self.url).filter(is_protected);
        let is_origin = url.as_ref().is_some_and(|u| u.origin().ascii_serialization() == self.url);
        require(is_origin, "write url like https://id.example, without a path or a final /");
        let is_local = self.listen.ip().is_loopback();
        let has_tls = self.tls.is_some() || !self.proxies.is_empty();
        require(has_tls || is_local, "add [tls] or proxies, or listen on loopback");
        require(!self.trial || is_embedded, "the trial login needs an embedded deployment");
        let is_private = is_local && url.as_ref().is_none_or(is_loopback);
        require(!self.trial || is_private, "the trial login needs loopback");
        require(self.trial || !self.provider.is_empty(), "add a [[provider]]");
        for app in &self.apps {
            let is_valid = plain_url(app).is_some_and(|url| is_protected(&url));
            require(is_valid, &format!("app {app} must be an https URL without a fragment"));
        }
        let mut names = BTreeSet::from([TRIAL]);
        for ProviderSettings { name, issuer, max_age_s, .. } in &self.provider {
            let is_new = AuthorityId::new(name).is_ok() && names.insert(name);
            require(is_new, &format!("provider {name} needs a name of its own, of a-z, 0-9 and -"));
            let is_valid =
                plain_url(issuer).is_some_and(|u| is_protected(&u) && u.query().is_none());
            require(is_valid, &format!("the issuer of {name} must be an https URL"));
            require(*max_age_s <= 3_600, &format!("max_age_s of {name} must be 0 to 3600"));
        }
        // Otherwise a person could link a login that outlasts their leaving.
        let kinds = BTreeSet::from_iter(self.provider.iter().map(|p| p.require.is_some()));
        require(kinds.len() < 2, "give each provider a [provider.require]; it may be empty");
        let limits = &self.limits;
        let per_hour = [limits.accounts_per_hour, limits.logins_per_hour, limits.changes_per_hour];
        let per_minute = [limits.address_per_minute, limits.lookups_per_minute];
        require(!per_hour.contains(&0) && !per_minute.contains(&0), "no limit may be 0");
        for (name, value) in [
            ("client_in_flight_max", Some(limits.client_in_flight_max)),
            ("connections_max", limits.connections_max),
            ("sync_streams_max", limits.sync_streams_max),
            ("cached_accounts_max", Some(limits.cached_accounts_max)),
            ("custodian_requests_max", Some(limits.custodian_requests_max)),
        ] {
            let is_valid = value.is_none_or(|value| (1..=CAPACITY_MAX).contains(&value));
            require(is_valid, &format!("limits.{name} must be 1 to {CAPACITY_MAX}"));
        }
        problems
    }

    /// Returns the origins whose pages may call the service.
    pub(crate) fn origins(&self) -> Vec<String> {
        let urls = self.apps.iter().filter_map(|app| plain_url(app));
        urls.map(|url| url.origin().ascii_serialization()).collect()
    }

    /// Checks where a login returns to. Returns the URL up to where the result is appended.
    pub(crate) fn return_prefix(&self, return_to: &str) -> Option<String> {
        let url = plain_url(return_to)?;
        if self.apps.iter().any(|app| plain_url(app).as_ref() == Some(&url)) {
            return Some(format!("{url}#"));
        }
        // RFC 8252, section 7.3. A browser does not send a fragment to the listening program.
        let is_program =
            url.scheme() == "http" && is_loopback_address(&url) && url.query().is_none();
        is_program.then(|| format!("{url}?"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"url = "https://id.example"
        listen = "127.0.0.1:7460"
        apps = ["https://app.example/chat"]
        [[provider]]
        name = "one"
        issuer = "https://login.example"
        client_id = "quorate""#;

    fn parse(text: &str) -> Settings {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn unsafe_settings_are_refused() {
        assert_eq!(parse(GOOD).problems(false), [""; 0]);
        for (from, to, advice) in [
            ("https://id.example", "http://id.example", "write url"),
            ("https://id.example", "https://id.example/", "write url"),
            ("127.0.0.1", "0.0.0.0", "add [tls]"),
            ("https://app", "http://app", "app http"),
            ("https://app.example/chat", "javascript:alert(1)", "app javascript"),
            ("https://login", "http://login", "issuer of one"),
            ("\"one\"", "\"trial\"", "name of its own"),
            ("apps", "trial = true\napps", "needs loopback"),
        ] {
            let problems = parse(&GOOD.replace(from, to)).problems(true);
            assert!(problems.len() == 1 && problems[0].contains(advice), "{to}: {problems:?}");
        }
    }

    #[test]
    fn required_claims_of_one_provider_need_a_decision_about_each() {
        let two = "[[provider]]\nname = 'two'\nissuer = 'https://two.example'\nclient_id = 'q'";
        let text = format!("{GOOD}\n[provider.require]\ngroups = ['staff']\n{two}\n");
        let count = |end| parse(&format!("{text}{end}")).problems(false).len();
        assert_eq!(["", "[provider.require]"].map(count), [1, 0]);
    }

    #[test]
    fn the_trial_login_needs_an_embedded_deployment() {
        let local = "url = 'http://127.0.0.1:1'\nlisten = '127.0.0.1:1'\ntrial = true\n";
        assert_eq!([true, false].map(|embedded| parse(local).problems(embedded).len()), [0, 1]);
    }

    #[test]
    fn a_login_returns_only_to_an_app_or_to_loopback() {
        let prefix = |url| parse(GOOD).return_prefix(url);
        assert_eq!(prefix("https://app.example/chat").unwrap(), "https://app.example/chat#");
        assert_eq!(prefix("http://[::1]:5/done").unwrap(), "http://[::1]:5/done?");
        for url in [
            "https://app.example/chat/../other",
            "https://app.example/chat?next=x",
            "https://app.example/chat#x",
            "https://app.example.evil.example/chat",
            "http://127.0.0.1@evil.example/",
            "http://127.0.0.1.evil.example/",
            "http://evil.example\\@127.0.0.1/",
            "http://127.0.0.1:5/redirect?to=evil",
            "http://localhost:5/",
        ] {
            assert_eq!(prefix(url), None, "{url}");
        }
    }
}
