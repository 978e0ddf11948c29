//! TLS 1.3 between nodes.
//!
//! Each side proves that it has the private key to its public one. There are no certificates
//! ([RFC 7250](https://www.rfc-editor.org/rfc/rfc7250)), and so no dates and no names that could be
//! wrong. Whether a key belongs to a member is decided elsewhere.

use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use blixard_node::key::Key;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{Acceptor, AlwaysResolvesServerRawPublicKeys};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme, version,
};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector, TlsStream};

use super::browsers::{Browsers, is_browser};
use super::{KeyPair, packet_stream, vm_stream};

/// The encoding of an Ed25519 key, up to its 32 bytes.
const ED25519_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// The first byte of a TLS connection. A gRPC connection without TLS starts with `P`.
pub(super) const FIRST_BYTE: u8 = 0x16;

/// The algorithms of the daemon's port and of its callers.
///
/// The library prefers P-384 for the key exchange, which is many times slower than the other groups. It is not
/// even accepted, because a stranger would choose it to keep the threads of the members busy.
pub(super) fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "the alternative takes a minute to build")]
    let all = ring::default_provider();
    CryptoProvider { kx_groups: vec![ring::kx_group::X25519, ring::kx_group::SECP256R1], ..all }
}

/// The node's side of its TLS connections.
#[derive(Clone)]
pub struct Tls {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    browsers: Option<Browsers>,
}

/// The caller after a handshake.
pub(super) enum Greeted<'a> {
    Key(Key),
    /// It has proved nothing, and may only reach the dashboard.
    Browser(&'a Browsers),
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Tls {
    /// TLS with this node's key.
    ///
    /// # Errors
    /// When the key cannot be used for TLS.
    pub fn new(key: &KeyPair) -> Result<Self, Error> {
        Self::with_provider(key, Arc::new(provider()))
    }

    fn with_provider(key: &KeyPair, provider: Arc<CryptoProvider>) -> Result<Self, Error> {
        let signer = provider
            .key_provider
            .load_private_key(PrivatePkcs8KeyDer::from(key.document().to_vec()).into())?;
        let public = signer.public_key().map(|key| CertificateDer::from(key.to_vec()));
        let own = Arc::new(CertifiedKey::new(public.into_iter().collect(), signer));
        let any = Arc::new(AnyKey(Arc::clone(&provider)));

        let server = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let mut server = server
            .with_protocol_versions(&[&version::TLS13])?
            .with_client_cert_verifier(any.clone())
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&own))));
        // A resumed connection would not prove the key again.
        server.send_tls13_tickets = 0;
        server.alpn_protocols = vec![vm_stream::PROTOCOL.to_vec(), packet_stream::PROTOCOL.to_vec()];
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(any)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        Ok(Self { browsers: None, acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
    }

    /// The same for streams with another protocol than gRPC.
    #[must_use]
    pub fn for_protocol(&self, name: &[u8]) -> Self {
        let mut client = ClientConfig::clone(self.connector.config());
        client.alpn_protocols = vec![name.to_vec()];
        Self { connector: Arc::new(client).into(), ..self.clone() }
    }

    /// Answers a TLS handshake. Returns the caller's key too.
    ///
    /// # Errors
    /// When the caller has no key, or the connection breaks.
    pub async fn accept<S>(&self, stream: S) -> io::Result<(TlsStream<S>, Key)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let stream = self.acceptor.accept(stream).await?;
        let key = key(stream.get_ref().1.peer_certificates())?;
        Ok((stream.into(), key))
    }

    /// The same, with a certificate for browsers.
    pub(super) fn with_browsers(self, browsers: Option<Browsers>) -> Self {
        Self { browsers, ..self }
    }

    /// Answers the TLS handshake of a caller with a key, or that of a browser.
    pub(super) async fn accept_any<S>(&self, stream: S) -> io::Result<(TlsStream<S>, Greeted<'_>)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let browsers = self.browsers.as_ref().filter(|_| is_browser(&start.client_hello()));
        if let Some(browsers) = browsers {
            return Ok((start.into_stream(browsers.config()).await?.into(), Greeted::Browser(browsers)));
        }
        let stream = start.into_stream(Arc::clone(self.acceptor.config())).await?;
        let key = key(stream.get_ref().1.peer_certificates())?;
        Ok((stream.into(), Greeted::Key(key)))
    }

    /// Starts a TLS handshake.
    ///
    /// # Errors
    /// When the other side has another key than the expected one, or the connection breaks.
    pub async fn connect<S>(&self, stream: S, is_expected: impl Fn(Key) -> bool) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        // The name is not sent and not checked.
        let name = ServerName::IpAddress(Ipv4Addr::UNSPECIFIED.into());
        let stream = self.connector.connect(name, stream).await?;
        let key = key(stream.get_ref().1.peer_certificates())?;
        if !is_expected(key) {
            let reason = "another node answers there: its key is not the recorded one";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        Ok(stream.into())
    }
}

fn key(proved: Option<&[CertificateDer<'_>]>) -> io::Result<Key> {
    let key = proved.and_then(|proved| key_in(proved.first()?));
    key.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an Ed25519 key"))
}

fn key_in(public: &[u8]) -> Option<Key> {
    public.strip_prefix(&ED25519_PREFIX)?.try_into().ok().map(Key)
}

/// Accepts every Ed25519 key whose owner proves it.
#[derive(Debug)]
struct AnyKey(Arc<CryptoProvider>);

impl AnyKey {
    fn check(public: &CertificateDer<'_>) -> Result<(), Error> {
        key_in(public).map(drop).ok_or(CertificateError::BadEncoding.into())
    }
}

/// The methods that both sides share.
macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("only TLS 1.3".into()))
        }

        fn verify_tls13_signature(
            &self,
            text: &[u8],
            public: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let public = SubjectPublicKeyInfoDer::from(public.as_ref());
            let algorithms = &self.0.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(text, &public, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        public: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Self::check(public).map(|()| ServerCertVerified::assertion())
    }

    check_signatures!();
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        public: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Self::check(public).map(|()| ClientCertVerified::assertion())
    }

    check_signatures!();
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio_rustls::rustls::NamedGroup;
    use tokio_rustls::rustls::crypto::SupportedKxGroup;
    use tokio_rustls::rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};

    use super::*;

    async fn connection(
        is_expected: impl Fn(Key, Key) -> bool,
    ) -> (Key, io::Result<Key>, io::Result<[u8; 2]>) {
        let [server, client] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let [server_tls, client_tls] = [&server, &client].map(|key| Tls::new(key).unwrap());
        let (near, far) = duplex(1 << 16);
        let serve = async {
            let (mut stream, key) = server_tls.accept(far).await?;
            stream.write_all(b"hi").await?;
            stream.flush().await?;
            Ok(key)
        };
        let ask = async {
            let mut stream = client_tls.connect(near, |key| is_expected(key, server.public())).await?;
            let mut answer = [0; 2];
            stream.read_exact(&mut answer).await?;
            Ok(answer)
        };
        let (seen, answer) = tokio::join!(serve, ask);
        (client.public(), seen, answer)
    }

    #[tokio::test]
    async fn both_sides_learn_the_other_ones_key() {
        let (client, seen, answer) = connection(|key, server| key == server).await;
        assert_eq!((seen.unwrap(), answer.unwrap()), (client, *b"hi"));
    }

    #[tokio::test]
    async fn node_with_another_key_is_not_used() {
        let (_, _, answer) = connection(|key, _| key == Key([7; 32])).await;
        assert_eq!(answer.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        let (.., answer) = connection(|_, _| true).await;
        assert_eq!(answer.unwrap(), *b"hi", "any key will do");
    }

    fn with_groups(groups: &[&'static dyn SupportedKxGroup]) -> Tls {
        let provider = CryptoProvider { kx_groups: groups.to_vec(), ..provider() };
        Tls::with_provider(&KeyPair::generate().unwrap(), Arc::new(provider)).unwrap()
    }

    /// The group of the key exchange. None if the handshake fails.
    async fn agreed_group(client: &Tls, server: &Tls) -> Option<NamedGroup> {
        let (near, far) = duplex(1 << 16);
        let (_stream, accepted) = tokio::join!(client.connect(near, |_| true), server.accept_any(far));
        Some(accepted.ok()?.0.get_ref().1.negotiated_key_exchange_group()?.name())
    }

    /// Handshakes with P-384 once took a fifth of the CPU time while hosts joined.
    #[tokio::test]
    async fn no_caller_gets_the_slow_key_exchange_and_older_versions_still_connect() {
        let own = Tls::new(&KeyPair::generate().unwrap()).unwrap();
        let older = with_groups(&[SECP384R1, X25519, SECP256R1]);
        for (client, server) in [(&own, &own), (&older, &own), (&own, &older)] {
            assert_eq!(agreed_group(client, server).await, Some(NamedGroup::X25519));
        }
        assert_eq!(agreed_group(&with_groups(&[SECP256R1]), &own).await, Some(NamedGroup::secp256r1));
        assert_eq!(agreed_group(&with_groups(&[SECP384R1]), &own).await, None);
        assert_eq!(agreed_group(&older, &older).await, Some(NamedGroup::secp384r1));
    }
}
