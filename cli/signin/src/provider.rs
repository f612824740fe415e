//! The authorization code flow at one OpenID provider (OpenID Connect Core 1.0, section 3.1).

use crate::fetch::Fetcher;
use crate::settings::{ProviderSettings, is_protected};
use openidconnect::core::*;
use openidconnect::{
    AdditionalProviderMetadata, AuthType, AuthorizationCode, ClaimsVerificationError, ClientId,
    ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet, EndpointSet, IssuerUrl, LoginHint,
    Nonce, PkceCodeChallenge, PkceCodeVerifier, ProviderMetadata, RedirectUrl, RequestTokenError,
    Scope, TokenResponse,
};
use quorate_client::exit::Failure;
use quorate_client::now_ms;
use quorate_deployment::pki::{files, tls};
use quorate_signin::api::{Login, Suggested};
use quorate_signin::logins::{FLOW_LIFE_MS, Flow, Identity, unmet_claim};
use quorate_signin::{login_id, names};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A key that the provider has withdrawn is accepted for at most this long.
const METADATA_LIFE: Duration = Duration::from_secs(600);
/// A provider that has failed is not asked again for this long.
const FAILURE_LIFE: Duration = Duration::from_secs(1);
/// Allowed difference between the clocks of the provider and the service.
const SKEW_S: i64 = 60;
const SUBJECT_BYTES: std::ops::RangeInclusive<usize> = 1..=255;
/// Neither `none` nor HMAC, whose key the service knows, too.
const ALGORITHMS: [CoreJwsSigningAlgorithm; 9] = [
    CoreJwsSigningAlgorithm::RsaSsaPkcs1V15Sha256,
    CoreJwsSigningAlgorithm::RsaSsaPkcs1V15Sha384,
    CoreJwsSigningAlgorithm::RsaSsaPkcs1V15Sha512,
    CoreJwsSigningAlgorithm::RsaSsaPssSha256,
    CoreJwsSigningAlgorithm::RsaSsaPssSha384,
    CoreJwsSigningAlgorithm::RsaSsaPssSha512,
    CoreJwsSigningAlgorithm::EcdsaP256Sha256,
    CoreJwsSigningAlgorithm::EcdsaP384Sha384,
    CoreJwsSigningAlgorithm::EdDsa,
];

/// RFC 9207.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct IssuerSupport {
    #[serde(default)]
    authorization_response_iss_parameter_supported: bool,
}

impl AdditionalProviderMetadata for IssuerSupport {}

type Metadata = ProviderMetadata<
    IssuerSupport,
    CoreAuthDisplay,
    CoreClientAuthMethod,
    CoreClaimName,
    CoreClaimType,
    CoreGrantType,
    CoreJweContentEncryptionAlgorithm,
    CoreJweKeyManagementAlgorithm,
    CoreJsonWebKey,
    CoreResponseMode,
    CoreResponseType,
    CoreSubjectIdentifierType,
>;

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

pub(crate) struct Discovered {
    client: Client,
    sends_issuer: bool,
}

/// Why a login has ended without a ticket.
#[derive(Clone, Debug)]
pub(crate) struct LoginError {
    /// The `error` of the redirect.
    pub code: &'static str,
    /// For the operator. It may quote the provider.
    pub detail: String,
}

impl LoginError {
    pub fn new(code: &'static str, detail: impl ToString) -> Self {
        Self { code, detail: detail.to_string() }
    }

    fn of(code: &'static str, error: &dyn std::error::Error) -> Self {
        let causes = std::iter::successors(Some(error), |error| error.source());
        Self::new(code, Vec::from_iter(causes.map(ToString::to_string)).join(": "))
    }
}

type Discovery = Result<Arc<Discovered>, LoginError>;

pub(crate) struct Provider {
    pub settings: ProviderSettings,
    pub redirect: RedirectUrl,
    issuer: IssuerUrl,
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
            issuer: IssuerUrl::new(settings.issuer.clone()).map_err(|e| invalid(&e))?,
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

    async fn fetch_metadata(&self) -> Result<Discovered, LoginError> {
        let metadata = Metadata::discover_async(self.issuer.clone(), &self.fetcher).await;
        let metadata = metadata.map_err(|e| LoginError::of("unavailable", &e))?;
        // Clients open this URL, so it must not be `javascript:` or `file:`.
        if !is_protected(metadata.authorization_endpoint().url()) {
            return Err(LoginError::new("unavailable", "its authorization endpoint is not https"));
        }
        let methods = metadata.token_endpoint_auth_methods_supported();
        let has_basic =
            methods.is_none_or(|m| m.contains(&CoreClientAuthMethod::ClientSecretBasic));
        let auth = match has_basic && !self.settings.client_secret_post {
            true => AuthType::BasicAuth,
            false => AuthType::RequestBody,
        };
        let sends_issuer =
            metadata.additional_metadata().authorization_response_iss_parameter_supported;
        let id = ClientId::new(self.settings.client_id.clone());
        let client = Client::from_provider_metadata(metadata, id, self.secret.clone());
        let client = client.set_redirect_uri(self.redirect.clone()).set_auth_type(auth);
        Ok(Discovered { client, sends_issuer })
    }

    /// Returns the page at which the person logs in.
    pub async fn login_url(
        &self,
        state: String,
        [nonce, verifier]: [String; 2],
        hint: Option<String>,
    ) -> Result<String, LoginError> {
        let discovered = self.discover(None).await?;
        let challenge =
            PkceCodeChallenge::from_code_verifier_sha256(&PkceCodeVerifier::new(verifier));
        let (state, nonce) = (|| CsrfToken::new(state), || Nonce::new(nonce));
        let mut request = discovered
            .client
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, state, nonce)
            .add_scopes(self.settings.scopes.iter().cloned().map(Scope::new))
            .set_pkce_challenge(challenge)
            // A provider would silently repeat a recent login, so nobody could link a second one.
            .add_prompt(CoreAuthPrompt::Login)
            .set_max_age(Duration::from_secs(self.settings.max_age_s));
        if let Some(hint) = hint {
            request = request.set_login_hint(LoginHint::new(hint));
        }
        Ok(request.url().0.into())
    }

    /// Exchanges an authorization code, and verifies the ID token. `issuer` is the redirect's `iss`.
    pub async fn finish(
        &self,
        flow: &Flow,
        [nonce, verifier]: [String; 2],
        code: String,
        issuer: Option<&str>,
    ) -> Result<Identity, LoginError> {
        let (started, mut discovered) = (Instant::now(), self.discover(None).await?);
        if issuer.map_or(discovered.sends_issuer, |issuer| issuer != self.settings.issuer) {
            return Err(LoginError::new("token", "the redirect does not name this issuer"));
        }
        let request = discovered.client.exchange_code(AuthorizationCode::new(code));
        let request = request.map_err(|e| LoginError::of("unavailable", &e))?;
        let request = request.set_pkce_verifier(PkceCodeVerifier::new(verifier));
        let reply = request.request_async(&self.fetcher).await.map_err(|e| match e {
            RequestTokenError::Request(_) => LoginError::of("unavailable", &e),
            // The parser's error may quote a token.
            RequestTokenError::Parse(..) => LoginError::new("token", "its reply is malformed"),
            _ => LoginError::of("token", &e),
        })?;
        let token =
            reply.id_token().ok_or_else(|| LoginError::new("token", "it sent no ID token"))?;
        let verify = |discovered: &Discovered| {
            let verifier = discovered.client.id_token_verifier().set_allowed_algs(ALGORITHMS);
            let others = &self.settings.other_audiences;
            let verifier = verifier.set_other_audience_verifier_fn(|aud| others.contains(aud));
            token.claims(&verifier, &Nonce::new(nonce.clone())).cloned()
        };
        let mut claims = verify(&discovered);
        // The provider may have a new key.
        if matches!(claims, Err(ClaimsVerificationError::SignatureVerification(_))) {
            discovered = self.discover(Some(started)).await?;
            claims = verify(&discovered);
        }
        let identity = self.identity(&claims.map_err(|e| LoginError::of("token", &e))?, flow)?;
        match self.settings.require.as_ref().and_then(|all| unmet_claim(&token.to_string(), all)) {
            Some(name) => {
                Err(LoginError::new("not_allowed", format!("{name} has no allowed value")))
            }
            None => Ok(identity),
        }
    }

    /// Checks the claims that the library leaves to its caller.
    fn identity(&self, claims: &CoreIdTokenClaims, flow: &Flow) -> Result<Identity, LoginError> {
        let ProviderSettings { name, issuer, client_id, max_age_s, .. } = &self.settings;
        let is_shared = claims.audiences().iter().any(|audience| audience.as_str() != client_id);
        if claims.authorized_party().map_or(is_shared, |party| party.as_str() != client_id) {
            return Err(LoginError::new("token", "the token's azp does not name this client"));
        }
        if !SUBJECT_BYTES.contains(&claims.subject().len()) {
            return Err(LoginError::new("token", "the subject is empty or too long"));
        }
        let earliest_s = ((flow.expires_ms - FLOW_LIFE_MS) / 1000) as i64 - SKEW_S;
        let latest_s = (now_ms() / 1000) as i64 + SKEW_S;
        if !(earliest_s..=latest_s).contains(&claims.issue_time().timestamp()) {
            return Err(LoginError::new("token", "the token was not issued during this login"));
        }
        let is_fresh = claims.auth_time().map_or(!self.settings.require_auth_time, |at| {
            (earliest_s - *max_age_s as i64..=latest_s).contains(&at.timestamp())
        });
        if !is_fresh {
            let detail = match claims.auth_time() {
                Some(_) => "auth_time is outside max_age_s",
                None => "the token has no auth_time; see the setting require_auth_time",
            };
            return Err(LoginError::new("stale", detail));
        }
        let id = login_id(issuer, claims.subject());
        let login = Login { id, provider: name.clone(), issuer: issuer.clone(), linked_ms: None };
        let display_name = claims.name().and_then(|name| name.get(None));
        let suggested = Suggested {
            username: claims.preferred_username().and_then(|name| names::username(name).ok()),
            display_name: display_name.and_then(|name| names::display_name(name).ok()),
        };
        Ok(Identity { login, suggested })
    }
}
