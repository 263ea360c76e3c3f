//! Finds the nodes that have stopped answering, without the API server, and publishes their addresses as
//! [`silent`].
//!
//! A probe is a TCP connection attempt to a closed port of the other node's pod gateway. It takes the path of pod traffic,
//! and that node's kernel answers it with a reset. So a node needs no support for probes, and answers them whatever its
//! load, also while isopod restarts there. Only a node that is [stopping](departure) accepts the connection.
//!
//! A node avoids a silent one without changing an API object, and never drops a Service's last endpoints for that.

pub(crate) mod departure;
mod detector;

pub(crate) use detector::{Target, Targets};

use detector::{Detector, Heard};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use isopod_connections::silent::{self, AddressSet};
use isopod_netfilter::conntrack;
use isopod_netfilter::netlink::Netlink;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// As for the [probes of routes](crate::probe).
const PORT: u16 = 8470;
/// The entries of [`Heard`], one on each line.
const HEARD_FILE: &str = "answering-nodes";
/// How long a probe waits for its answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// The destinations of unanswered connections that one round considers.
const UNANSWERED_MAX: usize = 256;

enum Outcome {
    Answered,
    Leaving,
    Lost,
    /// As when the process is out of descriptors.
    Unsent,
}

async fn probe(gateway: IpAddr) -> (IpAddr, Outcome) {
    let outcome = match timeout(ANSWER_TIME_MAX, TcpStream::connect((gateway, PORT))).await {
        Ok(Ok(stream)) => match timeout(ANSWER_TIME_MAX, departure::is_announced(stream)).await {
            Ok(true) => Outcome::Leaving,
            _ => Outcome::Answered,
        },
        Ok(Err(error)) => match error.kind() {
            ErrorKind::ConnectionRefused => Outcome::Answered,
            ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown => {
                Outcome::Lost
            }
            _ => Outcome::Unsent,
        },
        Err(_) => Outcome::Lost,
    };
    (gateway, outcome)
}

/// Where the connections of this node and its pods get no answer. Without conntrack, nodes are probed only in turn.
async fn unanswered(netlink: &mut Netlink, cluster: &AddressSet) -> Vec<IpAddr> {
    let flows = netlink.with(conntrack::list_unanswered).await.unwrap_or_default();
    let destinations = flows.iter().filter(|flow| flow.to.port() != PORT).map(|flow| flow.answered_by.ip());
    BTreeSet::from_iter(destinations.filter(|ip| cluster.contains(*ip)))
        .into_iter()
        .take(UNANSWERED_MAX)
        .collect()
}

/// Keeps the gateways that have answered in `file`, apart from the probes, since the disk may hang.
async fn remember(file: PathBuf, mut heard: watch::Receiver<Heard>) {
    while heard.changed().await.is_ok() {
        let line = |(gateway, is_silent): (&IpAddr, &bool)| format!("{gateway} {is_silent}\n");
        let text: String = heard.borrow_and_update().iter().map(line).collect();
        let file = file.clone();
        let write = move || {
            file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            isopod_files::atomic::write_lazily(&file, text.as_bytes())
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::debug!(%error, "failed to record the nodes that answer probes");
        }
    }
}

/// Watches the `targets` until their sender is dropped. With a `state_dir`, a restart does not forget which have answered.
pub(crate) async fn watch(mut targets: watch::Receiver<Targets>, state_dir: Option<PathBuf>) {
    let file = state_dir.map(|directory| directory.join(HEARD_FILE));
    if targets.wait_for(|targets| !targets.is_empty()).await.is_err() {
        return;
    }
    targets.mark_changed();
    let path = file.clone();
    let earlier = tokio::task::spawn_blocking(move || std::fs::read_to_string(path?).ok()).await;
    let earlier = earlier.ok().flatten().unwrap_or_default();
    let parse = |(gateway, is_silent): (&str, &str)| Some((gateway.parse().ok()?, is_silent.parse().ok()?));
    let heard =
        watch::Sender::new(Heard::from_iter(earlier.lines().filter_map(|line| parse(line.split_once(' ')?))));
    if let Some(file) = file {
        tokio::spawn(remember(file, heard.subscribe()));
    }
    let (mut detector, mut probes) =
        (Detector::new(Instant::now(), heard.borrow().clone()), FuturesUnordered::new());
    let (mut netlink, mut cluster, mut avoided) =
        (Netlink::default(), AddressSet::default(), BTreeSet::new());
    let mut due = None;
    loop {
        tokio::select! {
            // An answer that is waiting must not be counted as lost.
            biased;
            Some((gateway, outcome)) = probes.next() => {
                match outcome {
                    Outcome::Answered => detector.answered(gateway, Instant::now()),
                    Outcome::Leaving => detector.leaves(gateway, Instant::now()),
                    Outcome::Unsent => detector.unsent(gateway),
                    Outcome::Lost => {}
                }
                // Otherwise the next tick does the rest, and an answer costs nothing for each node.
                if !probes.is_empty() {
                    continue;
                }
            }
            changed = targets.changed() => {
                let Ok(()) = changed else { return };
                let targets = targets.borrow_and_update().clone();
                cluster = AddressSet::new(targets.values().flat_map(|target| target.ranges.clone()));
                detector.set_targets(targets);
            }
            () = async { sleep_until(due.unwrap_or_else(Instant::now)).await }, if due.is_some() => {
                let needs_unanswered = detector.needs_unanswered(Instant::now());
                let unanswered = if needs_unanswered { unanswered(&mut netlink, &cluster).await } else { Vec::new() };
                probes.extend(detector.tick(Instant::now(), &unanswered).into_iter().map(probe));
                if !detector.heard().eq(heard.borrow().iter().map(|(gateway, is_silent)| (*gateway, *is_silent))) {
                    heard.send_replace(detector.heard().collect());
                }
            }
        }
        due = detector.due();
        let names = BTreeSet::from_iter(detector.avoided().map(|target| target.name.clone()));
        for node in names.difference(&avoided) {
            tracing::warn!(node, "node does not answer or is stopping, so this node avoids its pods");
        }
        for node in avoided.difference(&names) {
            tracing::info!(node, "node is no longer avoided");
        }
        avoided = names;
        silent::set(AddressSet::new(detector.avoided().flat_map(|target| target.ranges.clone())));
    }
}
