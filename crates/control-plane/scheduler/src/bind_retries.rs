//! Posts a binding again after a transient error, so that the pod keeps its node and skips the backoff queue.

use isopod_api::release::changes;
use isopod_client::api_error::has_code;
use std::error::Error;
use std::io;
use std::time::Duration;

/// The pauses before each retry: those of upstream's `retry.DefaultBackoff`.
const PAUSES: [Duration; 3] =
    [Duration::from_millis(10), Duration::from_millis(50), Duration::from_millis(250)];

fn is_transient(error: &kube::Error) -> bool {
    let first: &(dyn Error + 'static) = error;
    let mut causes = std::iter::successors(Some(first), |&cause| cause.source());
    has_code(error, 500)
        || has_code(error, 503)
        || causes.any(|cause| {
            cause.downcast_ref::<io::Error>().map(io::Error::kind) == Some(io::ErrorKind::ConnectionRefused)
        })
}

/// Calls `post` until it succeeds, fails for good, or has no retries left.
pub(crate) async fn with_retries<T, F: Future<Output = kube::Result<T>>>(
    post: impl Fn() -> F,
) -> kube::Result<T> {
    for pause in PAUSES {
        match post().await {
            Err(error) if is_transient(&error) && changes::scheduler::RETRIES_BINDINGS.is_on() => {}
            result => return result,
        }
        tokio::time::sleep(pause).await;
    }
    post().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::release::{Release, Selection};
    use std::cell::Cell;

    fn response(code: u16) -> kube::Error {
        kube::Error::Api(kube::core::Status::failure("", "").with_code(code).boxed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_binding_is_retried_after_transient_errors_from_v1_37() {
        isopod_testkit::own_process!();
        // Without a code, the connection is refused.
        for (release, code, failures, wanted) in [
            (Release::V1_36, Some(500), 1, (1, false)),
            (Release::V1_37, Some(500), 1, (2, true)),
            (Release::V1_37, None, 3, (4, true)),
            (Release::V1_37, Some(503), 9, (4, false)),
            (Release::V1_37, Some(409), 1, (1, false)),
        ] {
            Selection::of(release).apply();
            let calls = Cell::new(0);
            let refused =
                || kube::Error::Service(Box::new(io::Error::from(io::ErrorKind::ConnectionRefused)));
            let post = || {
                calls.set(calls.get() + 1);
                std::future::ready(if calls.get() > failures {
                    Ok(())
                } else {
                    Err(code.map_or_else(refused, response))
                })
            };
            let is_bound = with_retries(post).await.is_ok();
            assert_eq!((calls.get(), is_bound), wanted, "{release} {code:?}");
        }
    }
}
