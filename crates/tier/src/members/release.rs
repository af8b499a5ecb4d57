//! Which releases can work together with this one.

/// The oldest release that may be a member, or take part in a hand-over.
pub const OLDEST_RELEASE: &str = "0.9.0";

/// Whether a release is older than [`OLDEST_RELEASE`].
pub fn is_too_old(release: &str) -> bool {
    // Every record passes here, so nothing is parsed.
    matches!(release.as_bytes(), [b'0', b'.', b'0'..=b'8', b'.', ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_the_oldest_are_too_old() {
        assert!(["0.1.0", "0.8.0", "0.8.12"].into_iter().all(is_too_old));
        assert!(![OLDEST_RELEASE, "0.9.1", "0.10.0", "1.0.0", ""].into_iter().any(is_too_old));
    }
}
