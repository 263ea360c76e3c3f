//! Keeps a hyper client from queueing a request while its connection ends, which would leave the request unanswered.
//!
//! hyper passes requests to a connection through tokio's unbounded channel. A sender first checks that the channel is
//! open, and then pushes. A connection that ends on another thread in between closes the channel and drains it before
//! the push. The request is then dropped, and thereby failed, only with the last sender, which its caller or a pool holds.
//!
//! So sending and polling the connection exclude each other:
//!
//! | client | use |
//! |---|---|
//! | a single connection of hyper | [`guard`] |
//! | hyper-util's pool | a [`DispatchLock`] as the executor, and [`DispatchLock::sending`] around each request |
//! | a tonic channel | a [`ChannelExecutor`] |

use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use hyper::body::{Body, Incoming};
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::rt::Executor;
use hyper::{Request, Response};
use parking_lot::RwLock;

/// Shared by connections while they are polled, and exclusive while a request is sent. Clones are the same lock.
#[derive(Clone, Debug, Default)]
pub struct DispatchLock(Arc<RwLock<()>>);

#[derive(Clone, Copy, Debug)]
enum Access {
    Shared,
    Exclusive,
}

impl DispatchLock {
    /// Wraps a future that sends a request to one of this lock's connections.
    pub fn sending<F>(&self, request: F) -> Locked<F> {
        self.polled_with(Access::Exclusive, request)
    }

    fn polled_with<F>(&self, access: Access, future: F) -> Locked<F> {
        Locked { lock: self.clone(), access, future: Some(Box::pin(future)) }
    }
}

/// A future that is polled under a [`DispatchLock`]. Once finished it is also dropped under the lock, since that is
/// what closes a connection's channel.
#[derive(Debug)]
#[must_use = "futures do nothing unless polled"]
pub struct Locked<F> {
    lock: DispatchLock,
    access: Access,
    future: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for Locked<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Self { lock, access, future } = self.get_mut();
        let _guard = match access {
            Access::Shared => (Some(lock.0.read()), None),
            Access::Exclusive => (None, Some(lock.0.write())),
        };
        let output = ready!(future.as_mut().expect("polled after its end").as_mut().poll(context));
        *future = None;
        Poll::Ready(output)
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for DispatchLock {
    fn execute(&self, connection: F) {
        tokio::spawn(self.polled_with(Access::Shared, connection));
    }
}

/// Runs the tasks of one tonic channel, one at a time: the task that sends cannot be told from the connection's.
#[derive(Clone, Debug, Default)]
pub struct ChannelExecutor(DispatchLock);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ChannelExecutor {
    fn execute(&self, task: F) {
        tokio::spawn(self.0.sending(task));
    }
}

/// One of hyper's `SendRequest` types, whose requests fail if the connection ends.
#[derive(Clone, Debug)]
pub struct GuardedSender<S> {
    sender: S,
    lock: DispatchLock,
}

/// Wraps the two results of a handshake. The caller spawns the connection.
pub fn guard<S, C>(sender: S, connection: C) -> (GuardedSender<S>, Locked<C>) {
    let lock = DispatchLock::default();
    let connection = lock.polled_with(Access::Shared, connection);
    (GuardedSender { sender, lock }, connection)
}

impl<B: Body + 'static> GuardedSender<http1::SendRequest<B>> {
    /// As [`http1::SendRequest::send_request`].
    pub fn send_request(
        &mut self,
        request: Request<B>,
    ) -> impl Future<Output = hyper::Result<Response<Incoming>>> + use<B> {
        let _guard = self.lock.0.write();
        self.sender.send_request(request)
    }
}

impl<B: Body + 'static> GuardedSender<http2::SendRequest<B>> {
    /// As [`http2::SendRequest::send_request`].
    pub fn send_request(
        &mut self,
        request: Request<B>,
    ) -> impl Future<Output = hyper::Result<Response<Incoming>>> + use<B> {
        let _guard = self.lock.0.write();
        self.sender.send_request(request)
    }

    /// As [`http2::SendRequest::try_send_request`].
    pub fn try_send_request(
        &mut self,
        request: Request<B>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<B>>>> + use<B> {
        let _guard = self.lock.0.write();
        self.sender.try_send_request(request)
    }
}

impl<S> Deref for GuardedSender<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.sender
    }
}

impl<S> DerefMut for GuardedSender<S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.sender
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    /// Ends at once, and reports when it is dropped whether a request could be sent at that moment.
    struct Connection(DispatchLock, Option<oneshot::Sender<bool>>);

    impl Future for Connection {
        type Output = ();

        fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
            Poll::Ready(())
        }
    }

    impl Drop for Connection {
        fn drop(&mut self) {
            self.1.take().unwrap().send(self.0.0.try_write().is_some()).unwrap();
        }
    }

    #[tokio::test]
    async fn no_request_is_sent_while_a_connection_is_dropped() {
        let lock = DispatchLock::default();
        let [(of_pool, in_pool), (of_channel, in_channel)] = [(); 2].map(|()| oneshot::channel());
        lock.execute(Connection(lock.clone(), Some(of_pool)));
        ChannelExecutor(lock.clone()).execute(Connection(lock.clone(), Some(of_channel)));
        assert_eq!([in_pool.await.unwrap(), in_channel.await.unwrap()], [false; 2]);
        assert!(lock.sending(async { lock.0.try_read().is_none() }).await);
    }
}
