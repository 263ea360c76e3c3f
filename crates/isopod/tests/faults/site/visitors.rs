//! Clients outside the cluster that keep requesting the site.
//!
//! As browsers do, a client repeats a request once if a connection that it has used before is closed without a response.

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Between the requests of one client.
const PAUSE: Duration = Duration::from_millis(400);
/// Clients of each stream. The last one's requests take three seconds.
const CLIENTS: usize = 10;
const SLOW: Duration = Duration::from_secs(3);

/// One way to the site.
#[derive(Clone, Copy)]
pub(super) struct Stream {
    pub(super) name: &'static str,
    pub(super) address: SocketAddr,
    pub(super) keeps_alive: bool,
}

/// A finished request.
pub(super) struct Visit {
    pub(super) stream: &'static str,
    pub(super) begun: Instant,
    /// When the client had its answer or error. A slow request counts as if it were an ordinary one.
    pub(super) ended: Instant,
    pub(super) error: Option<String>,
}

/// The running clients, which stop when it is dropped.
pub(super) struct Visitors {
    streams: Vec<Stream>,
    visits: Arc<Mutex<Vec<Visit>>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

fn exchange(mut connection: &TcpStream, path: &str, patience: Duration) -> io::Result<()> {
    connection.set_read_timeout(Some(patience))?;
    connection.write_all(format!("GET {path} HTTP/1.1\r\nHost: site.test\r\n\r\n").as_bytes())?;
    let (mut response, mut buffer) = (String::new(), [0; 1024]);
    while !response.ends_with("\r\n\r\nweb") {
        let length = connection.read(&mut buffer)?;
        if length == 0 {
            return Err(if response.is_empty() {
                ErrorKind::ConnectionReset
            } else {
                ErrorKind::UnexpectedEof
            }
            .into());
        }
        response += &String::from_utf8_lossy(&buffer[..length]);
        if let Some((status, _)) = response.split_once("\r\n").filter(|(status, _)| !status.contains(" 200 "))
        {
            return Err(io::Error::other(status.to_owned()));
        }
    }
    Ok(())
}

fn visit(stream: Stream, kept: &mut Option<TcpStream>, is_slow: bool, patience: Duration) -> io::Result<()> {
    let (path, wait) = if is_slow { ("/slow", patience + SLOW) } else { ("/", patience) };
    if let Some(connection) = kept.take() {
        match exchange(&connection, path, wait) {
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {}
            result => return result.map(|()| *kept = Some(connection)),
        }
    }
    let connection = TcpStream::connect_timeout(&stream.address, patience)?;
    exchange(&connection, path, wait)?;
    *kept = stream.keeps_alive.then_some(connection);
    Ok(())
}

impl Visitors {
    /// A request fails if it takes `patience` longer than it should.
    pub(super) fn start(streams: &[Stream], patience: Duration) -> Self {
        let (visits, stop) = (Arc::<Mutex<Vec<Visit>>>::default(), Arc::<AtomicBool>::default());
        let client = |(stream, number): (Stream, usize)| {
            let (visits, stop, mut kept) = (visits.clone(), stop.clone(), None);
            std::thread::spawn(move || {
                std::thread::sleep(PAUSE.mul_f64(number as f64 / CLIENTS as f64));
                while !stop.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    let error = visit(stream, &mut kept, number + 1 == CLIENTS, patience).err();
                    visits.lock().push(Visit {
                        stream: stream.name,
                        begun,
                        ended: Instant::now().min(begun + patience),
                        error: error.map(|error| error.to_string()),
                    });
                    std::thread::sleep(PAUSE);
                }
            })
        };
        let threads = streams
            .iter()
            .flat_map(|stream| (0..CLIENTS).map(|number| (*stream, number)))
            .map(client)
            .collect();
        Self { streams: streams.to_vec(), visits, stop, threads }
    }

    /// Fails unless the last `count` requests of each stream that began after `since` have succeeded.
    pub(super) fn check_last(&self, count: usize, since: Instant) -> Result<()> {
        let visits = self.visits.lock();
        for Stream { name, .. } in &self.streams {
            let own = visits.iter().rev().filter(|visit| visit.stream == *name && visit.begun >= since);
            let last = Vec::from_iter(own.take(count));
            ensure!(last.len() == count, "{name}: too few requests have finished");
            let error = last.iter().find_map(|visit| visit.error.as_ref());
            ensure!(error.is_none(), "{name}: {error:?}");
        }
        Ok(())
    }

    /// Forgets the requests that have finished.
    pub(super) fn forget(&mut self) {
        self.visits.lock().clear();
    }

    /// Waits for the requests in flight, and returns all.
    pub(super) fn finish(mut self) -> Vec<Visit> {
        self.join();
        std::mem::take(&mut self.visits.lock())
    }

    fn join(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl Drop for Visitors {
    fn drop(&mut self) {
        self.join();
    }
}
