//! Repeats a request of a join whose connection is lost. `--server` may be the API's virtual IP, and when that moves, its
//! connections fall silent or are reset, while a new one reaches the next server.

use futures::stream::{FuturesUnordered, StreamExt as _};
use isopod_client::node_certificate;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::time::Duration;

use crate::error::Error;

/// The patience for a request that a server answers at once.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// The first result of any attempt. Another attempt starts when the first connection breaks, and after each `patience`
/// without a result. Earlier attempts go on, since their server may only be slow. The caller sets the timeout.
pub(crate) async fn repeat<T, F>(patience: Duration, attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let (mut attempts, mut has_broken) = (FuturesUnordered::new(), false);
    loop {
        attempts.push(attempt());
        match tokio::time::timeout(patience, attempts.next()).await {
            Ok(Some(Err(error))) if !has_broken && is_broken_connection(&error) => has_broken = true,
            Ok(Some(result)) => return result,
            Ok(None) | Err(_) => {}
        }
    }
}

fn is_broken_connection(error: &Error) -> bool {
    match error {
        Error::Reach(error) => matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof),
        Error::Http(_) => true,
        Error::Failed { source, .. } => source.is::<hyper::Error>(),
        Error::Certificate(node_certificate::Error::Api { source, .. }) => {
            matches!(source, kube::Error::Service(_) | kube::Error::HyperError(_))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::refused;
    use std::cell::Cell;

    /// The result and the number of attempts, if each attempt ends as the function says for its number.
    async fn outcome(end: impl AsyncFn(u8) -> Result<u8, Error>) -> (Option<u8>, u8) {
        let count = Cell::new(0);
        let result = repeat(PATIENCE, || end(count.replace(count.get() + 1))).await;
        (result.ok(), count.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_server_is_waited_for() {
        let slow = async |number| {
            tokio::time::sleep(PATIENCE * 5 / 2).await;
            Ok(number)
        };
        assert_eq!(outcome(slow).await, (Some(0), 3));
    }

    #[tokio::test]
    async fn only_the_first_broken_connection_is_replaced() {
        let reset = || std::io::Error::from(ConnectionReset);
        let in_request = || Error::from(reset());
        let in_certificate_request = || {
            let source = kube::Error::Service(reset().into());
            Error::from(node_certificate::Error::Api { operation: "ask for a certificate", source })
        };
        for broken in [&in_request as &dyn Fn() -> Error, &in_certificate_request] {
            let once = async |number| if number == 0 { Err(broken()) } else { Ok(number) };
            assert_eq!(outcome(once).await, (Some(1), 2));
            assert_eq!(outcome(async |_| Err(broken())).await, (None, 2));
        }
        assert_eq!(outcome(async |_| Err(refused("wrong token"))).await, (None, 1));
    }
}
