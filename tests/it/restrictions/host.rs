//! The restrictions on operators and on the process: tokens, the socket for upgrades and the
//! sandbox.

use super::site::{Site, pool};
use super::visitor::from;
use crate::running::{RunningBinary, free_port};
use crate::support::machine;
use crate::support::wait;
use rustix::process::{Uid, geteuid};
use rustix::thread::set_thread_uid;
use std::fmt::Write as _;
use std::fs::Permissions;
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

fn text(site: &Site, keys: &str) -> String {
    format!("{keys}\n[[listeners]]\nbind = '127.0.0.1:0'\n{}", pool("brokers", site.broker.addr()))
}

async fn status(site: &Site, request: &str, token: Option<&str>) -> u16 {
    let header = token.map(|token| format!("authorization: Bearer {token}\r\n"));
    let head = format!("{request} HTTP/1.0\r\n{}\r\n", header.unwrap_or_default());
    let mut stream = TcpStream::connect(site.admin).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = String::new();
    wait::within(request, stream.read_to_string(&mut response)).await.unwrap();
    assert!(!response.contains("-s3cret"), "{response}");
    response[9..12].parse().unwrap()
}

#[tokio::test]
async fn every_route_needs_its_token_once_a_reload_has_set_it() {
    const READER: &str = "reader-s3cret";
    const WRITER: &str = "writer-s3cret";
    let site = Site::new().await;
    site.folder.write("read", READER);
    site.folder.write("write", WRITER);
    let running = site.start(&text(&site, "")).await;
    site.reload(&text(&site, "admin.token_file = 'read'\nadmin.write_token_file = 'write'")).await;
    let routes = tidegate_api::route::paths();
    assert!(routes.len() > 30);
    for route in &routes {
        // Placeholders such as ADDRESS stay, so that an authorized order changes nothing.
        let route = route.split('?').next().unwrap();
        let (request, expected) = match route {
            "/healthz" | "/readyz" => (format!("GET {route}"), [None; 4]),
            _ if route.starts_with('/') => {
                (format!("GET {route}"), [Some(401), Some(401), None, None])
            }
            _ => (route.to_owned(), [Some(401), Some(401), Some(403), None]),
        };
        let tokens = [None, Some("forged-s3cret"), Some(READER), Some(WRITER)];
        for (token, expected) in tokens.into_iter().zip(expected) {
            let status = status(&site, &request, token).await;
            let refusal = matches!(status, 401 | 403).then_some(status);
            assert_eq!(refusal, expected, "{request} with {token:?}");
        }
    }
    for (request, expected) in [
        ("POST /api/v1/reload?check", 200),
        ("POST /api/v1/reload?check=no", 403),
        ("POST /api/v1/clients/ID/kick?check", 403),
        ("DELETE /api/v1/bans/CIDR", 403),
        ("GET /api/v1/reload", 403),
    ] {
        // On a busy machine, the result of a reload may come too late.
        let answer = async || status(&site, request, Some(READER)).await;
        let status = wait::for_value(request, answer, |status| *status != 504).await;
        assert_eq!(status, expected, "{request}");
    }
    assert!(!running.log().contains("-s3cret"), "{}", running.log());
}

#[tokio::test]
async fn the_socket_for_upgrades_is_private_and_migrated_clients_count_for_their_limits() {
    let site = Site::new().await;
    let limits = [
        "max_connections",
        "max_connections_per_address",
        "source.concurrent",
        "source.username_concurrent",
    ];
    let limits = limits.map(|key| (key, free_port()));
    let mut keys = "instance.handover = 'handover.sock'\n".to_owned();
    for (key, addr) in limits {
        writeln!(keys, "[[listeners]]\nbind = '{addr}'\n{key} = 1").unwrap();
    }
    let mut old = site.start(&(keys + &pool("brokers", site.broker.addr()))).await;
    let folder = site.folder.path();
    let socket = folder.join("handover.sock");
    wait::until("the socket exists", || socket.exists()).await;
    assert_eq!(socket.metadata().unwrap().mode() & 0o777, 0o600);

    let visitor = from("127.8.0.1").login("", "ann");
    let mut clients = Vec::new();
    for (_, addr) in limits {
        clients.push(visitor.visit(addr, &[], &site.authority).await.unwrap());
    }
    let _new =
        RunningBinary::start_with_log(&folder.join("tidegate.toml"), &folder.join("new.log"));
    assert!(old.wait_ended().await.success());
    for ((key, addr), mut client) in limits.into_iter().zip(clients) {
        let gets_in = async || visitor.visit(addr, &[], &site.authority).await.is_ok();
        client.ping().await.unwrap();
        assert!(!gets_in().await, "{key}");
        drop(client);
        wait::until_async(key, gets_in).await;
    }
}

/// A link leads the process to write where it should not.
#[tokio::test]
async fn a_sandboxed_process_writes_only_to_its_state_directory() {
    let site = Site::new().await;
    let [link, inside, outside] =
        ["state", "inside", "outside"].map(|name| site.folder.path().join(name));
    std::fs::create_dir(&inside).unwrap();
    std::fs::create_dir(&outside).unwrap();
    std::os::unix::fs::symlink(&inside, &link).unwrap();
    let running =
        site.start(&text(&site, "instance.sandbox = true\ninstance.state_dir = 'state'")).await;
    // The kernel gives the files of a process without core dumps to root.
    assert_eq!(std::fs::metadata(format!("/proc/{}/status", running.id())).unwrap().uid(), 0);
    let reason = "no Landlock; use Linux 5.13 or later with that module";
    if machine::skips(running.log().contains("has no Landlock"), "unavoidable", reason) {
        return;
    }
    site.request("POST", "/api/v1/bans?cidr=192.0.2.1").await;
    wait::until("the ban is stored", || inside.read_dir().unwrap().count() > 0).await;
    std::fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(&outside, &link).unwrap();
    site.request("POST", "/api/v1/bans?cidr=192.0.2.2").await;
    wait::until("the kernel refuses", || running.log().contains("Permission denied")).await;
    assert_eq!(outside.read_dir().unwrap().count(), 0);
}

/// The socket's mode is set after its bind, so the mode alone does not keep other users out.
#[tokio::test]
async fn the_socket_for_upgrades_refuses_another_user_whatever_its_mode() {
    let site = Site::new().await;
    let running = site.start(&text(&site, "instance.handover = 'handover.sock'")).await;
    let socket = site.folder.path().join("handover.sock");
    wait::until("the socket exists", || socket.exists()).await;
    for (path, mode) in [(site.folder.path(), 0o711), (socket.as_path(), 0o666)] {
        std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
    // On Linux, each thread has its own user.
    let connecting = std::thread::spawn(move || {
        set_thread_uid(Uid::from_raw(geteuid().as_raw() + 1))?;
        UnixStream::connect(socket)
    });
    let stranger = connecting.join().unwrap();
    let reason = "cannot connect as another user; run as root, with a TMPDIR that all can enter";
    if machine::skips(stranger.is_err(), "unavoidable", reason) {
        return;
    }
    running.wait_logged(1, "takeover refused: the peer runs as another user").await;
    let mut stream = stranger.unwrap();
    stream.set_read_timeout(Some(wait::DEADLINE)).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
}
