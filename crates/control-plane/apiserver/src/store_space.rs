//! Reports a store that is out of space to clients and operators.

use std::time::Duration;

use isopod_api::status::Reason;
use isopod_api::status::Status;
use isopod_kv::{Error, LOG_FULL, StatusResponse};

use crate::stores::Stores;

const CODE: u16 = 507;
/// How long the store may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The way out, for the built-in store and for an external etcd.
const REMEDY: &str = "delete objects that are not needed, free disk space or raise --quota-backend-bytes; \
    writes then resume (an external etcd also needs `etcdctl defrag` and `etcdctl alarm disarm`)";

/// The way out of an [`alarm`]. A member whose log has no space cannot delete objects.
pub(crate) fn remedy(alarm: &str) -> &'static str {
    if alarm.ends_with(LOG_FULL) && !alarm.contains("NOSPACE") {
        "free disk space on this server"
    } else {
        REMEDY
    }
}

/// The error for a write that the store has no space for. It begins with etcd's text, which clients match.
pub(crate) fn insufficient_storage() -> Status {
    Status::failure(CODE, Reason::InsufficientStorage, format!("{}: {REMEDY}", Error::NoSpace))
}

/// Whether a write failed for lack of space.
pub(crate) fn is_insufficient_storage(status: &Status) -> bool {
    status.code == CODE
}

/// The name and database size of each store that answers.
pub(crate) async fn sizes_bytes(stores: &Stores) -> Vec<(&str, i64)> {
    statuses(stores).await.into_iter().map(|(name, status)| (name, status.db_size)).collect()
}

/// The stores' out-of-space alarms, if any. An unresponsive store reports none, since other checks cover that.
pub(crate) async fn alarm(stores: &Stores) -> Option<String> {
    let mut alarms = Vec::new();
    for (name, status) in statuses(stores).await {
        let errors = status.errors.iter().map(|error| error.trim());
        for error in errors.filter(|error| error.contains("NOSPACE") || *error == LOG_FULL) {
            alarms.push(if stores.all().len() > 1 { format!("{name}: {error}") } else { error.to_owned() });
        }
    }
    (!alarms.is_empty()).then(|| alarms.join(", "))
}

/// The name and status of each store that answers in time.
async fn statuses(stores: &Stores) -> Vec<(&str, StatusResponse)> {
    let all = stores.all();
    let requests = all.iter().map(|feed| tokio::time::timeout(STATUS_TIMEOUT, feed.store().status()));
    let responses = futures::future::join_all(requests).await;
    all.iter().zip(responses).filter_map(|(feed, status)| Some((feed.name(), status.ok()?.ok()?))).collect()
}
