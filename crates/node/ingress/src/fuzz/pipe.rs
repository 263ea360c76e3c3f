//! In-memory connections, which stand in for the sockets of the proxy.

use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};

/// Buffer size of a connection.
const CONNECTION_BYTES: usize = 1 << 20;

/// The proxy's end of an in-memory connection. What it reads arrives in pieces, with a wait before each.
pub(crate) struct Pipe {
    stream: Mutex<DuplexStream>,
    piece_bytes: usize,
    has_waited: bool,
}

impl Pipe {
    /// Also returns the other end.
    pub(super) fn new(piece_bytes: usize) -> (Self, DuplexStream) {
        let (near, far) = duplex(CONNECTION_BYTES);
        (Self { stream: Mutex::new(near), piece_bytes, has_waited: false }, far)
    }

    /// Whether it is open and has received nothing.
    pub(crate) fn is_quiet(&self) -> bool {
        let (mut stream, mut context) = (self.stream.lock(), Context::from_waker(Waker::noop()));
        Pin::new(&mut *stream).poll_read(&mut context, &mut ReadBuf::new(&mut [0])).is_pending()
    }

    fn inner(self: Pin<&mut Self>) -> Pin<&mut DuplexStream> {
        Pin::new(self.get_mut().stream.get_mut())
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.has_waited, true) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut piece = ReadBuf::new(buffer.initialize_unfilled_to(self.piece_bytes.min(buffer.remaining())));
        ready!(self.as_mut().inner().poll_read(context, &mut piece))?;
        let count = piece.filled().len();
        buffer.advance(count);
        self.has_waited = false;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.inner().poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_shutdown(context)
    }
}

/// Serves a connection from the proxy to the backend at an address.
pub(super) type Backend = Box<dyn Fn(SocketAddr, DuplexStream) -> BoxFuture<'static, ()>>;

thread_local! {
    /// The backend of the proxy that runs on this thread, and the size of the pieces that it sends.
    static BACKEND: RefCell<Option<(Backend, usize)>> = const { RefCell::new(None) };
}

/// Connects to the in-memory backend. `None` outside [`with_backend`].
pub(crate) fn connect(address: SocketAddr) -> Option<Pipe> {
    BACKEND.with_borrow(|backend| {
        let (serve, piece_bytes) = backend.as_ref()?;
        let (pipe, stream) = Pipe::new(*piece_bytes);
        tokio::spawn(serve(address, stream));
        Some(pipe)
    })
}

/// While `run` runs, all connections that the proxy opens on this thread go to `backend`.
pub(super) fn with_backend<T>(backend: Backend, piece_bytes: usize, run: impl FnOnce() -> T) -> T {
    BACKEND.set(Some((backend, piece_bytes)));
    let result = run();
    BACKEND.set(None);
    result
}
