//! What a machine may lack, mostly in a container. A test that needs it is skipped, and scripts/test.sh names it in its last lines.

use socket2::{SockFilter, SockRef};
use std::fs::File;
use std::io::Write as _;
use std::net::TcpListener;

/// Whether this test is skipped for lack of `::1`.
pub fn lacks_ipv6() -> bool {
    skips(TcpListener::bind("[::1]:0").is_err(), "avoidable", "no IPv6 on loopback")
}

/// Whether this test is skipped because the kernel refuses a filter on a TCP socket, as newer ones do without `CAP_NET_ADMIN`.
pub fn lacks_socket_filters() -> bool {
    const RETURN: u16 = 6;
    let socket = TcpListener::bind("127.0.0.1:0").expect("loopback has a port");
    let attached = SockRef::from(&socket).attach_filter(&[SockFilter::new(RETURN, 0, 0, 0)]);
    skips(attached.is_err(), "avoidable", "no right to filter a TCP socket")
}

/// Returns `is_skipped`. `kind` is "avoidable" if CI has to fail for it, or else "unavoidable".
pub fn skips(is_skipped: bool, kind: &str, reason: &str) -> bool {
    if is_skipped {
        let list = std::env::var("TIDEGATE_SKIPS").unwrap_or_else(|_| "/dev/stderr".to_owned());
        let test = std::thread::current().name().unwrap_or("a test").to_owned();
        let line = format!("{kind} {test}: {reason}\n");
        let list = File::options().append(true).create(true).open(list);
        list.and_then(|mut list| list.write_all(line.as_bytes())).expect("the list of skips");
    }
    is_skipped
}
