//! A TLS terminator in front of a plain broker, for brokers that accept only TLS.

use crate::support::certs::{Authority, Identity};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{HandshakeKind, RootCertStore, ServerConfig, SupportedProtocolVersion, crypto};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

/// Serves until dropped.
pub(crate) struct TlsTerminator {
    pub(crate) addr: SocketAddr,
    resumed: Arc<AtomicUsize>,
    _accepting: JoinSet<()>,
}

impl TlsTerminator {
    /// In front of `broker`. `clients`: requires client certificates of this authority.
    pub(crate) async fn start(
        broker: SocketAddr,
        own: &Identity,
        clients: Option<&Authority>,
    ) -> Self {
        Self::start_with_versions(broker, own, clients, rustls::DEFAULT_VERSIONS).await
    }

    /// Like [`Self::start`], with only these versions of TLS.
    pub(crate) async fn start_with_versions(
        broker: SocketAddr,
        own: &Identity,
        clients: Option<&Authority>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Self {
        let provider = Arc::new(crypto::aws_lc_rs::default_provider());
        let verifier = match clients {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(clients) => {
                let mut roots = RootCertStore::empty();
                let ca = CertificateDer::from_pem_slice(clients.cert_pem.as_bytes()).unwrap();
                roots.add(ca).unwrap();
                WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                    .build()
                    .unwrap()
            }
        };
        let cert = CertificateDer::from_pem_slice(own.cert_pem.as_bytes()).unwrap();
        let key = PrivateKeyDer::from_pem_slice(own.key_pem.as_bytes()).unwrap();
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(vec![cert], key)
            .unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let resumed = Arc::new(AtomicUsize::new(0));
        let mut accepting = JoinSet::new();
        accepting.spawn(accept(listener, acceptor, broker, Arc::clone(&resumed)));
        Self { addr, resumed, _accepting: accepting }
    }

    pub(crate) fn resumed(&self) -> usize {
        self.resumed.load(Relaxed)
    }
}

async fn accept(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    broker: SocketAddr,
    resumed: Arc<AtomicUsize>,
) {
    let mut open = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let (acceptor, resumed) = (acceptor.clone(), Arc::clone(&resumed));
        open.spawn(async move {
            let Ok(mut outer) = acceptor.accept(stream).await else {
                return;
            };
            let kind = outer.get_ref().1.handshake_kind();
            resumed.fetch_add(usize::from(kind == Some(HandshakeKind::Resumed)), Relaxed);
            let mut inner = TcpStream::connect(broker).await.unwrap();
            drop(tokio::io::copy_bidirectional(&mut outer, &mut inner).await);
        });
    }
}
