//! HTTPS to the CA, with a deadline and a size limit for each request.
//!
//! instant-acme has neither. It also loses the `Retry-After` of an error, panics on a huge one, and
//! reports an error page of a proxy as bad JSON. So each response is looked at here first.

use http_body_util::{BodyExt as _, Limited};
use hyper::body::Bytes;
use hyper::header::{DATE, HeaderMap, HeaderName, RETRY_AFTER};
use hyper::{Method, Request, StatusCode};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use parking_lot::Mutex;
use rustls::ClientConfig;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tidegate_runtime::error_chain::Chain;
use tidegate_tier::acme::dates::PAUSE_MAX_S;
use tidegate_tier::acme::schedule::RETRY_AFTER_MAX_S;

/// From the DNS lookup to the last byte of the response.
const DEADLINE: Duration = Duration::from_secs(15);

/// The longest response is a chain of certificates.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;

/// The headers of the CA's last response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CaHeaders {
    /// The CA's time, in Unix seconds.
    pub(super) date: Option<u64>,
    /// Bounded.
    pub(super) retry_after_s: Option<u64>,
}

impl CaHeaders {
    fn read(headers: &HeaderMap, now: u64) -> Self {
        let text = |name: HeaderName| Some(headers.get(name)?.to_str().ok()?.trim());
        let time = |text: &str| {
            Some(httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
        };
        let date = text(DATE).and_then(time);
        let retry_after_s = text(RETRY_AFTER).and_then(|text| {
            if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
                return Some(text.parse().unwrap_or(u64::MAX));
            }
            Some(time(text)?.saturating_sub(date.unwrap_or(now)))
        });
        Self { date, retry_after_s: retry_after_s.map(|seconds| seconds.min(RETRY_AFTER_MAX_S)) }
    }
}

/// Clones share the connections.
#[derive(Clone)]
pub(super) struct CaTransport {
    client: Client<HttpsConnector<HttpConnector>, BodyWrapper<Bytes>>,
    last: Arc<Mutex<CaHeaders>>,
    /// The error in the last response, if it was left to instant-acme.
    unread: Arc<Mutex<Option<Problem>>>,
}

impl CaTransport {
    pub(super) fn new(trust: Arc<ClientConfig>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let mut https = HttpsConnector::from((tcp, trust));
        https.enforce_https();
        Self {
            client: Client::builder(TokioExecutor::new()).build(https),
            last: Arc::default(),
            unread: Arc::default(),
        }
    }

    pub(super) fn last(&self) -> CaHeaders {
        *self.last.lock()
    }

    /// For the requests whose responses instant-acme does not look at.
    pub(super) fn require_success(&self) -> Result<(), Error> {
        self.unread.lock().take().map_or(Ok(()), |problem| Err(Error::Api(problem)))
    }

    async fn exchange(&self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let is_get = request.method() == Method::GET;
        let host = request.uri().host().unwrap_or_default().to_owned();
        let failed = |why: String| Error::Other(format!("{host}: {why}").into());
        self.last.lock().retry_after_s = None;
        *self.unread.lock() = None;
        let receive = async {
            let response = self.client.request(request).await;
            let (parts, body) = response.map_err(|error| first_cause(&error))?.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
            Ok((parts, body.map_err(|error| Chain(&*error).to_string())?.to_bytes()))
        };
        let received = tokio::time::timeout(DEADLINE, receive).await;
        let silent = |_elapsed| Err(format!("no response within {} s", DEADLINE.as_secs()));
        let (mut parts, body) = received.unwrap_or_else(silent).map_err(failed)?;
        let headers = CaHeaders::read(&parts.headers, super::now_s());
        *self.last.lock() = headers;
        if !parts.status.is_success() {
            let problem = serde_json::from_slice::<Problem>(&body).ok();
            match problem.filter(|problem| problem.r#type.is_some()) {
                // instant-acme repeats a request whose nonce was refused.
                Some(problem) if parts.status == StatusCode::BAD_REQUEST && !is_get => {
                    *self.unread.lock() = Some(problem);
                }
                Some(problem) => return Err(Error::Api(problem)),
                None => return Err(failed(format!("HTTP status {}", parts.status))),
            }
        }
        // instant-acme refuses a window for renewal that has no such header.
        match headers.retry_after_s.or_else(|| is_get.then_some(PAUSE_MAX_S)) {
            Some(seconds) => parts.headers.insert(RETRY_AFTER, seconds.into()),
            None => parts.headers.remove(RETRY_AFTER),
        };
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

/// The last error of a chain. Those before it only name the layers of the library.
fn first_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.last().unwrap_or(error).to_string()
}

impl HttpClient for CaTransport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move { transport.exchange(request).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_by_the_clock_of_the_ca_and_is_bounded() {
        for (text, expected) in [
            ("120", Some(120)),
            ("Sat, 09 Jan 2027 13:00:00 GMT", Some(3600)),
            ("Sat, 09 Jan 2027 11:00:00 GMT", Some(0)),
            ("18446744073709551615", Some(RETRY_AFTER_MAX_S)),
            ("99999999999999999999999", Some(RETRY_AFTER_MAX_S)),
            ("-1", None),
            ("", None),
        ] {
            let headers = [(DATE, "Sat, 09 Jan 2027 12:00:00 GMT"), (RETRY_AFTER, text)];
            let headers = headers.map(|(name, text)| (name, text.parse().unwrap()));
            let read = CaHeaders::read(&headers.into_iter().collect(), 0);
            assert_eq!(read.retry_after_s, expected, "{text}");
        }
    }
}
