//! Keeps a request's seats while its body is produced, which for a streamed list is most of its cost.

use std::time::Duration;

use http::Response;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The longest that a body keeps seats, so that a client that stops reading cannot block its priority level.
const SEAT_HOLD_MAX: Duration = Duration::from_secs(5);

/// A response extension; the token is cancelled when the body has been produced.
#[derive(Clone)]
struct Production(CancellationToken);

/// Marks a response whose body is still to be produced, until the result is dropped.
pub(crate) fn producing<B>(response: &mut Response<B>) -> DropGuard {
    let token = CancellationToken::new();
    response.extensions_mut().insert(Production(token.clone()));
    token.drop_guard()
}

/// Releases seats once the body of the response has been produced.
pub(crate) fn release_after<B>(response: &mut Response<B>, seat: impl Send + 'static) {
    if let Some(Production(token)) = response.extensions_mut().remove() {
        tokio::spawn(async move {
            let _ = tokio::time::timeout(SEAT_HOLD_MAX, token.cancelled()).await;
            drop(seat);
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn seats_are_kept_until_the_body_is_produced_or_has_stalled() {
        for stalls in [false, true] {
            let (seat, mut released) = oneshot::channel::<()>();
            let mut response = Response::new(());
            let production = producing(&mut response);
            release_after(&mut response, seat);
            assert!(tokio::time::timeout(SEAT_HOLD_MAX / 2, &mut released).await.is_err());
            let _stalled = stalls.then_some(production);
            assert_eq!(tokio::time::timeout(SEAT_HOLD_MAX / 4, &mut released).await.is_err(), stalls);
            if stalls {
                assert!(tokio::time::timeout(SEAT_HOLD_MAX, released).await.is_ok());
            }
        }
    }
}
