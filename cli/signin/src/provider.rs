//! The authorization code flow at one OpenID provider (OpenID Connect Core 1.0, section 3.1).

use crate::fetch::Fetcher;
use crate::settings::{ProviderSettings, is_protected};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode};
use openidconnect::core::{CoreJsonWebKey, CoreJwsSigningAlgorithm};
use openidconnect::http::request::Builder;
use openidconnect::{
    AsyncHttpClient, ClientSecret, HttpResponse, JsonWebKey, PkceCodeChallenge, PkceCodeVerifier,
    RedirectUrl,
};
use quorate_client::exit::Failure;
use quorate_client::now_ms;
use quorate_deployment::pki::{files, tls};
use quorate_signin::logins::{FLOW_LIFE_MS, Flow, Identity};
use quorate_signin::openid::{ExpectedClaims, IdToken, ProviderMetadata, parse_keys};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::sync::Arc;
use std::time::{Duration, Instant};
use url::{Url, form_urlencoded};

pub(crate) use quorate_signin::openid::LoginError;

/// A key that the provider has withdrawn is accepted for at most this long.
const METADATA_LIFE: Duration = Duration::from_secs(600);
/// A provider that has failed is not asked again for this long.
const FAILURE_LIFE: Duration = Duration::from_secs(1);
/// How many keys are tried for one token. A token without `kid` can be of any key.
const KEYS_TRIED_MAX: usize = 16;

pub(crate) struct Discovered {
    authorization_endpoint: Url,
    token_endpoint: Url,
    keys: Vec<CoreJsonWebKey>,
    has_basic: bool,
    sends_issuer: bool,
}

impl Discovered {
    /// Verifies a token's signature. The library refuses a key of another use, type or algorithm.
    fn verify(&self, token: &IdToken) -> Result<(), LoginError> {
        let algorithm: CoreJwsSigningAlgorithm =
            serde_json::from_value(token.algorithm.as_str().into()).map_err(|_| {
                LoginError::new("token", "`alg` in the ID token's header is unknown")
            })?;
        let mut detail =
            "`kid` in the ID token's header names no usable key in the key set".to_owned();
        let wanted = token.key_id.as_deref();
        let keys = self.keys.iter();
        let keys =
            keys.filter(|key| wanted.is_none() || wanted == key.key_id().map(|id| id.as_str()));
        for key in keys.take(KEYS_TRIED_MAX) {
            match key.verify_signature(&algorithm, token.signed.as_bytes(), &token.signature) {
                Ok(()) => return Ok(()),
                Err(error) => detail = format!("the ID token's signature is not valid: {error}"),
            }
        }
        Err(LoginError::new("token", detail))
    }
}

/// Parses a URL of the discovery document.
///
/// Clients open one of them, so it must not be `javascript:` or `file:`.
fn endpoint(name: &str, text: &str) -> Result<Url, LoginError> {
    Url::parse(text).ok().filter(is_protected).ok_or_else(|| {
        let detail = format!("`{name}` in the discovery document is not an https URL");
        LoginError::new("unavailable", detail)
    })
}

fn unavailable(error: &dyn std::error::Error) -> LoginError {
    let causes = std::iter::successors(Some(error), |error| error.source());
    LoginError::new("unavailable", Vec::from_iter(causes.map(ToString::to_string)).join(": "))
}

type Discovery = Result<Arc<Discovered>, LoginError>;

pub(crate) struct Provider {
    pub settings: ProviderSettings,
    pub redirect: RedirectUrl,
    secret: Option<ClientSecret>,
    fetcher: Fetcher,
    /// The last result, and when it arrived.
    discovery: tokio::sync::Mutex<Option<(Instant, Discovery)>>,
}

impl Provider {
    pub fn new(settings: &ProviderSettings, service_url: &str) -> Result<Self, Failure> {
        let invalid = |why: &dyn std::fmt::Display| {
            let what = format!("provider {}: {why}", settings.name);
            Failure::usage(what, "correct its settings; see docs/operations/sign-in.md")
        };
        let secret = settings.client_secret_file.as_deref().map(files::read_secret);
        let secret = secret.transpose().map_err(|e| invalid(&e))?;
        let mut roots = rustls::RootCertStore::empty();
        match &settings.ca {
            None => roots = tls::system_roots(),
            Some(path) => {
                for der in CertificateDer::pem_file_iter(path).map_err(|e| invalid(&e))? {
                    roots.add(der.map_err(|e| invalid(&e))?).map_err(|e| invalid(&e))?;
                }
            }
        }
        let redirect = RedirectUrl::new(format!("{service_url}/callback/{}", settings.name));
        Ok(Self {
            settings: settings.clone(),
            redirect: redirect.map_err(|e| invalid(&e))?,
            secret: secret.map(|s| ClientSecret::new(String::from_utf8_lossy(&s).trim().into())),
            fetcher: Fetcher::new(roots),
            discovery: Default::default(),
        })
    }

    /// Returns the provider's endpoints and keys. With `since`, they were fetched after it.
    pub async fn discover(&self, since: Option<Instant>) -> Discovery {
        let mut last = self.discovery.lock().await;
        if let Some((at, result)) = &*last
            && at.elapsed() < if result.is_ok() { METADATA_LIFE } else { FAILURE_LIFE }
            && since.is_none_or(|since| since <= *at)
        {
            return result.clone();
        }
        let result = self.fetch_metadata().await.map(Arc::new);
        metrics::gauge!("quorate_sign_in_provider_up", "provider" => self.settings.name.clone())
            .set(u8::from(result.is_ok()));
        *last = Some((Instant::now(), result.clone()));
        result
    }

    async fn send(&self, request: Builder, body: String) -> Result<HttpResponse, LoginError> {
        let request = request.header(ACCEPT, "application/json").body(body.into_bytes());
        let request = request.map_err(|e| unavailable(&e))?;
        self.fetcher.call(request).await.map_err(|e| unavailable(&e))
    }

    async fn get(&self, url: &Url) -> Result<Vec<u8>, LoginError> {
        let reply = self.send(Request::get(url.as_str()), String::new()).await?;
        if reply.status() != StatusCode::OK {
            let detail = format!("{url} answered with status {}", reply.status().as_u16());
            return Err(LoginError::new("unavailable", detail));
        }
        Ok(reply.into_body())
    }

    async fn fetch_metadata(&self) -> Result<Discovered, LoginError> {
        let issuer = self.settings.issuer.as_str();
        let base = issuer.strip_suffix('/').unwrap_or(issuer);
        let url = Url::parse(&format!("{base}/.well-known/openid-configuration"));
        let url = url.map_err(|e| unavailable(&e))?;
        let metadata = ProviderMetadata::parse(&self.get(&url).await?, issuer)?;
        let keys = self.get(&endpoint("jwks_uri", &metadata.jwks_uri)?).await?;
        Ok(Discovered {
            authorization_endpoint: endpoint(
                "authorization_endpoint",
                &metadata.authorization_endpoint,
            )?,
            token_endpoint: endpoint("token_endpoint", &metadata.token_endpoint)?,
            keys: parse_keys(&keys)?,
            has_basic: metadata.has_basic,
            sends_issuer: metadata.sends_issuer,
        })
    }

    /// Returns the page at which the person logs in.
    pub async fn login_url(
        &self,
        state: String,
        [nonce, verifier]: [String; 2],
        hint: Option<String>,
    ) -> Result<String, LoginError> {
        let mut url = self.discover(None).await?.authorization_endpoint.clone();
        let challenge =
            PkceCodeChallenge::from_code_verifier_sha256(&PkceCodeVerifier::new(verifier));
        let mut scopes = vec!["openid"];
        scopes.extend(self.settings.scopes.iter().map(String::as_str));
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", self.redirect.as_str())
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &state)
            .append_pair("nonce", &nonce)
            .append_pair("code_challenge", challenge.as_str())
            .append_pair("code_challenge_method", "S256")
            // A provider would silently repeat a recent login, so nobody could link a second one.
            .append_pair("prompt", "login")
            .append_pair("max_age", &self.settings.max_age_s.to_string())
            .extend_pairs(hint.map(|hint| ("login_hint", hint)));
        Ok(url.into())
    }

    /// Returns the head and the body of the request for a token (RFC 6749, 2.3.1 and 4.1.3).
    fn token_request(
        &self,
        discovered: &Discovered,
        code: &str,
        verifier: &str,
    ) -> (Builder, String) {
        let mut request = Request::post(discovered.token_endpoint.as_str())
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "authorization_code")
            .append_pair("code", code)
            .append_pair("code_verifier", verifier)
            .append_pair("redirect_uri", self.redirect.as_str());
        let id = self.settings.client_id.as_str();
        match self.secret.as_ref().map(|secret| secret.secret().as_str()) {
            Some(secret) if discovered.has_basic && !self.settings.client_secret_post => {
                let pair: [String; 2] = [id, secret]
                    .map(|text| form_urlencoded::byte_serialize(text.as_bytes()).collect());
                let credentials = STANDARD.encode(pair.join(":"));
                request = request.header(AUTHORIZATION, format!("Basic {credentials}"));
            }
            secret => {
                form.append_pair("client_id", id);
                form.extend_pairs(secret.map(|secret| ("client_secret", secret)));
            }
        }
        (request, form.finish())
    }

    /// Exchanges an authorization code, and verifies the ID token. `issuer` is the redirect's `iss`.
    pub async fn finish(
        &self,
        flow: &Flow,
        [nonce, verifier]: [String; 2],
        code: String,
        issuer: Option<&str>,
    ) -> Result<Identity, LoginError> {
        let (started, discovered) = (Instant::now(), self.discover(None).await?);
        let settings = &self.settings;
        if issuer.map_or(discovered.sends_issuer, |issuer| issuer != settings.issuer) {
            return Err(LoginError::new("token", "the redirect does not name this issuer"));
        }
        let (request, form) = self.token_request(&discovered, &code, &verifier);
        let reply = self.send(request, form).await?;
        let token = IdToken::from_reply(reply.status().as_u16(), reply.body())?;
        if discovered.verify(&token).is_err() {
            // The provider may have a new key.
            self.discover(Some(started)).await?.verify(&token)?;
        }
        let expected = ExpectedClaims {
            provider: &settings.name,
            issuer: &settings.issuer,
            client_id: &settings.client_id,
            other_audiences: &settings.other_audiences,
            nonce: &nonce,
            started_ms: flow.expires_ms - FLOW_LIFE_MS,
            max_age_s: settings.max_age_s,
            require_auth_time: settings.require_auth_time,
            require: settings.require.as_ref(),
        };
        token.identity(&expected, now_ms())
    }
}
