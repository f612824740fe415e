//! The rustls configuration of each plane.
//!
//! Browsers trust only public CAs, so the client plane can have a second certificate from one. It
//! does not replace the home's own, because any public CA could then impersonate the home to every
//! client. Nodes have no ACME client, because operators already have one.

use super::ca::{self, PkiError, cert_error};
use super::descriptor::Descriptor;
use super::identity::{CertIdentity, CertRole};
use super::rotate::CertSource;
use super::trust::TrustStore;
use super::verify::{Accept, LOCKED_NAME, OperatorPlaneVerifier, Verifier, fingerprint};
use quorate_authz::officers::KeyHash;
use quorate_core::types::{CustodianId, NodeId};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoClientAuth, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// ALPN of the peer plane. Increment the number when the framing changes.
pub const PEER_ALPN: &[u8] = b"quorate-peer/1";
/// A client that trusts only the home's own CA offers this as ALPN. No server selects it.
pub const OWN_CA_ALPN: &[u8] = b"quorate-own-ca";
/// Where Debian, Red Hat, and macOS or Alpine keep the system's CA certificates.
const SYSTEM_CAS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];
const HTTP1: &[u8] = b"http/1.1";
const HTTP_ALPN: &[&[u8]] = &[b"h2", HTTP1];

const ONE_VERSION: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];
const SUPPORTED: &str = "TLS 1.3 and the groups named here are in the aws-lc-rs provider";

/// Allows only hybrid key exchange, which protects recorded traffic from quantum computers.
pub fn hybrid_provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        kx_groups: vec![aws_lc_rs::kx_group::X25519MLKEM768],
        ..aws_lc_rs::default_provider()
    })
}

/// Prefers hybrid key exchange, and allows X25519 and P-256 for third-party clients.
fn public_provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        kx_groups: vec![
            aws_lc_rs::kx_group::X25519MLKEM768,
            aws_lc_rs::kx_group::X25519,
            aws_lc_rs::kx_group::SECP256R1,
        ],
        ..aws_lc_rs::default_provider()
    })
}

fn server(
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ClientCertVerifier>,
    source: &Arc<impl ResolvesServerCert + 'static>,
    alpn: &[&[u8]],
) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(ONE_VERSION)
        .expect(SUPPORTED)
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(source.clone());
    // No resumption: every connection must go through a full handshake.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    Arc::new(config)
}

fn verifier(trust: &Arc<TrustStore>, accept: Accept) -> Arc<Verifier> {
    Arc::new(Verifier::new(trust.clone(), accept, hybrid_provider()))
}

fn mutual_client(
    verifier: Arc<Verifier>,
    source: &Arc<CertSource>,
    alpn: &[u8],
) -> Arc<ClientConfig> {
    let mut config = ClientConfig::builder_with_provider(hybrid_provider())
        .with_protocol_versions(ONE_VERSION)
        .expect(SUPPORTED)
        // rustls calls any custom verifier "dangerous". Ours is stricter than the default.
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(source.clone());
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = false;
    config.alpn_protocols = vec![alpn.to_vec()];
    Arc::new(config)
}

pub fn peer_server(trust: &Arc<TrustStore>, source: &Arc<CertSource>) -> Arc<ServerConfig> {
    server(hybrid_provider(), verifier(trust, Accept::AnyPeer), source, &[PEER_ALPN])
}

pub fn peer_client(
    trust: &Arc<TrustStore>,
    source: &Arc<CertSource>,
    target: CertIdentity,
) -> Arc<ClientConfig> {
    mutual_client(verifier(trust, Accept::Exactly(target)), source, PEER_ALPN)
}

/// Also allows classical key exchange, because `curl` before OpenSSL 3.5 has no other.
///
/// A restore drill is operated with its own certificate, so its machine needs none of production.
pub fn operator_server(trust: &Arc<TrustStore>, source: &Arc<CertSource>) -> Arc<ServerConfig> {
    let accept = operators_of(Some(source.identity()));
    server(public_provider(), verifier(trust, accept), source, HTTP_ALPN)
}

fn operators_of(node: Option<CertIdentity>) -> Accept {
    node.filter(|own| own.role == CertRole::Drill).map_or(Accept::OwnOperator, Accept::Exactly)
}

/// Makes a new key for a locked node's operator plane. Also returns its fingerprint.
pub fn locked_server(
    trust: &Arc<TrustStore>,
    node: Option<CertIdentity>,
) -> Result<(Arc<ServerConfig>, KeyHash), PkiError> {
    const WHAT: &str = "making the key of a locked node";
    let key = ca::generate_key().map_err(cert_error(WHAT))?;
    let params = rcgen::CertificateParams::new([LOCKED_NAME.to_owned()]);
    let cert = params.and_then(|params| params.self_signed(&key)).map_err(cert_error(WHAT))?;
    let (chain, key) = (vec![cert.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()));
    let pair = CertifiedKey::from_der(chain, key, &hybrid_provider()).map_err(cert_error(WHAT))?;
    let source = Arc::new(SingleCertAndKey::from(pair));
    let operators = verifier(trust, operators_of(node));
    Ok((server(hybrid_provider(), operators, &source, HTTP_ALPN), fingerprint(cert.der())))
}

/// Verifies an operator plane: a node of `company` under `roots`, whose key meets `floors`.
///
/// `operator` is the client's own certificate. A restore drill shows that same one.
/// If `pinned` has fingerprints, it accepts only these locked nodes instead.
pub fn operator_verifier(
    roots: RootCertStore,
    company: &Descriptor,
    floors: BTreeMap<NodeId, u64>,
    operator: &[u8],
    pinned: &[KeyHash],
) -> Result<Arc<dyn ServerCertVerifier>, rustls::Error> {
    let host = WebPkiServerVerifier::builder_with_provider(roots.into(), public_provider());
    let host = host.build().map_err(|e| rustls::Error::General(e.to_string()))?;
    let role = match CertIdentity::of_certificate(operator) {
        Ok(own) if own.role == CertRole::Drill => own.role,
        _ => company.role.into(),
    };
    Ok(Arc::new(OperatorPlaneVerifier { host, role, floors, pinned: pinned.to_vec() }))
}

pub fn registry_server(trust: &Arc<TrustStore>, source: &Arc<CertSource>) -> Arc<ServerConfig> {
    server(hybrid_provider(), verifier(trust, Accept::AnyAuthority), source, HTTP_ALPN)
}

/// Connects to any node of `custodian` with the authority's certificate in `source`.
pub fn registry_client(
    trust: &Arc<TrustStore>,
    source: &Arc<CertSource>,
    custodian: CustodianId,
) -> Arc<ClientConfig> {
    mutual_client(verifier(trust, Accept::NodeOf(custodian)), source, HTTP1)
}

pub fn client_plane_server(source: &Arc<CertSource>) -> Arc<ServerConfig> {
    server(public_provider(), Arc::new(NoClientAuth), source, HTTP_ALPN)
}

/// Serves `web` to clients that ask for one of its names (SNI), and `own` to all others.
pub fn client_plane_server_with(own: &Arc<CertSource>, web: &Arc<CertSource>) -> Arc<ServerConfig> {
    let choice = Arc::new(CertChoice { own: own.clone(), web: web.clone() });
    server(public_provider(), Arc::new(NoClientAuth), &choice, HTTP_ALPN)
}

/// Returns a client or audit plane's configuration that also accepts TLS 1.2.
///
/// Many proxies use no later version towards a server by default, such as nginx before 1.23.4.
pub fn public_server_for_proxy(public: &ServerConfig) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(public.crypto_provider().clone())
        .with_protocol_versions(rustls::ALL_VERSIONS)
        .expect(SUPPORTED)
        .with_no_client_auth()
        .with_cert_resolver(public.cert_resolver.clone());
    config.session_storage = public.session_storage.clone();
    config.send_tls13_tickets = public.send_tls13_tickets;
    config.alpn_protocols.clone_from(&public.alpn_protocols);
    Arc::new(config)
}

#[derive(Debug)]
struct CertChoice {
    own: Arc<CertSource>,
    web: Arc<CertSource>,
}

impl ResolvesServerCert for CertChoice {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let web = self.web.certified();
        let wants_own = hello.alpn().is_some_and(|mut all| all.any(|name| name == OWN_CA_ALPN));
        let asked = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let is_named = asked.is_some_and(|name| {
            ParsedCertificate::try_from(&web.cert[0])
                .is_ok_and(|leaf| rustls::client::verify_server_name(&leaf, &name).is_ok())
        });
        Some(if is_named && !wants_own { web } else { self.own.certified() })
    }
}

/// Returns the file with the system's CA certificates. `SSL_CERT_FILE` replaces it, as in OpenSSL.
pub fn system_ca_file() -> PathBuf {
    let found = SYSTEM_CAS.into_iter().find(|path| Path::new(path).exists());
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    named.map_or_else(|| found.unwrap_or(SYSTEM_CAS[0]).into(), PathBuf::from)
}

/// Reads the CAs in [`system_ca_file`]. The result is empty if there are none.
pub fn system_roots() -> RootCertStore {
    let pem = std::fs::read(system_ca_file()).unwrap_or_default();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));
    roots
}

pub fn audit_server(source: &Arc<CertSource>) -> Arc<ServerConfig> {
    client_plane_server(source)
}

/// Verifies the server against `ca_pem` and the dialled host name.
pub fn client_plane_client(ca_pem: &str) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for der in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        roots.add(der.map_err(|e| rustls::Error::General(format!("CA certificate: {e}")))?)?;
    }
    if roots.is_empty() {
        return Err(rustls::Error::General("the CA file contains no certificate".into()));
    }
    let mut config = ClientConfig::builder_with_provider(public_provider())
        .with_protocol_versions(ONE_VERSION)
        .expect(SUPPORTED)
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![HTTP1.to_vec()];
    Ok(Arc::new(config))
}
