//! Reports a store that is out of space to clients and operators.

use std::time::Duration;

use isopod_api::status::Reason;
use isopod_api::status::Status;
use isopod_kv::{Error, LOG_FULL, Store};

const CODE: u16 = 507;
/// How long the store may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The way out, for the built-in store and for an external etcd.
pub(crate) const REMEDY: &str = "delete objects that are not needed, free disk space or raise --quota-backend-bytes; \
    writes then resume (an external etcd also needs `etcdctl defrag` and `etcdctl alarm disarm`)";

/// The error for a write that the store has no space for. It begins with etcd's text, which clients match.
pub(crate) fn insufficient_storage() -> Status {
    Status::failure(CODE, Reason::InsufficientStorage, format!("{}: {REMEDY}", Error::NoSpace))
}

/// Whether a write failed for lack of space.
pub(crate) fn is_insufficient_storage(status: &Status) -> bool {
    status.code == CODE
}

/// The size of the store's database, unless the store is unresponsive.
pub(crate) async fn size_bytes(store: &dyn Store) -> Option<i64> {
    Some(tokio::time::timeout(STATUS_TIMEOUT, store.status()).await.ok()?.ok()?.db_size)
}

/// The store's out-of-space alarm, if any. An unresponsive store reports none, since other checks cover that.
pub(crate) async fn alarm(store: &dyn Store) -> Option<String> {
    let status = tokio::time::timeout(STATUS_TIMEOUT, store.status()).await.ok()?.ok()?;
    let errors = status.errors.iter().map(|error| error.trim());
    let about_space: Vec<&str> =
        errors.filter(|error| error.contains("NOSPACE") || *error == LOG_FULL).collect();
    (!about_space.is_empty()).then(|| about_space.join(", "))
}
