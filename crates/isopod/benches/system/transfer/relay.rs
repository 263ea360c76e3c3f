//! A TCP relay that behaves like a distant link without loss, for kernels that lack `netem`.
//!
//! A connection takes a round trip to open. In each direction, bytes arrive half a round trip late, and no more than a
//! window of them is unacknowledged. The window grows as in TCP's slow start, so a new connection costs what it does on
//! a real link, and so does a single one.

use super::sleep_until;
use anyhow::Result;
use isopod_testkit::Host;
use nix::sys::socket;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(50);
/// Ten segments (RFC 6928).
const WINDOW_BYTES_MIN: usize = 10 * 1460;
/// What a receive buffer of 6 MiB, the usual limit of `tcp_rmem`, allows: 63 MB/s for a connection.
const WINDOW_BYTES_MAX: usize = 3 << 20;
const CHUNK_BYTES_MAX: usize = 128 << 10;
/// Chunks on their way. They hold a window even if they are short, and a receiver that stalls stops the sender.
const CHUNKS_MAX: usize = 96;

/// Dropping it ends its thread, which would keep the host's network namespace.
pub(super) struct Relay(TcpListener);

impl Relay {
    /// Relays connections between two addresses of a host.
    pub(super) fn start(host: &Host, address: &str, server: &'static str) -> Result<Self> {
        host.enter(|| {
            let listener = TcpListener::bind(address)?;
            let relay = Self(listener.try_clone()?);
            thread::spawn(move || {
                for client in listener.incoming().map_while(Result::ok) {
                    // The client reports a failed connection.
                    thread::spawn(move || connect(&client, server));
                }
            });
            Ok(relay)
        })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let _ = socket::shutdown(self.0.as_raw_fd(), socket::Shutdown::Both);
    }
}

fn connect(client: &TcpStream, server: &str) -> io::Result<()> {
    sleep_until(Instant::now() + ROUND_TRIP);
    let server = &TcpStream::connect(server)?;
    thread::scope(|scope| {
        for (from, mut to) in [(client, server), (server, client)] {
            let (link, arrivals) = sync_channel(CHUNKS_MAX);
            scope.spawn(move || send(from, &link));
            scope.spawn(move || {
                to.set_nodelay(true)?;
                for (arrival, chunk) in arrivals {
                    sleep_until(arrival);
                    to.write_all(&chunk)?;
                }
                to.shutdown(Shutdown::Write)
            });
        }
    });
    Ok(())
}

/// Puts what `from` sends on the link, with its time of arrival, until either side closes.
fn send(mut from: &TcpStream, link: &SyncSender<(Instant, Vec<u8>)>) -> Result<()> {
    let mut acknowledgements = VecDeque::new();
    let (mut window, mut unacknowledged) = (WINDOW_BYTES_MIN, 0);
    let mut buffer = vec![0; CHUNK_BYTES_MAX];
    loop {
        while let Some(&(time, bytes)) = acknowledgements.front()
            && (unacknowledged >= window || time <= Instant::now())
        {
            sleep_until(time);
            acknowledgements.pop_front();
            unacknowledged -= bytes;
            window = WINDOW_BYTES_MAX.min(window + bytes);
        }
        let bytes = from.read(&mut buffer[..CHUNK_BYTES_MAX.min(window - unacknowledged)])?;
        if bytes == 0 {
            return Ok(());
        }
        let now = Instant::now();
        link.send((now + ROUND_TRIP / 2, buffer[..bytes].to_vec()))?;
        acknowledgements.push_back((now + ROUND_TRIP, bytes));
        unacknowledged += bytes;
    }
}
