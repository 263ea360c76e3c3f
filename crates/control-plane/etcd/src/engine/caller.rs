//! The identity on whose behalf a request runs.
//!
//! The server runs each client request inside [`as_caller`]. Commands proposed there carry the caller and are
//! authorized when they are applied. The store's own commands and in-process clients have no caller and are not
//! authorized.

use std::future::Future;

use isopod_etcd_core::Caller;

tokio::task_local! {
    static CALLER: Caller;
}

/// Runs a request on behalf of a client.
pub(crate) async fn as_caller<F: Future>(caller: Caller, request: F) -> F::Output {
    CALLER.scope(caller, request).await
}

/// The client of the current request; `None` for internal requests.
pub(crate) fn current() -> Option<Caller> {
    CALLER.try_with(Caller::clone).ok()
}
