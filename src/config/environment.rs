//! What a configuration may depend on besides its own text: files, the environment, the host, the
//! clock.
//!
//! A parameter instead of `std::env` and `std::fs`, so that tests are hermetic and a reload can be
//! tried on files that do not exist yet.

use super::memory_source::{MemorySource, read_text};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrIn;
use rustix::process::{Resource, getegid, geteuid, getgroups, getrlimit};
use std::fs::Metadata;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use tidegate_runtime::files::{self, FILE_BYTES_MAX, LIST_BYTES_MAX, too_large};
use tidegate_tls as tls;

/// Parsing revocation lists takes up to this many times the size of their PEM sections, beside the
/// file.
const CRL_PARSING_FACTOR: u64 = 4;

/// Everything outside of the configuration file that its meaning depends on.
pub trait Environment {
    /// The value of an environment variable; `None` when it is not set or not UTF-8.
    fn variable(&self, name: &str) -> Option<String>;

    /// The content of a file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// The content of a list of addresses, which may be long.
    fn read_long(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read(path)
    }

    /// The content of a file of revocation lists, unless the memory is too short to hold it.
    fn read_crl(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read_long(path)
    }

    /// Fails if the memory is too short to parse revocation lists whose PEM sections have this
    /// size.
    fn check_room_to_parse_crl(&self, _pem_bytes: u64) -> io::Result<()> {
        Ok(())
    }

    /// The paths in a folder, in any order.
    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>>;

    /// The name of this host, the default of `instance.name`.
    fn host_name(&self) -> String;

    /// Whether there is a folder at this path.
    fn is_folder(&self, path: &Path) -> bool;

    /// Wall time, at which certificates have to be valid.
    fn now(&self) -> SystemTime;

    /// The permission bits of a secret's file that other users can read or write, if their access
    /// could be removed without locking out this process. `None`: it is not exposed, or that is
    /// unknown.
    fn exposed(&self, path: &Path) -> Option<u32>;

    /// Whether an address belongs to this host.
    fn is_own_address(&self, ip: IpAddr) -> bool;

    /// The address from which this host would reach another one.
    fn source_towards(&self, _ip: IpAddr) -> Option<IpAddr> {
        None
    }

    /// The addresses of this host's running interfaces, except loopback and link-local ones.
    fn interface_addresses(&self) -> Vec<IpAddr> {
        Vec::new()
    }

    /// Most files that this process may ever have open.
    fn descriptors_max(&self) -> u64;
}

/// Whether this process can read a file without the permission bits for others: as its owner, by a
/// group, or as root. In a container it often is none of these, and then the bits are how the file
/// was meant to be handed in.
fn reads_without_others(file: &Metadata) -> bool {
    let (user, group) = (geteuid(), getegid());
    let groups = getgroups().unwrap_or_default();
    let in_group =
        group.as_raw() == file.gid() || groups.iter().any(|gid| gid.as_raw() == file.gid());
    user.is_root()
        || (user.as_raw() == file.uid() && file.mode() & 0o400 != 0)
        || (in_group && file.mode() & 0o040 != 0)
}

/// The revocation lists of this process. Checks of the configuration, reloads and the watch on
/// files share nothing else. A file is always read, and only its parsing is saved, so tests stay
/// hermetic.
pub(crate) static PARSED_CRLS: tls::ParsedCrls = tls::ParsedCrls::new();

/// Access to certificate files through an environment.
pub fn files(env: &dyn Environment) -> tls::TlsFiles<'_> {
    let read_long = |path: &Path| env.read_crl(path);
    let systems_cas = env.variable("SSL_CERT_FILE");
    let systems_cas = systems_cas.filter(|path| !path.is_empty());
    tls::TlsFiles::new(|path| env.read(path), read_long, |folder| env.list(folder))
        .with_systems_cas(systems_cas.map(PathBuf::from))
        .with_parsed_crls(&PARSED_CRLS)
        .with_room_check(|bytes| env.check_room_to_parse_crl(bytes))
}

/// The content of a configuration file, unless it is larger than one may be.
pub(crate) fn within_limit(content: Vec<u8>) -> io::Result<Vec<u8>> {
    if content.len() as u64 > FILE_BYTES_MAX { Err(too_large(FILE_BYTES_MAX)) } else { Ok(content) }
}

fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    // Reloads and renewals read these files again, when a named pipe has no writer any more.
    let may_be_pipe = path.starts_with("/dev") || files::is_from_caller(path);
    if std::fs::metadata(path)?.file_type().is_fifo() && !may_be_pipe {
        return Err(io::Error::other("a pipe, not a file"));
    }
    files::read(path, bytes_max)
}

/// Refuses a file of revocation lists that would get the process killed, with all its clients.
/// The next step takes `factor` times `bytes`. `read` reads the files of the kernel.
fn check_room_for_crl(
    bytes: u64,
    factor: u64,
    read: impl Fn(&Path) -> Option<String>,
) -> io::Result<()> {
    // A short list must get through also in a storm, and a very long one has its own error.
    if !(FILE_BYTES_MAX..=LIST_BYTES_MAX).contains(&bytes) {
        return Ok(());
    }
    let needed = bytes * factor;
    match MemorySource::find(&read).room(&read) {
        Some(room) if room < needed => Err(io::Error::new(
            io::ErrorKind::OutOfMemory,
            format!(
                "loading it takes {} MiB more memory, and only {} MiB are left below the limit of this host or its cgroup; \
                 add memory, or have the CA leave expired certificates out of the list",
                needed.div_ceil(1 << 20),
                room >> 20
            ),
        )),
        _ => Ok(()),
    }
}

/// The real environment of this process.
#[derive(Clone, Copy, Debug, Default)]
pub struct System;

impl Environment for System {
    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        read(path, FILE_BYTES_MAX)
    }

    fn read_long(&self, path: &Path) -> io::Result<Vec<u8>> {
        read(path, LIST_BYTES_MAX)
    }

    fn read_crl(&self, path: &Path) -> io::Result<Vec<u8>> {
        check_room_for_crl(std::fs::metadata(path)?.len(), 1, read_text)?;
        self.read_long(path)
    }

    fn check_room_to_parse_crl(&self, pem_bytes: u64) -> io::Result<()> {
        check_room_for_crl(pem_bytes, CRL_PARSING_FACTOR, read_text)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        // A larger folder was named by mistake.
        const ENTRIES_MAX: usize = 100_000;
        let entries = std::fs::read_dir(folder)?.take(ENTRIES_MAX + 1);
        let paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        if paths.len() > ENTRIES_MAX {
            return Err(io::Error::other(format!(
                "a directory with more than {ENTRIES_MAX} files"
            )));
        }
        Ok(paths)
    }

    fn host_name(&self) -> String {
        rustix::system::uname().nodename().to_string_lossy().into_owned()
    }

    fn is_folder(&self, path: &Path) -> bool {
        path.is_dir()
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the one place of the configuration that reads wall time"
    )]
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn exposed(&self, path: &Path) -> Option<u32> {
        let path = path.canonicalize().ok()?;
        let file = path.metadata().ok()?;
        // A folder that other users cannot enter protects its files.
        let is_open =
            |folder: &Path| folder.metadata().is_ok_and(|about| about.mode() & 0o001 != 0);
        let is_reached = path.ancestors().skip(1).all(is_open);
        let is_exposed = is_reached && file.mode() & 0o006 != 0;
        (is_exposed && reads_without_others(&file)).then_some(file.mode() & 0o777)
    }

    fn is_own_address(&self, ip: IpAddr) -> bool {
        // The source address towards a local address is that address itself.
        ip.is_loopback() || self.source_towards(ip) == Some(ip)
    }

    fn source_towards(&self, ip: IpAddr) -> Option<IpAddr> {
        // The kernel answers from its routes. Nothing is sent.
        let any: IpAddr = match ip {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let source = UdpSocket::bind((any, 0)).and_then(|socket| {
            socket.connect((ip, 9))?;
            socket.local_addr()
        });
        source.ok().map(|source| source.ip())
    }

    fn interface_addresses(&self) -> Vec<IpAddr> {
        let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
        // An idle bridge, such as Docker's, has its address before the host's network is up.
        let running = interfaces.filter(|one| one.flags.contains(InterfaceFlags::IFF_RUNNING));
        let addresses = running.filter_map(|interface| {
            let address = interface.address?;
            if let Some(ip) = address.as_sockaddr_in().map(SockaddrIn::ip) {
                return (!ip.is_link_local()).then_some(IpAddr::V4(ip));
            }
            let ip = address.as_sockaddr_in6()?.ip();
            (!ip.is_unicast_link_local()).then_some(IpAddr::V6(ip))
        });
        addresses.filter(|ip| !ip.is_loopback()).collect()
    }

    fn descriptors_max(&self) -> u64 {
        getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)
    }
}

/// For HTTPS: verifies servers as a pool verifies its brokers, by the certificates in `ca_file` or
/// else by those of the system. The error says why there are none.
pub(crate) fn server_trust(
    env: &dyn Environment,
    ca_file: Option<&Path>,
) -> Result<std::sync::Arc<rustls::ClientConfig>, String> {
    let ca = ca_file.map(Path::to_owned);
    let settings = tls::OutboundSettings { ca, server_name: None, pair: None, verify: true };
    let mut report = tls::TlsReport::default();
    match tls::OutboundTls::load(&settings, &files(env), &mut report) {
        Some(loaded) => Ok(loaded.client_config()),
        None if ca_file.is_none() => Err("this system has none".to_owned()),
        None => Err(report.mistakes.first().map(ToString::to_string).unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::environment::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_secret_is_exposed_when_other_users_can_access_it() {
        let folder = std::env::temp_dir().join(format!("tidegate-exposed-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let file = folder.join("secret");
        fs::write(&file, "secret").unwrap();
        for (folder_mode, mode, expected) in [
            (0o755, 0o600, None),
            (0o755, 0o640, None),
            (0o755, 0o644, Some(0o644)),
            (0o755, 0o666, Some(0o666)),
            (0o755, 0o602, Some(0o602)),
            (0o755, 0o601, None),
            (0o750, 0o644, None),
            (0o700, 0o666, None),
        ] {
            fs::set_permissions(&folder, Permissions::from_mode(folder_mode)).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            assert_eq!(System.exposed(&file), expected, "{folder_mode:o} {mode:o}");
        }
        assert_eq!(System.exposed(&folder.join("none")), None);
        fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn a_file_over_the_size_limit_is_refused() {
        let file = std::env::temp_dir().join(format!("tidegate-large-{}", std::process::id()));
        for (bytes, is_read) in [(FILE_BYTES_MAX, true), (FILE_BYTES_MAX + 1, false)] {
            fs::File::create(&file).unwrap().set_len(bytes).unwrap();
            assert_eq!(System.read(&file).is_ok(), is_read, "{bytes}");
        }
        fs::remove_file(file).unwrap();
    }

    #[test]
    fn loopback_is_our_own_and_a_documentation_address_is_not() {
        for (ip, expected) in
            [("127.0.0.11", true), ("::1", true), ("192.0.2.1", false), ("2001:db8::1", false)]
        {
            assert_eq!(System.is_own_address(ip.parse().unwrap()), expected, "{ip}");
        }
    }

    #[test]
    fn a_long_revocation_list_is_refused_if_the_cgroup_has_no_room_for_it() {
        let check = |bytes, used: u64| {
            let used = (used << 20).to_string();
            let files = [
                ("/proc/self/cgroup", "0::/\n"),
                ("/sys/fs/cgroup/memory.max", "134217728\n"),
                ("/sys/fs/cgroup/memory.current", &used),
            ];
            let read = crate::config::memory_source::tests::reader(&files);
            check_room_for_crl(bytes, CRL_PARSING_FACTOR, read)
        };
        check(20 << 20, 48).unwrap();
        check(100_000, 128).unwrap();
        let message = check(20 << 20, 49).unwrap_err().to_string();
        assert!(message.contains("takes 80 MiB more memory, and only 79 MiB"), "{message}");
    }
}
