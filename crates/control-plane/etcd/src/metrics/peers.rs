//! Peer traffic metrics, by peer, as in etcd. IDs are hexadecimal.

use std::time::Duration;

use isopod_metrics::{Histogram, IntCounter, IntGauge, exponential};

isopod_metrics::metrics! {
    target = Etcd;
    SENT: IntCounterVec = Unrated(
        "etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.", ["To"]);
    RECEIVED: IntCounterVec = Unrated(
        "etcd_network_peer_received_bytes_total", "Bytes received from a peer.", ["From"]);
    SENT_FAILURES: IntCounterVec = Unrated(
        "etcd_network_peer_sent_failures_total", "Messages that did not reach a peer.", ["To"]);
    RECEIVED_FAILURES: IntCounterVec = Unrated(
        "etcd_network_peer_received_failures_total", "Connections of a peer that ended over what came on them.", ["From"]);
    DISCONNECTED: IntCounterVec = Unrated(
        "etcd_network_disconnected_peers_total", "Connections to a peer that ended.", ["Local", "Remote"]);
    SNAPSHOTS_SENT: IntCounterVec = Unrated(
        "etcd_network_snapshot_send_success", "Snapshots that a peer has taken.", ["To"]);
    SNAPSHOTS_FAILED: IntCounterVec = Unrated(
        "etcd_network_snapshot_send_failures", "Snapshots that a peer has not taken.", ["To"]);
    SNAPSHOTS_RECEIVED: IntCounterVec = Unrated(
        "etcd_network_snapshot_receive_success", "Snapshots of a peer taken.", ["From"]);
    SNAPSHOTS_REFUSED: IntCounterVec = Unrated(
        "etcd_network_snapshot_receive_failures", "Snapshots of a peer not taken.", ["From"]);
    ACTIVE: IntGaugeVec = Unrated("etcd_network_active_peers", "Connections to a peer.", ["Local", "Remote"]);
    ROUND_TRIP: HistogramVec = Unrated(
        "etcd_network_peer_round_trip_time_seconds", "Round-trip time to a peer.", ["To"], exponential(0.0001, 2.0, 16));
}

/// The metrics of one peer, which are exported from its creation on.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    active: IntGauge,
    disconnected: IntCounter,
    sent: IntCounter,
    received: IntCounter,
    sent_failures: IntCounter,
    received_failures: IntCounter,
    snapshots_sent: IntCounter,
    snapshots_failed: IntCounter,
    snapshots_received: IntCounter,
    snapshots_refused: IntCounter,
    round_trip: Histogram,
}

/// A connection to a peer, counted while this lives.
#[derive(Debug)]
pub(crate) struct ActiveConnection(Peer);

impl Drop for ActiveConnection {
    fn drop(&mut self) {
        self.0.active.dec();
        self.0.disconnected.inc();
    }
}

impl Peer {
    pub(crate) fn new(local: u64, remote: u64) -> Peer {
        let (local, remote) = (format!("{local:x}"), format!("{remote:x}"));
        let (local, remote) = (local.as_str(), remote.as_str());
        Peer {
            active: ACTIVE.with_label_values(&[local, remote]),
            disconnected: DISCONNECTED.with_label_values(&[local, remote]),
            sent: SENT.with_label_values(&[remote]),
            received: RECEIVED.with_label_values(&[remote]),
            sent_failures: SENT_FAILURES.with_label_values(&[remote]),
            received_failures: RECEIVED_FAILURES.with_label_values(&[remote]),
            snapshots_sent: SNAPSHOTS_SENT.with_label_values(&[remote]),
            snapshots_failed: SNAPSHOTS_FAILED.with_label_values(&[remote]),
            snapshots_received: SNAPSHOTS_RECEIVED.with_label_values(&[remote]),
            snapshots_refused: SNAPSHOTS_REFUSED.with_label_values(&[remote]),
            round_trip: ROUND_TRIP.with_label_values(&[remote]),
        }
    }

    pub(crate) fn connected(&self) -> ActiveConnection {
        self.active.inc();
        ActiveConnection(self.clone())
    }

    pub(crate) fn sent(&self, bytes: usize) {
        self.sent.inc_by(bytes as u64);
    }

    pub(crate) fn not_sent(&self) {
        self.sent_failures.inc();
    }

    pub(crate) fn received(&self, bytes: usize) {
        self.received.inc_by(bytes as u64);
    }

    pub(crate) fn not_received(&self) {
        self.received_failures.inc();
    }

    pub(crate) fn snapshot_sent(&self, well: bool) {
        if well { self.snapshots_sent.inc() } else { self.snapshots_failed.inc() }
    }

    pub(crate) fn snapshot_received(&self, well: bool) {
        if well { self.snapshots_received.inc() } else { self.snapshots_refused.inc() }
    }

    pub(crate) fn answered(&self, after: Duration) {
        self.round_trip.observe(after.as_secs_f64());
    }
}
