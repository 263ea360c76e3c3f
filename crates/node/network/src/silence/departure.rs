//! Asks the other nodes to avoid this node's pods before isopod stops, since the pods may end with it.
//!
//! The answer to their probes is then a greeting instead of a reset. A node whose pods get no traffic stops at once.
//!
//! A round probes only some nodes of a cluster of more than 33, so there some nodes may learn of the stop too late.

use super::PORT;
use super::detector::ROUND;
use crate::addresses::gateway;
use ipnet::IpNet;
use isopod_connections::handover::{Departure, GRACE};
use isopod_netfilter::conntrack;
use isopod_netfilter::netlink::Netlink;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Tells a stopping node from another program that listens on the port.
const GREETING: &[u8; 16] = b"isopod: leaving\n";
const POLL: Duration = Duration::from_millis(200);

/// Whether the other end of a probe's connection says that its node is stopping.
pub(super) async fn is_announced(mut stream: TcpStream) -> bool {
    let mut greeting = [0; GREETING.len()];
    stream.read_exact(&mut greeting).await.is_ok() && greeting == *GREETING
}

async fn greet(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let _ = stream.write_all(GREETING).await;
    }
}

/// Whether each recent TCP connection from elsewhere to a pod in `ranges` is still open.
async fn connections(netlink: &mut Netlink, ranges: &[IpNet]) -> Vec<bool> {
    let ranges = ranges.to_vec();
    let inbound = move |client: IpAddr, server: IpAddr| {
        !ranges.iter().any(|range| range.contains(&client))
            && ranges.iter().any(|range| range.contains(&server) && gateway(*range) != server)
    };
    netlink.with(|channel| conntrack::list_tcp(channel, inbound)).await.unwrap_or_default()
}

/// Delays the stop of the process until the connections to the pods have ended, for at most [`GRACE`]. `ranges` are this
/// node's pod CIDRs, or empty if no other node probes it.
pub(crate) async fn announce(ranges: watch::Receiver<Vec<IpNet>>) {
    let (mut departure, mut netlink) = (Departure::delay(), Netlink::default());
    departure.begun().await;
    let ranges = ranges.borrow().clone();
    let Some(first) = ranges.first() else { return };
    if connections(&mut netlink, &ranges).await.is_empty() {
        return;
    }
    match TcpListener::bind((gateway(*first), PORT)).await {
        Ok(listener) => drop(tokio::spawn(greet(listener))),
        Err(error) => {
            return tracing::warn!(%error, "failed to tell the other nodes that this node is stopping");
        }
    }
    let ended = async {
        // The other nodes' next probes, and the change of their rules.
        sleep(ROUND * 3 / 2).await;
        while connections(&mut netlink, &ranges).await.contains(&true) {
            sleep(POLL).await;
        }
    };
    if timeout(GRACE, ended).await.is_err() {
        tracing::info!("stopping although connections to this node's pods are open");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_greeting_announces_a_departure() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        listener.accept().await.unwrap().0.write_all(b"SSH-2.0-OpenSSH_9.2\r\n").await.unwrap();
        assert!(!is_announced(stream).await);
        tokio::spawn(greet(listener));
        assert!(is_announced(TcpStream::connect(address).await.unwrap()).await);
    }
}
