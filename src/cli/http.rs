//! One blocking request over HTTP or HTTPS, with a deadline and a size limit.

use http_body_util::{BodyExt as _, Empty, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// From the DNS lookup to the last byte of the response.
pub(super) const DEADLINE: Duration = Duration::from_secs(5);

/// Size limit of a response: 100 endpoints take about 60 KB.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Why a request has no response.
#[derive(Debug)]
pub(super) enum HttpError {
    Connect(io::Error),
    /// The server's certificate is refused, or the server does not speak TLS.
    Handshake(io::Error),
    Exchange(io::Error),
    Deadline,
    TooLong,
    Runtime(io::Error),
}

/// `tls`: for a URL with https.
pub(super) fn send(
    request: Request<Empty<Bytes>>,
    tls: Option<Arc<ClientConfig>>,
) -> Result<(StatusCode, Bytes), HttpError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(HttpError::Runtime)?;
    let outcome =
        runtime.block_on(async { tokio::time::timeout(DEADLINE, exchange(request, tls)).await });
    // A DNS lookup without a reply blocks a thread of the runtime; the command must not wait for
    // it.
    runtime.shutdown_background();
    outcome.map_err(|_elapsed| HttpError::Deadline)?
}

async fn exchange(
    request: Request<Empty<Bytes>>,
    tls: Option<Arc<ClientConfig>>,
) -> Result<(StatusCode, Bytes), HttpError> {
    let builder = Client::builder(TokioExecutor::new());
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let response = match tls {
        Some(tls) => builder.build(HttpsConnector::from((tcp, tls))).request(request),
        None => builder.build(tcp).request(request),
    };
    let response = response.await.map_err(|error| classified(&error))?;
    let status = response.status();
    match Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await {
        Ok(body) => Ok((status, body.to_bytes())),
        Err(error) if error.is::<LengthLimitError>() => Err(HttpError::TooLong),
        Err(error) => Err(HttpError::Exchange(first_cause(&*error))),
    }
}

fn classified(error: &legacy::Error) -> HttpError {
    // hyper-rustls and tokio-rustls each wrap an error of rustls.
    let of_connector = error.source().and_then(|source| source.downcast_ref::<io::Error>());
    let of_stream = of_connector.and_then(|error| error.get_ref()?.downcast_ref::<io::Error>());
    match of_stream {
        Some(cause) if cause.kind() == io::ErrorKind::InvalidData => {
            HttpError::Handshake(io::Error::other(cause.to_string()))
        }
        _ if error.is_connect() => HttpError::Connect(first_cause(error)),
        _ => HttpError::Exchange(first_cause(error)),
    }
}

/// The last error of a chain. Those before it only name the layers of the library.
fn first_cause(error: &(dyn Error + 'static)) -> io::Error {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    io::Error::other(causes.last().unwrap_or(error).to_string())
}
