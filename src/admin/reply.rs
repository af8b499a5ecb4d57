//! Builds responses with the headers that all of them have.

use super::body::ReplyBody;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};
use tidegate_api::views::ErrorView;

pub(super) type ApiReply = Response<ReplyBody>;

/// An error message, with hints on what to try instead.
pub(super) fn failure(status: StatusCode, error: &str, hints: &[&str]) -> ApiReply {
    let hints = hints.iter().copied().map(str::to_owned).collect();
    json(status, &ErrorView { error: error.to_owned(), hints })
}

pub(super) fn json(status: StatusCode, value: &impl serde::Serialize) -> ApiReply {
    json_reply(status, serde_json::to_string_pretty(value))
}

/// On one line, for long lists of numbers.
pub(super) fn dense_json(value: &impl serde::Serialize) -> ApiReply {
    json_reply(StatusCode::OK, serde_json::to_string(value))
}

fn json_reply(status: StatusCode, body: serde_json::Result<String>) -> ApiReply {
    match body {
        Ok(body) => text(status, "application/json", body + "\n"),
        // Serialization fails only for a map whose keys are not strings, which would be a bug here.
        Err(error) => {
            tracing::error!(%error, "cannot serialize a response as json");
            let body = "{\"error\": \"internal\"}\n".to_owned();
            text(StatusCode::INTERNAL_SERVER_ERROR, "application/json", body)
        }
    }
}

/// Any text, with the common headers.
pub(super) fn text(status: StatusCode, kind: &'static str, body: String) -> ApiReply {
    let mut reply = Response::new(ReplyBody::Left(Full::new(Bytes::from(body))));
    *reply.status_mut() = status;
    set(&mut reply, header::CONTENT_TYPE, kind);
    set(&mut reply, header::CACHE_CONTROL, "no-store");
    set(&mut reply, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    // Other sites cannot embed or load a response, so they learn nothing from whether it loads.
    let nothing = "default-src 'none'; frame-ancestors 'none'";
    set(&mut reply, header::CONTENT_SECURITY_POLICY, nothing);
    let resource_policy = HeaderName::from_static("cross-origin-resource-policy");
    set(&mut reply, resource_policy, "same-origin");
    reply
}

pub(super) fn set(reply: &mut ApiReply, name: HeaderName, value: &'static str) {
    reply.headers_mut().insert(name, HeaderValue::from_static(value));
}
