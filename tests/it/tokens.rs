//! Who may use the admin API: tokens when their files change, and users where there is no token.

use crate::running::{RunningBinary, free_port};
use crate::support::certs::Folder;
use crate::support::{machine, wait};
use rustix::process::Signal;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;

/// The status of a request that only the write token may make, and that changes nothing.
async fn status(admin: SocketAddr, token: &str) -> u16 {
    status_by(TcpSocket::new_v4().unwrap(), admin, token).await
}

async fn status_by(socket: TcpSocket, admin: SocketAddr, token: &str) -> u16 {
    let mut stream = socket.connect(admin).await.unwrap();
    let request = format!(
        "POST /api/v1/clients/nobody/kick HTTP/1.0\r\nauthorization: Bearer {token}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response[9..12].parse().unwrap()
}

#[tokio::test]
async fn a_changed_token_is_in_force_without_a_reload_and_a_damaged_file_replaces_none() {
    let (folder, admin) = (Folder::new(), free_port());
    folder.write("read", "old-reader\n");
    folder.write("write", "old-writer\n");
    let text = format!(
        r#"
admin = {{ bind = "{admin}", token_file = "read", write_token_file = "write" }}
instance = {{ workers = 1 }}
listeners = [{{ bind = "127.0.0.1:0" }}]
pools.brokers.endpoints = ["127.0.0.1:1"]
"#
    );
    let running = RunningBinary::start(&folder.write("tidegate.toml", &text));
    running.wait_logged(1, "started").await;

    folder.write("read", "two\nlines\n");
    folder.write("write", "new");
    running.wait_logged_for_file(1, "read: it is not one line").await;
    running.wait_logged_for_file(1, "write: it may be cut off").await;
    for (token, expected) in [("old-reader", 403), ("old-writer", 200), ("new", 401), ("", 401)] {
        assert_eq!(status(admin, token).await, expected, "{token:?}");
    }

    folder.write("read", "new-reader");
    folder.write("write", "new-writer\n");
    running.wait_logged_for_file(2, "token read").await;
    for (token, expected) in
        [("new-reader", 403), ("new-writer", 200), ("old-reader", 401), ("old-writer", 401)]
    {
        assert_eq!(status(admin, token).await, expected, "{token:?}");
    }
    running.signal(Signal::HUP);
    running.wait_logged(3, "admin.write_token_file").await;
    assert!(!running.log().contains("-writer"), "{}", running.log());
}

/// An instance with the tokens of the files `read` and `write`, and the address of its admin API.
async fn start_with_tokens(folder: &Folder) -> (RunningBinary, SocketAddr) {
    let admin = free_port();
    let text = format!(
        r#"
admin = {{ bind = "{admin}", token_file = "read", write_token_file = "write" }}
instance = {{ workers = 1 }}
listeners = [{{ bind = "127.0.0.1:0" }}]
pools.brokers.endpoints = ["127.0.0.1:1"]
"#
    );
    let running = RunningBinary::start(&folder.write("tidegate.toml", &text));
    running.wait_logged(1, "started").await;
    (running, admin)
}

async fn get(admin: SocketAddr, path: &str, token: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(admin).await.unwrap();
    let request = format!("GET {path} HTTP/1.0\r\nauthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn a_file_without_a_token_stops_no_start_or_reload_and_opens_nothing() {
    for (lost, key, other, status_of_other) in
        [("read", "token_file", "write", 200), ("write", "write_token_file", "read", 403)]
    {
        let folder = Folder::new();
        folder.write(other, "other\n");
        let (running, admin) = start_with_tokens(&folder).await;
        let metric = format!("tidegate_admin_token_withdrawn{{key=\"admin.{key}\"}}");
        for (reloads, content) in [(1, ""), (2, "two\nlines\n")] {
            assert_eq!(status(admin, "").await, 401);
            assert_eq!(status(admin, "other").await, status_of_other);
            assert!(get(admin, "/metrics", "").await.contains(" 401 "));
            assert!(get(admin, "/metrics", "other").await.contains(&format!("{metric} 1")));
            folder.write(lost, content);
            running.signal(Signal::HUP);
            running.wait_logged(reloads, "reloaded").await;
        }
        let problems = get(admin, "/api/v1/problems", "other").await;
        assert!(problems.contains(&format!("admin.{key} is missing")), "{problems}");

        folder.write(lost, "new\n");
        running.wait_logged_for_file(1, "token read").await;
        let metrics = async || get(admin, "/metrics", "new").await;
        wait::for_value("the metric", metrics, |all| all.contains(&format!("{metric} 0"))).await;
    }
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_reload_neither_hastens_nor_prevents_the_withdrawal_of_a_token() {
    let folder = Folder::new();
    folder.write("read", "reader\n");
    folder.write("write", "writer\n");
    let (running, admin) = start_with_tokens(&folder).await;
    std::fs::remove_file(folder.path().join("write")).unwrap();
    running.signal(Signal::HUP);
    running.wait_logged(1, "reloaded").await;
    assert_eq!(status(admin, "writer").await, 200);
    running.wait_logged_for_file(1, "token withdrawn").await;
    assert_eq!(status(admin, "writer").await, 401);
    assert_eq!(status(admin, "reader").await, 403);
}

#[tokio::test]
async fn without_a_token_the_own_user_is_served_and_another_one_is_not() {
    let folder = Folder::new();
    let admin = free_port();
    let text = format!(
        r#"
admin.bind = "{admin}"
instance = {{ workers = 1, sandbox = true }}
listeners = [{{ bind = "127.0.0.1:0" }}]
pools.brokers.endpoints = ["127.0.0.1:1"]
"#
    );
    let running = RunningBinary::start(&folder.write("tidegate.toml", &text));
    running.wait_logged(1, "started").await;
    assert_eq!(status(admin, "").await, 200);

    let of_another = TcpSocket::new_v4().unwrap();
    let given_away = std::os::unix::fs::fchown(&of_another, Some(4711), None);
    if machine::skips(given_away.is_err(), "unavoidable", "no second user; run as root") {
        return;
    }
    assert_eq!(status_by(of_another, admin, "").await, 403);
}
