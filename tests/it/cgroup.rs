//! A process in a container whose limits change. It sees made-up files as its cgroup (v2), in a mount namespace of its own.

use crate::running::{BINARY, RunningBinary, free_port};
use crate::support::certs::Folder;
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::machine;
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::process::Command;

/// Runs its arguments with the working directory as their cgroup.
const IN_CGROUP: &str =
    r#"mount --bind . /sys/fs/cgroup && mount --bind own-cgroup /proc/$$/cgroup && exec "$@""#;

fn in_cgroup(folder: &Folder) -> Command {
    folder.write("own-cgroup", "0::/\n");
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", IN_CGROUP, "sh"]);
    command.current_dir(folder.path());
    command
}

/// Replaces the file at once, so that it is never read empty.
fn set_mebibytes(folder: &Folder, file: &str, mebibytes: u64) {
    let new = folder.write("new", &format!("{}\n", mebibytes << 20));
    std::fs::rename(new, folder.path().join(file)).unwrap();
}

#[tokio::test]
async fn the_memory_limit_follows_a_container_that_is_resized() {
    let folder = Folder::new();
    let may_mount = in_cgroup(&folder).arg("true").output().is_ok_and(|done| done.status.success());
    if machine::skips(!may_mount, "unavoidable", "no right to a mount namespace") {
        return;
    }
    set_mebibytes(&folder, "memory.max", 128);
    set_mebibytes(&folder, "memory.current", 40);
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let (mqtt, admin) = (free_port(), free_port());
    let text = format!(
        r#"
instance = {{ workers = 1 }}
admin = {{ bind = "{admin}" }}
listeners = [{{ bind = "{mqtt}" }}]
pools.brokers.endpoints = ["{}"]
"#,
        broker.addr()
    );
    let config = folder.write("tidegate.toml", &text);
    let process = RunningBinary::spawn(
        in_cgroup(&folder).args([BINARY, "run", "-c"]).arg(&config),
        &config.with_extension("log"),
    );
    let (dialer, connect) = (Dialer::plain(mqtt), Connect::new(Version::V5, "new"));
    let is_served = async || Client::connect(&dialer, &connect).await.is_ok();
    wait::until_async("a client is served at 40 of 128 MiB", &is_served).await;

    set_mebibytes(&folder, "memory.current", 120);
    process.wait_logged(1, "memory has reached limits.memory").await;
    assert!(!is_served().await);

    set_mebibytes(&folder, "memory.max", 1024);
    wait::until_async("a client is served at 120 of 1024 MiB", &is_served).await;
}
