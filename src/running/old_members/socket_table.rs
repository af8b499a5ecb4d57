//! Counts client connections in the kernel's table of TCP sockets, whichever process has them.
//!
//! The table is read from /proc, which also works where netlink sockets are forbidden. It has all
//! sockets of the network namespace, so a read takes seconds on a large instance.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::net::{IpAddr, SocketAddr};
use tidegate_relay::listener::share_port;

/// The column `st` of a listening socket.
const LISTENING: &str = "0A";

/// The column `inode` of a socket that no process has: it is not accepted yet, or already closed.
const NO_INODE: u64 = 0;

/// The open connections that were accepted on these listeners, by any process. Blocks.
pub(super) fn count_accepted(listeners: &[SocketAddr]) -> io::Result<u64> {
    let over_ipv4 = count_in(File::open("/proc/self/net/tcp")?, listeners)?;
    match File::open("/proc/self/net/tcp6") {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(over_ipv4),
        table => Ok(over_ipv4 + count_in(table?, listeners)?),
    }
}

/// Counts inodes and not lines, because the kernel repeats lines if sockets come and go during the
/// read.
fn count_in(table: impl Read, listeners: &[SocketAddr]) -> io::Result<u64> {
    let mut inodes = HashSet::new();
    for line in BufReader::new(table).lines() {
        if let Some((local, inode)) = open_connection(&line?)
            && listeners.iter().any(|listener| share_port(*listener, local))
        {
            inodes.insert(inode);
        }
    }
    Ok(inodes.len() as u64)
}

/// The local address and the inode in a line of the table, if the line describes a connection that
/// a process has open.
fn open_connection(line: &str) -> Option<(SocketAddr, u64)> {
    let mut columns = line.split_ascii_whitespace();
    let local = columns.nth(1)?;
    let state = columns.nth(1)?;
    let inode = columns.nth(5)?.parse().ok()?;
    if state == LISTENING || inode == NO_INODE {
        return None;
    }
    let (ip, port) = local.split_once(':')?;
    Some((SocketAddr::new(parse_ip(ip)?, u16::from_str_radix(port, 16).ok()?), inode))
}

/// The kernel prints each four bytes of an address as one number, in the byte order of the host.
fn parse_ip(hex: &str) -> Option<IpAddr> {
    let mut bytes = [0; 16];
    for (index, word) in bytes.chunks_exact_mut(4).take(hex.len() / 8).enumerate() {
        let number = u32::from_str_radix(hex.get(8 * index..8 * (index + 1))?, 16).ok()?;
        word.copy_from_slice(&number.to_ne_bytes());
    }
    match hex.len() {
        8 => Some(IpAddr::from(*bytes.first_chunk::<4>()?)),
        32 => Some(IpAddr::from(bytes).to_canonical()),
        _ => None,
    }
}

#[cfg(test)]
#[cfg(target_endian = "little")]
mod tests {
    use super::*;

    fn line(local: &str, state: &str, inode: &str) -> String {
        format!(
            "  7: {local} 0100007F:C350 {state} 00000000:00000000 00:00000000 00000000  1000  0 {inode} 1 0 20 4 30 10 -1\n"
        )
    }

    #[test]
    fn only_connections_that_a_process_has_open_are_read() {
        for (local, state, inode, expected) in [
            ("0200007F:22B3", "01", "4711", Some("127.0.0.2:8883")),
            // The client has closed its half.
            ("0200007F:22B3", "08", "4711", Some("127.0.0.2:8883")),
            ("B80D0120000000000000000001000000:22B3", "01", "4711", Some("[2001:db8::1]:8883")),
            // A client with IPv4 on a listener for both families.
            ("0000000000000000FFFF00000200007F:22B3", "01", "4711", Some("127.0.0.2:8883")),
            ("0200007F:22B3", "0A", "4711", None),
            ("0200007F:22B3", "01", "0", None),
            ("0200007F:22B3", "06", "0", None),
            ("02007F:22B3", "01", "4711", None),
            ("local_address", "st", "inode", None),
        ] {
            let line = line(local, state, inode);
            let expected = expected.map(|addr| (addr.parse().unwrap(), 4711));
            assert_eq!(open_connection(&line), expected, "{line}");
        }
    }

    #[test]
    fn a_connection_counts_once_and_only_on_the_address_of_a_listener() {
        let sockets = [("0200007F:22B3", "1"), ("0300007F:22B3", "2"), ("0200007F:075B", "3")];
        let table = sockets.map(|(local, inode)| line(local, "01", inode)).concat().repeat(2);
        for (listener, expected) in [("127.0.0.2:8883", 1), ("0.0.0.0:8883", 2), ("0.0.0.0:80", 0)]
        {
            let count = count_in(table.as_bytes(), &[listener.parse().unwrap()]).unwrap();
            assert_eq!(count, expected, "{listener}");
        }
    }
}
