//! Parses names, addresses, files and secrets. Each function reports what is wrong and what is
//! allowed.

use super::environment::Environment;
use super::secrecy::{Secrecy, is_evidently_path};
use super::value::ConfigValue;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tidegate_runtime::encoding;
use tidegate_runtime::secret::{Secret, SecretError};
use toml::de::DeValue;

/// Longest name of an instance, pool or listener: it becomes a metric label and a gossip key.
const NAME_CHARS_MAX: usize = 64;

/// The description of a file, in messages.
const A_FILE: &str = "a file, relative to the directory of the configuration file";

/// A string that is not empty.
pub(super) fn text(value: &ConfigValue<'_>) -> Option<String> {
    let text = value.text("write a string")?;
    if text.is_empty() {
        value.wrong("is empty", "write something, or leave the key out")
    } else {
        Some(text)
    }
}

/// A string that is not empty and never shown.
pub(super) fn secret(value: &ConfigValue<'_>) -> Option<Secret> {
    value.set_secrecy(Secrecy::Secret);
    let secret = text(value).map(Secret::new)?;
    let is_written_out = value.raw().as_str().is_some_and(|raw| !raw.contains("${"));
    if is_written_out {
        warn_if_exposed(value, value.context().file());
    }
    Some(secret)
}

/// The name of an instance, pool or listener.
pub(super) fn name(value: &ConfigValue<'_>) -> Option<String> {
    let text = value.text("write a string")?;
    if is_name(&text) { Some(text) } else { value.wrong("not a name", NAME_ALLOWED) }
}

/// What [`is_name`] takes, in messages.
pub(super) const NAME_ALLOWED: &str = "1 to 64 of a-z A-Z 0-9 . _ -";

/// Whether a text can name an instance, pool or listener.
pub(super) fn is_name(text: &str) -> bool {
    let letters = text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    letters && (1..=NAME_CHARS_MAX).contains(&text.len())
}

/// An address to bind. For a port alone, which many programs accept, the message names the full
/// address.
pub(super) fn bind(value: &ConfigValue<'_>) -> Option<SocketAddr> {
    match port_alone(value) {
        Some(port) => value.wrong(
            "has no IP address",
            format_args!(
                "write \"0.0.0.0:{port}\" for all addresses of this host, or \"127.0.0.1:{port}\" for this host alone"
            ),
        ),
        None => address(value).filter(|addr| has_interface(value, *addr)),
    }
}

/// Reports a link-local address without its interface, which no host can bind.
pub(super) fn has_interface(value: &ConfigValue<'_>, addr: SocketAddr) -> bool {
    let SocketAddr::V6(v6) = addr else {
        return true;
    };
    let is_missing = v6.ip().is_unicast_link_local() && v6.scope_id() == 0;
    if is_missing {
        let remedy =
            format!("add the number that `ip link` shows, as in \"[fe80::1%2]:{}\"", v6.port());
        value.wrong::<()>("a link-local address without its interface", remedy);
    }
    !is_missing
}

/// The port of `*:1883`, `:1883`, `1883` and `localhost:1883`, as the file has it: what a variable
/// stands for may be a secret.
fn port_alone(value: &ConfigValue<'_>) -> Option<u16> {
    let text = value.raw().as_str()?;
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    let port = port.parse().ok()?;
    matches!(host, "" | "*" | "0" | "localhost").then_some(port)
}

/// An address: `127.0.0.1:1883`, `[::1]:1883`.
pub(super) fn address(value: &ConfigValue<'_>) -> Option<SocketAddr> {
    let allowed = "an IP address and a port, such as \"0.0.0.0:1883\" or \"[::]:1883\"";
    if let DeValue::Integer(port) = value.raw() {
        let port = port.as_str();
        return value.wrong_type(format_args!(
            "write an address with the port, such as \"0.0.0.0:{port}\" for all addresses of this host"
        ));
    }
    let text = value.text(allowed)?;
    match text.parse::<SocketAddr>() {
        Ok(addr) if is_multicast_or_broadcast(addr.ip()) => {
            value.wrong("a multicast or broadcast address", allowed)
        }
        Ok(addr) if addr.ip() != addr.ip().to_canonical() => {
            let plain = SocketAddr::new(addr.ip().to_canonical(), addr.port());
            value.wrong("an IPv4 address as IPv6", format_args!("write \"{plain}\""))
        }
        Ok(addr) => Some(addr),
        Err(_) if text.contains("://") => value.wrong("has a scheme", allowed),
        Err(_) => value.wrong("not an address", allowed),
    }
}

/// Whether `ip` is a multicast or broadcast address, which TCP cannot use.
pub(super) fn is_multicast_or_broadcast(ip: IpAddr) -> bool {
    ip.is_multicast() || ip == IpAddr::V4(Ipv4Addr::BROADCAST)
}

/// An existing folder.
pub(super) fn folder(allowed: &'static str) -> impl Fn(&ConfigValue<'_>) -> Option<PathBuf> {
    move |value| {
        let path = value.file_path(allowed)?;
        let exists = value.env().is_folder(&path);
        if exists { Some(path) } else { value.wrong("no such directory", allowed) }
    }
}

/// A path, relative to the folder of the configuration file, of a file that can be read.
pub(super) fn readable_file(value: &ConfigValue<'_>) -> Option<PathBuf> {
    file_content(value).map(|(path, _)| path)
}

/// The path of a file of revocation lists that can be read. It may be long.
pub(super) fn readable_crl(value: &ConfigValue<'_>) -> Option<PathBuf> {
    read_with(value, |env, path| env.read_crl(path)).map(|(path, _)| path)
}

/// The path of a readable file that other users should not read. Warns if they can.
pub(super) fn private_file(value: &ConfigValue<'_>) -> Option<PathBuf> {
    value.set_secrecy(Secrecy::File);
    let path = readable_file(value)?;
    warn_if_exposed(value, &path);
    Some(path)
}

/// The path of a secret's file, which need not exist.
pub(super) fn secret_path(value: &ConfigValue<'_>) -> Option<PathBuf> {
    value.set_secrecy(Secrecy::File);
    value.file_path(A_FILE)
}

/// The path and the content of a text file with secrets in it.
pub(super) fn secret_text(value: &ConfigValue<'_>) -> Option<(PathBuf, String)> {
    value.set_secrecy(Secrecy::File);
    let (path, content) = file_content(value)?;
    warn_if_exposed(value, &path);
    match encoding::text(&content) {
        Ok(text) => Some((path, text.into_owned())),
        Err(_) => value.wrong("the file is not text in UTF-8", "save it as UTF-8"),
    }
}

/// Warns if other users can read or replace the file of a secret.
fn warn_if_exposed(value: &ConfigValue<'_>, path: &Path) {
    if let Some(message) = exposure_warning(value.env(), path) {
        value.context().warning_at(value.path(), message);
    }
}

/// What is wrong with the mode of a secret's file, and how to fix it.
pub(super) fn exposure_warning(env: &dyn Environment, path: &Path) -> Option<String> {
    env.exposed(path).map(|mode| {
        let verb = if mode & 0o002 == 0 { "read" } else { "read and replace" };
        format!(
            "a secret that every user of this host can {verb} (mode {mode:04o}); chmod {:04o} {}",
            mode & 0o770,
            path.display()
        )
    })
}

/// The content of a file that holds one secret, without the white space around it.
pub(super) fn secret_file(value: &ConfigValue<'_>) -> Option<Secret> {
    secret_with_path(value).map(|(_, secret)| secret)
}

/// The path and the secret of a file that holds one, for a secret that is read again while the
/// instance runs.
pub(super) fn secret_with_path(value: &ConfigValue<'_>) -> Option<(PathBuf, Secret)> {
    let (path, text) = secret_text(value)?;
    match Secret::from_text(&text) {
        Ok(secret) => Some((path, secret)),
        Err(wrong) => {
            let remedy = match wrong {
                SecretError::Empty => "write the secret into it, on one line",
                SecretError::SeveralLines => "write the secret alone into it",
            };
            value.wrong(format_args!("the file {wrong}"), remedy)
        }
    }
}

fn file_content(value: &ConfigValue<'_>) -> Option<(PathBuf, Vec<u8>)> {
    read_with(value, |env, path| env.read(path))
}

/// `read` has the same size limit as later readers of the file.
fn read_with(
    value: &ConfigValue<'_>,
    read: fn(&dyn Environment, &Path) -> io::Result<Vec<u8>>,
) -> Option<(PathBuf, Vec<u8>)> {
    let text = value.text(A_FILE)?;
    let path = value.file_path(A_FILE)?;
    let content = read(value.env(), &path);
    let is_missing = content.as_ref().is_err_and(|error| {
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename)
    });
    if !is_missing || is_evidently_path(&text, value.context().folder(), value.env()) {
        value.set_secrecy(Secrecy::Public);
    }
    match content {
        Ok(content) => Some((path, content)),
        // The value or its variable may hold the token itself instead of a path, and must not
        // appear in a log.
        Err(error) if value.shown() != format!("{text:?}") => {
            value.wrong(format_args!("cannot read the file: {error}"), A_FILE)
        }
        Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
            value.mistake(format_args!("cannot read {}: {error}", path.display()))
        }
        Err(error) => {
            value.mistake(format_args!("cannot read {}: {error}; {A_FILE}", path.display()))
        }
    }
}

/// Seconds, for ranges.
pub(super) const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Milliseconds, for ranges.
pub(super) const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// One minute, for ranges.
pub(super) const MINUTE: u64 = 60;
/// One hour in seconds, for ranges.
pub(super) const HOUR: u64 = 60 * MINUTE;
/// One day in seconds, for ranges.
pub(super) const DAY: u64 = 24 * HOUR;
