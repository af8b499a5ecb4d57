//! Rare but legal behaviour of the kernel: short reads and writes, and lack of resources.

use crate::process::Process;
use crate::running::free_port;
use crate::support::certs::{Authority, Folder};
use crate::support::client::{Dialer, Stream};
use crate::support::fake::{FakeBroker, Script};
use crate::support::wait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Sends small and large pieces through an echo and compares.
async fn compare(stream: Box<dyn Stream>, what: &str) {
    let mut rng = fastrand::Rng::with_seed(1);
    let (mut reader, mut writer) = tokio::io::split(stream);
    let pieces: Vec<Vec<u8>> = (0..200)
        .map(|_| {
            let most = 1 << rng.u32(..17);
            let length = rng.usize(1..=most);
            (0..length).map(|_| rng.u8(..)).collect()
        })
        .collect();
    let sent = pieces.concat();
    let writing = async {
        for piece in &pieces {
            writer.write_all(piece).await.unwrap();
            writer.flush().await.unwrap();
        }
    };
    let mut received = vec![0; sent.len()];
    let reading = wait::within(what, reader.read_exact(&mut received));
    let ((), read) = tokio::join!(writing, reading);
    read.unwrap();
    assert!(received == sent, "{what}: other bytes");
}

#[tokio::test]
async fn short_reads_and_writes_lose_nothing() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Echo).await;
    let broker = broker.unwrap();
    let (authority, folder) = (Authority::new(), Folder::new());
    let identity = authority.listener(&["localhost"]);
    let cert = folder.write("server.crt", &identity.cert_pem);
    let key = folder.write("server.key", &identity.key_pem);
    let (plain, secured) = (free_port(), free_port());
    let listeners = format!(
        "[[listeners]]\nbind = \"{plain}\"\nprotocol = \"tcp\"\npool = \"brokers\"\n\
         [[listeners]]\nbind = \"{secured}\"\nprotocol = \"tcp\"\npool = \"brokers\"\n\
         tls = {{ cert = {cert:?}, key = {key:?} }}"
    );
    let faults = "seed=1 short=500 shortage=200";
    let process = Process::start_faulty(broker.addr(), 1024, &listeners, faults);
    for (dialer, what) in [
        (Dialer::plain(plain), "plain"),
        (Dialer::tls(secured, "localhost", authority.client_config()), "TLS"),
    ] {
        let opened = wait::within("a connection", async {
            loop {
                // The process may not listen yet.
                if let Ok(stream) = dialer.open().await {
                    return Ok(stream);
                }
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        });
        compare(opened.await.unwrap(), what).await;
    }
    assert!(!process.log().contains("panicked"));
}
