//! Credentials for the HTTP API of a broker: basic authentication (RFC 7617) or a bearer token (RFC
//! 6750).
//!
//! The file with the secret is read again before each round of requests, so a renewed secret needs
//! no reload.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tidegate_runtime::encoding;
use tidegate_runtime::files::{self, FILE_BYTES_MAX};
use tidegate_runtime::secret::Secret;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

/// How long requests wait for the file before they use the last secret.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// `load.token_file`, or `load.user` and `load.password_file`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// `user`; `None` for a token.
    pub user: Option<String>,
    /// The file with the secret.
    pub file: PathBuf,
    /// The last valid content of the file with the secret.
    pub secret: Secret,
}

impl Login {
    /// The value of the `Authorization` header. A token file with "KEY:SECRET" holds an API key, in
    /// the format of EMQX's `api_key.bootstrap_file`; a bearer token cannot contain a colon.
    /// `None`: the token has characters that HTTP does not allow there.
    pub fn authorization(&self) -> Option<HeaderValue> {
        let secret = self.secret.expose();
        let basic = |pair: &str| format!("Basic {}", STANDARD.encode(pair));
        let text = match &self.user {
            Some(user) => basic(&format!("{user}:{secret}")),
            None if secret.contains(':') => basic(secret),
            None if secret.bytes().all(|byte| byte.is_ascii_graphic()) => {
                format!("Bearer {secret}")
            }
            None => return None,
        };
        let mut value = HeaderValue::try_from(text).ok()?;
        value.set_sensitive(true);
        Some(value)
    }

    pub(super) const fn keys(&self) -> &'static str {
        match self.user {
            Some(_) => "load.user and load.password_file",
            None => "load.token_file",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct SecretRenewal {
    reading: Option<JoinHandle<Option<Secret>>>,
    latest: Option<Secret>,
}

impl SecretRenewal {
    /// Updates the secret from the file; a file without a valid one changes nothing. Only one read
    /// runs at a time, because each read blocks a thread if the file system hangs.
    pub(super) async fn renew(&mut self, login: &mut Login) {
        let file = login.file.clone();
        let reading = self.reading.get_or_insert_with(|| spawn_blocking(move || read(&file)));
        if let Ok(read) = timeout(READ_TIMEOUT, reading).await {
            self.reading = None;
            if let Ok(Some(secret)) = read {
                self.latest = Some(secret);
            }
        }
        if let Some(secret) = &self.latest {
            login.secret.clone_from(secret);
        }
    }
}

fn read(file: &Path) -> Option<Secret> {
    if files::is_stream(file) {
        return None;
    }
    Secret::from_text(&encoding::text(&files::read(file, FILE_BYTES_MAX).ok()?).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(user: Option<&str>, secret: &str) -> Login {
        Login {
            user: user.map(str::to_owned),
            file: PathBuf::from("/nonexistent/secret"),
            secret: Secret::new(secret.to_owned()),
        }
    }

    #[test]
    fn a_key_with_its_secret_is_basic_and_any_other_token_is_bearer() {
        for (user, secret, expected) in [
            // The example of RFC 7617 §2.
            (Some("Aladdin"), "open sesame", Some("Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==")),
            (None, "Aladdin:open sesame", Some("Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==")),
            (None, "mF_9.B5f-4.1JqM", Some("Bearer mF_9.B5f-4.1JqM")),
            (None, "two words", None),
        ] {
            let header = login(user, secret).authorization();
            let shown = header.as_ref().map(|value| value.to_str().unwrap());
            assert_eq!(shown, expected);
            assert!(!format!("{header:?}").contains("QWxh"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewed_secret_is_used_and_an_invalid_file_is_ignored() {
        let file = std::env::temp_dir().join(format!("tidegate-login-{}", fastrand::u64(..)));
        let mut login = Login { file: file.clone(), ..login(None, "first") };
        let mut renewal = SecretRenewal::default();
        for (content, expected) in [
            ("", "first"),
            ("second\n", "second"),
            ("two\nlines\n", "second"),
            (&"x".repeat(2 << 20), "second"),
            ("third", "third"),
        ] {
            std::fs::write(&file, content).unwrap();
            renewal.renew(&mut login).await;
            assert_eq!(login.secret.expose(), expected);
        }
        std::fs::remove_file(&file).unwrap();
        renewal.renew(&mut login).await;
        assert_eq!(login.secret.expose(), "third");
    }
}
