//! Creation that is safe against callers that give up.
//!
//! A CRI call is dropped when its client times out or disconnects. Dropped halfway, the creation of a sandbox or
//! container would leave a shim, an IP address or mounts that no list shows, and that therefore nobody removes.

use futures::future::BoxFuture;
use tokio::sync::oneshot;

use isopod_shim::error::Error;

/// Runs `create` to its end on a task of its own, and returns the new ID. If the caller has left by then, the ID is
/// passed to `remove`.
pub(crate) async fn create(
    create: BoxFuture<'static, Result<String, Error>>,
    remove: impl FnOnce(String) -> BoxFuture<'static, Result<(), Error>> + Send + 'static,
) -> Result<String, Error> {
    let (sender, receiver) = oneshot::channel();
    isopod_files::blocking::spawn(async move {
        if let Err(Ok(id)) = sender.send(create.await)
            && let Err(e) = remove(id.clone()).await
        {
            tracing::warn!(id, "failed to clean up after a cancelled runtime call: {e}");
        }
    });
    receiver.await.map_err(|_| Error::Precondition("the creation was aborted".to_owned()))?
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn resource_created_by_a_cancelled_call_is_removed() {
        let (removed, observed) = oneshot::channel();
        let remove = move |id: String| {
            removed.send(id).unwrap();
            async { Ok(()) }.boxed()
        };
        // The task cannot run before this one yields.
        assert!(create(async { Ok("id".to_owned()) }.boxed(), remove).now_or_never().is_none());
        assert_eq!(observed.await.unwrap(), "id");
    }
}
