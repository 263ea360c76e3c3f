//! Tests of what endpoints receive from forwarded clients. Needs root.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use isopod_l4_forwarder::{Forwarder, ListenerGuard, Owner, Protocol};
use isopod_proxy_core::chains::FrontendKind;
use isopod_proxy_core::model::Tuple;
use isopod_proxy_core::{Frontend, FrontendConfig, Policy};
use isopod_testkit::netns::isolated;
use nix::sys::socket::{MsgFlags, send};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

const LISTEN_ADDRESS: &str = "127.0.0.1:80";

/// Opens the port with these endpoints.
fn forward_to(forwarder: &Forwarder, endpoints: &[&str]) -> ListenerGuard {
    let on: SocketAddr = LISTEN_ADDRESS.parse().unwrap();
    let at = Frontend::Ip(Tuple { protocol: Protocol::Tcp, ip: on.ip(), port: on.port() });
    let endpoints: Arc<[SocketAddr]> = endpoints.iter().map(|endpoint| endpoint.parse().unwrap()).collect();
    let offer = FrontendConfig {
        at,
        front: FrontendKind::ClusterIp,
        endpoints: endpoints.clone(),
        inside: Arc::default(),
        serving: endpoints,
        elsewhere: false,
        affinity_seconds: None,
        sources: None,
        is_metered: false,
        is_held: false,
    };
    let policy = Policy::new(offer.into(), Arc::default()).unwrap();
    forwarder.open(at, on, policy.into()).unwrap()
}

fn accept_and_read(listener: &TcpListener, length: usize) -> (TcpStream, Vec<u8>) {
    let (mut server, _) = listener.accept().unwrap();
    server.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let mut heard = vec![0; length];
    server.read_exact(&mut heard).unwrap();
    (server, heard)
}

#[test]
fn initial_bytes_reach_the_live_endpoint_after_failover() {
    isolated(|| {
        let forwarder = Forwarder::start(Owner::Services).unwrap();
        let _open = forward_to(&forwarder, &["127.0.0.1:81", "127.0.0.1:82"]);
        let listener = TcpListener::bind("127.0.0.1:82").unwrap();
        // As many as are copied, fewer and more.
        for length in [1, 4_095, 4_096, 4_097, 100_000] {
            let words: Vec<u8> = (0..length).map(|n| n as u8).collect();
            for _ in 0..4 {
                let mut client = TcpStream::connect(LISTEN_ADDRESS).unwrap();
                client.write_all(&words).unwrap();
                let (mut server, heard) = accept_and_read(&listener, length);
                assert!(heard == words, "{length}");
                drop(client);
                assert_eq!(server.read(&mut [0]).unwrap(), 0);
            }
        }
    });
}

/// Reads stop at an urgent byte, which is not forwarded.
#[test]
fn data_after_a_tcp_urgent_byte_is_not_held_back() {
    isolated(|| {
        let forwarder = Forwarder::start(Owner::Services).unwrap();
        let _open = forward_to(&forwarder, &["127.0.0.1:82"]);
        let listener = TcpListener::bind("127.0.0.1:82").unwrap();
        for _ in 0..32 {
            let mut client = TcpStream::connect(LISTEN_ADDRESS).unwrap();
            client.write_all(b"before").unwrap();
            send(client.as_raw_fd(), b"!", MsgFlags::MSG_OOB).unwrap();
            client.write_all(b"after").unwrap();
            assert_eq!(accept_and_read(&listener, 11).1, b"beforeafter");
        }
    });
}

/// Small pieces, which are sent together at the end of a turn, between larger ones, which are not.
#[test]
fn concurrent_clients_each_get_their_own_bytes_in_order() {
    const CLIENTS: u8 = 24;
    isolated(|| {
        let forwarder = Forwarder::start(Owner::Services).unwrap();
        let _open = forward_to(&forwarder, &["127.0.0.1:82"]);
        let listener = TcpListener::bind("127.0.0.1:82").unwrap();
        std::thread::scope(|scope| {
            for client in 0..CLIENTS {
                scope.spawn(move || {
                    let mut stream = TcpStream::connect(LISTEN_ADDRESS).unwrap();
                    stream.set_nodelay(true).unwrap();
                    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
                    for round in 0..200_usize {
                        let length = [1, 100, 4_000, 5_000][(round + usize::from(client)) % 4];
                        let words: Vec<u8> = (0..length).map(|n| (n + round) as u8 ^ client).collect();
                        let (first, rest) = words.split_at(length / 2);
                        stream.write_all(first).unwrap();
                        stream.write_all(rest).unwrap();
                        let mut heard = vec![0; length];
                        stream.read_exact(&mut heard).unwrap();
                        assert!(heard == words, "client {client}, round {round}");
                    }
                });
                let (mut server, _) = listener.accept().unwrap();
                scope.spawn(move || std::io::copy(&mut server.try_clone().unwrap(), &mut server).unwrap());
            }
        });
    });
}
