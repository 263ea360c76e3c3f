//! Connections between network namespaces, with real packet loss. Needs root.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::io::ErrorKind;
use std::time::Duration;

use isopod_connections::liveness::MonitoredStream;
use isopod_testkit::netns::Netns;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Far less than the kernel's own limits: 15 minutes with unacknowledged data, and none without.
const TIMEOUT: Duration = Duration::from_secs(90);
/// More than the socket buffers of both ends hold.
const BULK_BYTES: usize = 32 << 20;

/// A connection over a link of its own. Only the near end is monitored.
struct Link {
    near: Netns,
    far: Netns,
    stream: MonitoredStream,
    peer: TcpStream,
}

impl Link {
    fn new() -> Self {
        let (near, far) = (Netns::new(), Netns::new());
        near.join("near", "192.0.2.1/24", &far, "far", "192.0.2.2/24");
        let listener = far.within(|| std::net::TcpListener::bind("192.0.2.2:80")).unwrap();
        let stream = near.within(|| std::net::TcpStream::connect("192.0.2.2:80")).unwrap();
        let [stream, peer] = [stream, listener.accept().unwrap().0].map(|stream| {
            stream.set_nonblocking(true).unwrap();
            TcpStream::from_std(stream).unwrap()
        });
        Self { near, far, stream: MonitoredStream::new(stream), peer }
    }
}

fn drop_packets(namespace: &Netns, hook: &str) {
    namespace.run("nft add table inet cut");
    namespace.run(&format!(
        "nft add chain inet cut lost {{ type filter hook {hook} priority 0 ; policy drop ; }}"
    ));
}

/// Writes `bytes` after `cut`, and waits for an answer.
async fn fails(case: &str, bytes: usize, cut: impl FnOnce(&Link)) {
    let mut link = Link::new();
    cut(&link);
    let begun = std::time::Instant::now();
    let exchange = async {
        link.stream.write_all(&vec![0; bytes]).await?;
        link.stream.read_u8().await
    };
    let error = tokio::time::timeout(TIMEOUT, exchange).await.expect(case).unwrap_err();
    println!("{case}: {error} after {:.1?}", begun.elapsed());
    // Keep-alive reports the last routing error, if there was one.
    assert!(matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::HostUnreachable), "{case}: {error}");
}

/// One test, so that all cases wait at the same time.
#[tokio::test]
async fn silent_peers_are_dropped_and_idle_or_paused_ones_are_kept() {
    let (mut idle, mut paused) = (Link::new(), Link::new());
    let bulk = vec![7; BULK_BYTES];
    let peer_lost = |link: &Link| drop_packets(&link.far, "input");
    let read_late = async {
        // The pause lasts twice as long as it takes to detect a silent peer.
        tokio::join!(
            fails("idle", 0, peer_lost),
            fails("unacknowledged data", 100, peer_lost),
            fails("full send buffer", BULK_BYTES, peer_lost),
        );
        tokio::join!(
            fails("local firewall", 100, |link| drop_packets(&link.near, "output")),
            fails("link down", 100, |link| drop(link.far.run("ip link set far down"))),
        );
        paused.peer.read_exact(&mut vec![0; BULK_BYTES]).await.unwrap();
    };
    tokio::join!(async { paused.stream.write_all(&bulk).await.unwrap() }, read_late);
    idle.peer.write_u8(1).await.unwrap();
    assert_eq!(idle.stream.read_u8().await.unwrap(), 1);
}
