//! Produces a large body in a task of its own, one chunk at a time and only on demand.
//!
//! The task yields after each step, so that a client that lists in a loop delays other requests by one step at most.

use std::io;

use bytes::Bytes;
use http::Response;
use tokio::sync::{mpsc, oneshot};

use crate::body::{Body, BoxError};
use crate::flow::streaming;
use crate::limits;

/// A request for the next chunk; the reply is `None` after the last.
type Demand = oneshot::Sender<Option<Bytes>>;

/// Sets a streamed body. An empty chunk stands for a step without output.
///
/// A client that takes nothing for a request timeout gets an error instead of the rest, since `chunks` keeps old
/// versions of objects alive.
pub(super) fn streamed(
    mut response: Response<Body>,
    mut chunks: impl Iterator<Item = Bytes> + Send + 'static,
) -> Response<Body> {
    let (sender, mut demands) = mpsc::channel::<Demand>(1);
    let production = streaming::producing(&mut response);
    tokio::spawn(async move {
        let _production = production;
        while let Ok(Some(reply)) = tokio::time::timeout(limits::REQUEST_TIMEOUT, demands.recv()).await {
            let chunk = loop {
                tokio::task::yield_now().await;
                match chunks.next() {
                    Some(chunk) if chunk.is_empty() && !reply.is_closed() => {}
                    chunk => break chunk,
                }
            };
            let _ = reply.send(chunk);
        }
    });
    *response.body_mut() = Body::stream(futures::stream::try_unfold(sender, |sender| async move {
        let (reply, chunk) = oneshot::channel();
        // If the producer is gone, the reply is dropped with the demand.
        let _ = sender.send(reply).await;
        let chunk = chunk.await.map_err(|_| io::Error::other("the list was abandoned before its end"))?;
        Ok::<_, BoxError>(chunk.map(|chunk| (chunk, sender)))
    }));
    response
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_body_is_released_and_does_not_end_as_if_complete() {
        let (alive, released) = oneshot::channel::<()>();
        let chunks = ["", "a", "b"].into_iter().map(move |text| {
            let _alive = &alive;
            Bytes::from(text)
        });
        let mut body = streamed(Response::new(Body::empty()), chunks).into_body();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "a");
        released.await.unwrap_err();
        assert!(body.frame().await.unwrap().is_err());
    }
}
