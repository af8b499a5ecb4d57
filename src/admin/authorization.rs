//! Authorization: bearer tokens, the peer's user where there is none, and protection against web
//! pages in an operator's browser.

use super::peer_user::PeerUser;
use crate::config::{AdminSettings, AdminToken};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, ORIGIN};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Version};
use std::net::{Ipv4Addr, Ipv6Addr};
use tidegate_runtime::secret::Secret;

/// The permissions of a request, given the configured tokens and the one it contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rights {
    pub(super) reads: Grant,
    pub(super) writes: Grant,
    /// The request contains a valid token.
    pub(super) is_authenticated: bool,
}

/// What the tokens decide about one permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Grant {
    Given,
    Denied,
    /// No token is configured for it, so only root and the instance's user have it.
    OperatorOnly,
}

impl Grant {
    pub(super) fn holds_for(self, user: impl FnOnce() -> PeerUser) -> bool {
        match self {
            Self::Given => true,
            Self::Denied => false,
            Self::OperatorOnly => user() == PeerUser::Operator,
        }
    }
}

/// Without a read token, root and the instance's user may read. Without a write token, a client
/// that may read may also write.
pub(super) fn rights(settings: &AdminSettings, headers: &HeaderMap) -> Rights {
    let by_token = |token: &AdminToken| {
        if has_token(&token.secret, headers) { Grant::Given } else { Grant::Denied }
    };
    let read = settings.token.as_ref().map_or(Grant::OperatorOnly, by_token);
    let writes = settings.write_token.as_ref().map_or(read, by_token);
    let reads = if writes == Grant::Given { Grant::Given } else { read };
    Rights { reads, writes, is_authenticated: reads == Grant::Given }
}

fn has_token(token: &Secret, headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return false;
    };
    let Some((scheme, given)) = value.as_bytes().split_at_checked("Bearer ".len()) else {
        return false;
    };
    // The token of a file that is gone is empty, and never matches.
    scheme.eq_ignore_ascii_case(b"Bearer ")
        && !token.expose().is_empty()
        // Its time depends only on the lengths, so that it does not reveal how much of a guess was right.
        && verify_slices_are_equal(given.trim_ascii(), token.expose().as_bytes()).is_ok()
}

/// Whether the body is JSON or has no type. A web page cannot send JSON to another origin without a
/// preflight request (Fetch §2.2.2), so this check complements [`foreign`].
pub(super) fn is_json(headers: &HeaderMap) -> bool {
    let mut types = headers.get_all(CONTENT_TYPE).iter();
    types.all(|value| {
        let essence = value.as_bytes().split(|byte| *byte == b';').next();
        essence
            .is_some_and(|essence| essence.trim_ascii().eq_ignore_ascii_case(b"application/json"))
    })
}

/// Why a request without a token is rejected: it could come from a web page in an operator's
/// browser.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForeignHeader {
    /// `Host` is not a name of this instance. With DNS rebinding, a page's own host name resolves
    /// to this address. The page then has the same origin as the API and can read the
    /// responses.
    Host,
    /// `Origin` is another one, or a page tries to write.
    Origin,
}

/// Checks a request without a valid token. With a token the check is unnecessary, because a page
/// does not know it. Without one the API listens on loopback, which every page in a local browser
/// can reach.
///
/// `name` is that of the instance. Browsers send `Origin` with every write and every cross-origin
/// request that a script can read, and do not let a page choose `Host`.
pub(super) fn foreign(
    parts: &Parts,
    scheme: &str,
    name: &str,
    writes: bool,
) -> Option<ForeignHeader> {
    let Some(host) = host(parts) else {
        return Some(ForeignHeader::Host);
    };
    if !host.is_empty() && !is_ours(host, name) {
        return Some(ForeignHeader::Host);
    }
    if is_part_of_a_page(&parts.headers) {
        return Some(ForeignHeader::Origin);
    }
    let mut origins = parts.headers.get_all(ORIGIN).iter();
    let origin = origins.next()?;
    let same = !writes && origins.next().is_none() && is_origin(origin.as_bytes(), scheme, host);
    (!same).then_some(ForeignHeader::Origin)
}

/// Whether a page of another origin loads this as an image, script or frame (Fetch Metadata §2),
/// for which browsers send no `Origin`. The page cannot read the response, but could trigger
/// queries of the whole tier again and again. Following a link is allowed.
fn is_part_of_a_page(headers: &HeaderMap) -> bool {
    let header = |name: &str| headers.get(name).map(HeaderValue::as_bytes);
    let is_foreign = matches!(header("sec-fetch-site"), Some(b"cross-site" | b"same-site"));
    is_foreign && header("sec-fetch-dest") != Some(b"document")
}

/// The `Host` of a request with its port. Empty if HTTP/1.0 has none; `None` if it is missing,
/// duplicated or unreadable (RFC 9112 §3.2). A target in absolute form takes precedence over the
/// header.
fn host(parts: &Parts) -> Option<&str> {
    if let Some(authority) = parts.uri.authority() {
        return Some(authority.as_str());
    }
    let mut hosts = parts.headers.get_all(HOST).iter();
    match (hosts.next(), hosts.next()) {
        (Some(host), None) => host.to_str().ok().filter(|host| !host.is_empty()),
        (None, _) if parts.version < Version::HTTP_11 => Some(""),
        _ => None,
    }
}

/// An IP address, which does not depend on DNS; `localhost`, which browsers resolve themselves; or
/// the name of this instance.
fn is_ours(host: &str, name: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else {
        return false;
    };
    let host = authority.host();
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_address = match bare {
        Some(host) => host.parse::<Ipv6Addr>().is_ok(),
        None => host.parse::<Ipv4Addr>().is_ok(),
    };
    let host = host.strip_suffix('.').unwrap_or(host);
    !authority.as_str().contains('@')
        && (is_address || host.eq_ignore_ascii_case("localhost") || host.eq_ignore_ascii_case(name))
}

fn is_origin(origin: &[u8], scheme: &str, host: &str) -> bool {
    origin.split_at_checked(scheme.len()).is_some_and(|(first, rest)| {
        first.eq_ignore_ascii_case(scheme.as_bytes()) && rest.eq_ignore_ascii_case(host.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(token: Option<&str>, write_token: Option<&str>) -> AdminSettings {
        let secret = |token: &str| AdminToken {
            file: "token".into(),
            is_stream: false,
            secret: Secret::new(token.to_owned()),
        };
        AdminSettings {
            token: token.map(secret),
            write_token: write_token.map(secret),
            ..AdminSettings::default()
        }
    }

    fn carrying(header: Option<&str>) -> HeaderMap {
        let header = header.map(|header| (AUTHORIZATION, HeaderValue::from_str(header).unwrap()));
        header.into_iter().collect()
    }

    /// Whether this user may read, and write.
    fn granted(rights: Rights, user: PeerUser) -> (bool, bool) {
        (rights.reads.holds_for(|| user), rights.writes.holds_for(|| user))
    }

    fn check(token: Option<&str>, header: Option<&str>, expected: bool) {
        let found = granted(rights(&settings(token, None), &carrying(header)), PeerUser::Operator);
        assert_eq!(found, (expected, expected), "{header:?}");
    }

    #[test]
    fn the_write_token_also_reads_and_is_required_for_writes() {
        let both = settings(Some("read"), Some("write"));
        let alone = settings(None, Some("write"));
        for (settings, token, expected) in [
            (&both, None, (false, false, false)),
            (&both, Some("Bearer read"), (true, false, true)),
            (&both, Some("Bearer write"), (true, true, true)),
            (&alone, None, (true, false, false)),
            (&alone, Some("Bearer write"), (true, true, true)),
        ] {
            let rights = rights(settings, &carrying(token));
            let (reads, writes) = granted(rights, PeerUser::Operator);
            assert_eq!((reads, writes, rights.is_authenticated), expected, "{token:?}");
        }
    }

    #[test]
    fn other_users_and_unknown_ones_have_only_the_rights_of_their_token() {
        for user in [PeerUser::Other, PeerUser::Unknown] {
            for (settings, token, expected) in [
                (settings(None, None), None, (false, false)),
                (settings(None, None), Some("Bearer any"), (false, false)),
                (settings(None, Some("write")), None, (false, false)),
                (settings(None, Some("write")), Some("Bearer write"), (true, true)),
                (settings(Some("read"), Some("write")), Some("Bearer read"), (true, false)),
            ] {
                let found = granted(rights(&settings, &carrying(token)), user);
                assert_eq!(found, expected, "{user:?} {token:?}");
            }
        }
    }

    #[test]
    fn only_the_exact_token_is_accepted() {
        check(None, None, true);
        check(None, Some("Bearer whatever"), true);
        check(Some("s3cret"), Some("Bearer s3cret"), true);
        check(Some("s3cret"), Some("bearer  s3cret "), true);
        for header in ["", "Bearer", "Bearer ", "Bearer s3cre", "Bearer s3crets", "Bearer S3CRET"] {
            check(Some("s3cret"), Some(header), false);
        }
        check(Some("s3cret"), Some("Basic s3cret"), false);
        check(Some("s3cret"), Some("s3cret"), false);
        check(Some("s3cret"), None, false);
        check(Some(""), Some("Bearer "), false);
    }

    #[test]
    fn two_authorization_headers_are_rejected() {
        let mut headers = HeaderMap::new();
        headers.append(AUTHORIZATION, HeaderValue::from_static("Bearer s3cret"));
        headers.append(AUTHORIZATION, HeaderValue::from_static("Bearer s3cret"));
        assert!(!has_token(&Secret::new("s3cret".into()), &headers));
    }

    #[track_caller]
    fn check_foreign(
        request: hyper::http::request::Builder,
        writes: bool,
        expected: Option<ForeignHeader>,
    ) {
        let (parts, ()) = request.body(()).unwrap().into_parts();
        assert_eq!(foreign(&parts, "http://", "lb-1.example", writes), expected, "{parts:?}");
    }

    fn request() -> hyper::http::request::Builder {
        hyper::Request::get("/api/v1/config")
    }

    #[test]
    fn a_host_that_depends_on_dns_is_foreign() {
        for ours in [
            "127.0.0.1:9090",
            "127.0.0.1",
            "10.0.0.5:80",
            "[::1]:9090",
            "[::1]",
            "localhost:9090",
            "LOCALHOST",
            "localhost.:9090",
            "lb-1.example:9090",
            "LB-1.example",
        ] {
            check_foreign(request().header(HOST, ours), false, None);
            check_foreign(request().header(HOST, ours), true, None);
        }
        for foreign in [
            "evil.example",
            "evil.example:9090",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "127.0.0.1@evil.example",
            "evil@127.0.0.1",
            "lb-1.example.evil",
            "lb-1",
            "::1",
            "[::1",
            "127.0.0.1:9090, evil.example",
            "",
        ] {
            let request = request().header(HOST, foreign);
            check_foreign(request, false, Some(ForeignHeader::Host));
        }
    }

    #[test]
    fn one_host_header_is_required_and_an_absolute_target_overrides_it() {
        check_foreign(request(), false, Some(ForeignHeader::Host));
        check_foreign(request().version(Version::HTTP_10), false, None);
        let twice = request().header(HOST, "127.0.0.1").header(HOST, "127.0.0.1");
        check_foreign(twice, false, Some(ForeignHeader::Host));
        let absolute = hyper::Request::get("http://evil.example/").header(HOST, "127.0.0.1");
        check_foreign(absolute, false, Some(ForeignHeader::Host));
        let absolute = hyper::Request::get("http://127.0.0.1:9090/").header(HOST, "x");
        check_foreign(absolute, false, None);
    }

    #[test]
    fn other_sites_may_link_but_not_embed() {
        for (site, dest, expected) in [
            ("same-origin", "empty", None),
            ("none", "document", None),
            ("cross-site", "document", None),
            ("cross-site", "image", Some(ForeignHeader::Origin)),
            ("cross-site", "iframe", Some(ForeignHeader::Origin)),
            ("same-site", "script", Some(ForeignHeader::Origin)),
        ] {
            let request = request()
                .header(HOST, "127.0.0.1:9090")
                .header("sec-fetch-site", site)
                .header("sec-fetch-dest", dest);
            check_foreign(request, false, expected);
        }
    }

    #[test]
    fn a_page_reads_from_its_own_origin_alone_and_writes_nothing() {
        let from =
            |origin: &'static str| request().header(HOST, "127.0.0.1:9090").header(ORIGIN, origin);
        check_foreign(from("http://127.0.0.1:9090"), false, None);
        check_foreign(from("http://127.0.0.1:9090"), true, Some(ForeignHeader::Origin));
        for origin in [
            "null",
            "",
            "http://evil.example",
            "http://127.0.0.1",
            "http://127.0.0.1:8080",
            "https://127.0.0.1:9090",
            "http://127.0.0.1:9090.evil.example",
        ] {
            check_foreign(from(origin), false, Some(ForeignHeader::Origin));
        }
        let twice = from("http://127.0.0.1:9090").header(ORIGIN, "http://evil.example");
        check_foreign(twice, false, Some(ForeignHeader::Origin));
    }
}
