//! Metrics under the names that dashboards for etcd use.

mod calls;
mod peers;

use std::sync::LazyLock;

pub(crate) use calls::Calls;
use isopod_metrics::exponential;
pub(crate) use peers::Peer;

isopod_metrics::metrics! {
    target = Etcd;
    COMMITTED: IntCounter = Unrated("etcd_server_proposals_committed_total", "Commands made durable.");
    FAILED: IntCounter = Unrated("etcd_server_proposals_failed_total", "Commands refused by the log.");
    PUTS: IntCounter = Unrated("etcd_mvcc_put_total", "Puts seen by this member.");
    DELETES: IntCounter = Unrated("etcd_mvcc_delete_total", "Deletes seen by this member.");
    RANGES: IntCounter = Unrated("etcd_mvcc_range_total", "Ranges seen by this member.");
    TXNS: IntCounter = Unrated("etcd_mvcc_txn_total", "Transactions seen by this member.");
    LEADER_CHANGES: IntCounter = Unrated("etcd_server_leader_changes_seen_total", "Leaders seen by this member.");
    APPLIED: IntCounter = Unrated("etcd_server_proposals_applied_total", "Commands applied.");
    RECEIVED_BYTES: IntCounter = Unrated("etcd_network_client_grpc_received_bytes_total", "Bytes received from clients.");
    SENT_BYTES: IntCounter = Unrated("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to clients.");
    HEALTH_SUCCESS: IntCounter = Unrated("etcd_server_health_success", "Health checks that found nothing.");
    HEALTH_FAILURES: IntCounter = Unrated("etcd_server_health_failures", "Health checks that found something.");
    HAS_LEADER: IntGauge = Unrated("etcd_server_has_leader", "Whether a leader exists.");
    IS_LEADER: IntGauge = Unrated("etcd_server_is_leader", "Whether this member is the leader.");
    PENDING: IntGauge = Unrated("etcd_server_proposals_pending", "Commands waiting for the log.");
    DB_SIZE: IntGauge = Unrated("etcd_mvcc_db_total_size_in_bytes", "Bytes of keys and values with their history.");
    DB_SIZE_IN_USE: IntGauge = Unrated("etcd_mvcc_db_total_size_in_use_in_bytes", "The same: nothing is fragmented.");
    LIVE_SIZE: IntGauge = Unrated("isopod_etcd_live_size_bytes", "Bytes of keys and values without their history.");
    NO_SPACE: IntGauge = Unrated("isopod_etcd_nospace_alarm", "1 while writes are rejected for lack of quota or disk space.");
    DAMAGED: IntGauge = Unrated("isopod_etcd_damaged", "1 while a file of the store is damaged and cannot be repaired.");
    REPAIRS: IntCounter = Unrated("isopod_etcd_repairs_total", "Damaged files that were replaced.");
    DISK_SIZE: IntGauge = Unrated("isopod_etcd_disk_size_bytes", "Bytes of log and checkpoint.");
    QUOTA: IntGauge = Unrated("etcd_server_quota_backend_bytes", "Bytes of keys and values beyond which writes are refused.");
    IS_LEARNER: IntGauge = Unrated("etcd_server_is_learner", "Whether this member has no vote.");
    KEYS: IntGauge = Unrated("etcd_debugging_mvcc_keys_total", "Keys.");
    REVISION: IntGauge = Unrated("etcd_debugging_mvcc_current_revision", "The current revision.");
    WATCHERS: IntGauge = Unrated("etcd_debugging_mvcc_watcher_total", "Watchers.");
    HEALTH_CHECK: IntGaugeVec = Unrated("etcd_server_healthcheck", "Outcome of each check.", ["type", "name"]);
    HEALTH_CHECKS: IntCounterVec = Unrated("etcd_server_healthchecks_total", "Checks made.", ["type", "name", "status"]);
    SERVER_VERSION: IntGaugeVec = Unrated("etcd_server_version", "The version, as a label.", ["server_version"]);
    CLUSTER_VERSION: IntGaugeVec = Unrated("etcd_cluster_version", "The cluster's version, as a label.", ["cluster_version"]);
    SERVER_ID: IntGaugeVec = Unrated("etcd_server_id", "The member's ID, as a label.", ["server_id"]);
    /// A checkpoint is here what a commit of the backend is to etcd.
    BACKEND_COMMIT: Histogram = Unrated(
        "etcd_disk_backend_commit_duration_seconds", "Seconds to write a checkpoint.", [], exponential(0.001, 2.0, 16));
    /// Time from the first byte of a batch to its being durable.
    WAL_FSYNC: Histogram = Unrated(
        "etcd_disk_wal_fsync_duration_seconds", "Seconds to make a batch durable.", [], exponential(0.0001, 2.0, 16));
}

/// Counts a health check.
pub(crate) fn health(good: bool) {
    if good { HEALTH_SUCCESS.inc() } else { HEALTH_FAILURES.inc() }
}

/// Counts one `/livez` or `/readyz` check.
pub(crate) fn health_check(kind: &str, name: &str, good: bool) {
    HEALTH_CHECK.with_label_values(&[kind, name]).set(i64::from(good));
    let status = if good { "success" } else { "error" };
    HEALTH_CHECKS.with_label_values(&[kind, name, status]).inc();
}

/// Registers all metrics, so that they are exported before their first event.
pub(crate) fn announce() {
    for counter in [&FAILED, &LEADER_CHANGES, &APPLIED, &RECEIVED_BYTES, &SENT_BYTES, &HEALTH_FAILURES] {
        LazyLock::force(counter);
    }
    for counter in [&COMMITTED, &PUTS, &DELETES, &RANGES, &TXNS, &HEALTH_SUCCESS] {
        LazyLock::force(counter);
    }
    LazyLock::force(&WATCHERS);
    LazyLock::force(&BACKEND_COMMIT);
    LazyLock::force(&WAL_FSYNC);
}

/// Updates the metrics that are sampled only when scraped.
pub(crate) fn scrape(version: &str, member_id: u64, quota_bytes: u64, is_learner: bool) {
    SERVER_VERSION.with_label_values(&[version]).set(1);
    let minor = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
    CLUSTER_VERSION.with_label_values(&[minor]).set(1);
    SERVER_ID.with_label_values(&[format!("{member_id:x}").as_str()]).set(1);
    QUOTA.set(i64::try_from(quota_bytes).unwrap_or(i64::MAX));
    IS_LEARNER.set(i64::from(is_learner));
}
