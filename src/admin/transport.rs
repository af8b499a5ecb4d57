//! The stream of an admin connection: with TLS where `admin.tls` is set, or else plain.

use crate::config::AdminTls;
use std::io;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// The first byte of a TLS handshake (RFC 8446 §5.1). No method of HTTP begins with it.
const HANDSHAKE: u8 = 22;

pub(super) type AdminStream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Completes the handshake. A client that begins none stays plain, so that it can be told to use
/// HTTPS.
pub(super) async fn open(stream: TcpStream, tls: Option<&AdminTls>) -> io::Result<AdminStream> {
    let Some(tls) = tls else {
        return Ok(Either::Left(stream));
    };
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first != [HANDSHAKE] {
        return Ok(Either::Left(stream));
    }
    // A response follows the last record of the handshake, and would wait for its acknowledgement.
    stream.set_nodelay(true)?;
    let accepting = Box::pin(TlsAcceptor::from(tls.store.server_config()).accept(stream));
    Ok(Either::Right(Box::new(accepting.await?)))
}

pub(super) const fn is_plain(stream: &AdminStream) -> bool {
    matches!(stream, Either::Left(_))
}
