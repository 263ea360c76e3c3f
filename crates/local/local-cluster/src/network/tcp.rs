//! Accepts TCP connections and copies data between two of them.

use futures::future::BoxFuture;
use isopod_connections::limits::ConnectionLimit;
use nix::sys::socket::{setsockopt, sockopt};
use std::io;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// Connections of one listener, of which one address gets half.
const CONNECTIONS_MAX: usize = 8192;
/// The buffer of each direction.
const BUFFER_BYTES: usize = 32 * 1024;

/// Runs `handle` for each client, in a task of its own. If that fails the client gets a reset, so that it cannot mistake
/// a broken transfer for a complete one.
pub(crate) async fn serve(
    listener: TcpListener,
    handle: impl Fn(&mut TcpStream) -> BoxFuture<'_, io::Result<()>> + Send + Sync + 'static,
) {
    let (limit, handle) = (ConnectionLimit::new("local cluster proxy", CONNECTIONS_MAX), Arc::new(handle));
    loop {
        let (mut client, _, permit) = limit.accept(&listener).await;
        // Only the server at the other end can tell whether the client authenticates.
        permit.protect();
        let handle = handle.clone();
        tokio::spawn(async move {
            if handle(&mut client).await.is_err() {
                reset_on_close(&client);
            }
            drop(permit);
        });
    }
}

/// Copies in both directions until both have ended.
pub(crate) async fn relay(client: &mut TcpStream, mut server: TcpStream) -> io::Result<()> {
    for stream in [&*client, &server] {
        stream.set_nodelay(true)?;
        // Otherwise a peer that vanishes would keep its slot.
        setsockopt(stream, sockopt::KeepAlive, &true)?;
    }
    let copied =
        tokio::io::copy_bidirectional_with_sizes(client, &mut server, BUFFER_BYTES, BUFFER_BYTES).await;
    copied.map(drop).inspect_err(|_| reset_on_close(&server))
}

fn reset_on_close(stream: &TcpStream) {
    // If this fails, the connection is closed in the ordinary way.
    let _ = setsockopt(stream, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 });
}
