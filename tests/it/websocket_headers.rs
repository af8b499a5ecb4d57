//! A header of a client's WebSocket request reaches the brokers of the pools that name it, and no
//! others.

use crate::manual_broker::any;
use crate::rig::Rig;
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test]
async fn a_broker_gets_the_headers_of_its_own_pool_however_the_client_got_there() {
    let start = || FakeBroker::start(any(), Script::Mute);
    let own = start().await.unwrap();
    let ruled = start().await.unwrap();
    let spare = start().await.unwrap();
    let more = format!(
        "[[listeners]]\nname = 'ws'\nbind = '127.0.0.1:0'\nprotocol = 'mqtt-ws'\npool = 'brokers'\n\
         rules = [{{ client_id = 'ruled', pool = 'ruled' }}, {{ client_id = 'spare', pool = 'down' }}]\n\
         [pools.ruled]\nendpoints = ['{}']\ntransport = 'ws'\nws.headers = ['X-Ruled', 'x-both']\n\
         [pools.down]\nendpoints = ['127.0.0.1:1']\nfallback = 'spare'\nfallback_after = '100ms'\n\
         [pools.spare]\nendpoints = ['{}']\ntransport = 'ws'\nws.headers = ['x-spare']",
        ruled.addr(),
        spare.addr()
    );
    let of_own = "transport = 'ws'\nws.headers = ['x-own', 'x-both']";
    let rig = Rig::start_with(&[own.addr()], "", of_own, &more);
    rig.wait_eligible(3).await;
    let headers = ["x-own", "x-ruled", "x-spare", "x-both", "x-nobody"];
    let headers = headers.map(|name| (name.to_owned(), "secret".to_owned()));
    let dialer = Dialer::plain(rig.addr("ws")).websocket("/mqtt", &headers);
    for (client_id, broker, expected) in [
        ("own", &own, &["x-both", "x-own"][..]),
        ("ruled", &ruled, &["x-both", "x-ruled"]),
        ("spare", &spare, &["x-spare"]),
    ] {
        // A fallback begins only once a client has failed, so the client tries again.
        let connecting = async {
            loop {
                let connect = Connect::new(Version::V311, client_id);
                timeout(Duration::from_secs(1), Client::connect(&dialer, &connect)).await.ok();
            }
        };
        let received = async || {
            let bytes = (0..broker.accepted()).flat_map(|number| broker.received(number));
            String::from_utf8(bytes.collect()).unwrap()
        };
        let request = tokio::select! {
            request = wait::for_value(client_id, received, |it| it.ends_with("\r\n\r\n")) => request,
            () = connecting => unreachable!(),
        };
        let head = request.lines().take_while(|line| !line.is_empty());
        let copied = head.filter_map(|line| line.strip_suffix(": secret"));
        assert_eq!(copied.collect::<Vec<_>>(), expected, "{client_id}");
    }
}
