//! Metrics under the names that dashboards for etcd use, in the process's default registry.

mod calls;
mod peers;
mod process;

use std::sync::LazyLock;

pub(crate) use calls::Calls;
pub(crate) use peers::Peer;
use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, exponential_buckets,
    register_histogram, register_int_counter, register_int_counter_vec, register_int_gauge,
    register_int_gauge_vec,
};

macro_rules! counters {
    ($($name:ident = $metric:literal, $help:literal;)*) => {
        $(pub(crate) static $name: LazyLock<IntCounter> = LazyLock::new(|| {
            register_int_counter!($metric, $help).expect("a metric is registered once")
        });)*
    };
}

macro_rules! gauges {
    ($($name:ident = $metric:literal, $help:literal;)*) => {
        $(pub(crate) static $name: LazyLock<IntGauge> = LazyLock::new(|| {
            register_int_gauge!($metric, $help).expect("a metric is registered once")
        });)*
    };
}

counters! {
    COMMITTED = "etcd_server_proposals_committed_total", "Commands made durable.";
    FAILED = "etcd_server_proposals_failed_total", "Commands refused by the log.";
    PUTS = "etcd_mvcc_put_total", "Puts seen by this member.";
    DELETES = "etcd_mvcc_delete_total", "Deletes seen by this member.";
    RANGES = "etcd_mvcc_range_total", "Ranges seen by this member.";
    TXNS = "etcd_mvcc_txn_total", "Transactions seen by this member.";
    LEADER_CHANGES = "etcd_server_leader_changes_seen_total", "Leaders seen by this member.";
    APPLIED = "etcd_server_proposals_applied_total", "Commands applied.";
    RECEIVED_BYTES = "etcd_network_client_grpc_received_bytes_total", "Bytes received from clients.";
    SENT_BYTES = "etcd_network_client_grpc_sent_bytes_total", "Bytes sent to clients.";
    HEALTH_SUCCESS = "etcd_server_health_success", "Health checks that found nothing.";
    HEALTH_FAILURES = "etcd_server_health_failures", "Health checks that found something.";
}

gauges! {
    HAS_LEADER = "etcd_server_has_leader", "Whether a leader exists.";
    IS_LEADER = "etcd_server_is_leader", "Whether this member is the leader.";
    PENDING = "etcd_server_proposals_pending", "Commands waiting for the log.";
    DB_SIZE = "etcd_mvcc_db_total_size_in_bytes", "Bytes of keys and values with their history.";
    DB_SIZE_IN_USE = "etcd_mvcc_db_total_size_in_use_in_bytes", "The same: nothing is fragmented.";
    LIVE_SIZE = "isopod_etcd_live_size_bytes", "Bytes of keys and values without their history.";
    NO_SPACE = "isopod_etcd_nospace_alarm", "1 while writes are rejected for lack of quota or disk space.";
    DISK_SIZE = "isopod_etcd_disk_size_bytes", "Bytes of log and checkpoint.";
    QUOTA = "etcd_server_quota_backend_bytes", "Bytes of keys and values beyond which writes are refused.";
    IS_LEARNER = "etcd_server_is_learner", "Whether this member has no vote.";
    KEYS = "etcd_debugging_mvcc_keys_total", "Keys.";
    REVISION = "etcd_debugging_mvcc_current_revision", "The current revision.";
    WATCHERS = "etcd_debugging_mvcc_watcher_total", "Watchers.";
}

/// Time to write a checkpoint, which here is what a commit of the backend is to etcd.
pub(crate) static BACKEND_COMMIT: LazyLock<Histogram> = LazyLock::new(|| {
    let buckets = exponential_buckets(0.001, 2.0, 16).expect("constant");
    let options =
        HistogramOpts::new("etcd_disk_backend_commit_duration_seconds", "Seconds to write a checkpoint.")
            .buckets(buckets);
    register_histogram!(options).expect("a metric is registered once")
});

/// Time from the first byte of a batch to its being durable.
pub(crate) static WAL_FSYNC: LazyLock<Histogram> = LazyLock::new(|| {
    let buckets = exponential_buckets(0.0001, 2.0, 16).expect("constant");
    let options =
        HistogramOpts::new("etcd_disk_wal_fsync_duration_seconds", "Seconds to make a batch durable.")
            .buckets(buckets);
    register_histogram!(options).expect("a metric is registered once")
});

macro_rules! labelled {
    ($($name:ident: $kind:ident = $register:ident($metric:literal, $help:literal, $labels:expr);)*) => {
        $(static $name: LazyLock<$kind> = LazyLock::new(|| {
            $register!($metric, $help, $labels).expect("a metric is registered once")
        });)*
    };
}

labelled! {
    HEALTH_CHECK: IntGaugeVec = register_int_gauge_vec(
        "etcd_server_healthcheck", "Outcome of each check.", &["type", "name"]);
    HEALTH_CHECKS: IntCounterVec = register_int_counter_vec(
        "etcd_server_healthchecks_total", "Checks made.", &["type", "name", "status"]);
    SERVER_VERSION: IntGaugeVec = register_int_gauge_vec(
        "etcd_server_version", "The version, as a label.", &["server_version"]);
    CLUSTER_VERSION: IntGaugeVec = register_int_gauge_vec(
        "etcd_cluster_version", "The cluster's version, as a label.", &["cluster_version"]);
    SERVER_ID: IntGaugeVec = register_int_gauge_vec(
        "etcd_server_id", "The member's ID, as a label.", &["server_id"]);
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
    process::look();
    SERVER_VERSION.with_label_values(&[version]).set(1);
    let minor = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
    CLUSTER_VERSION.with_label_values(&[minor]).set(1);
    SERVER_ID.with_label_values(&[format!("{member_id:x}").as_str()]).set(1);
    QUOTA.set(i64::try_from(quota_bytes).unwrap_or(i64::MAX));
    IS_LEARNER.set(i64::from(is_learner));
}
