//! Logs the causes of failed TLS handshakes, at a rate that strangers cannot raise.

use std::fmt::Display;
use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const WINDOW: Duration = Duration::from_secs(60);
/// Enough for somebody who tries one client after another, and at most 150 kB of log an hour.
const LINES_MAX: u32 = 12;

/// The failed handshakes of one server.
pub struct HandshakeLog {
    server: &'static str,
    window: Mutex<Window>,
}

struct Window {
    start: Option<Instant>,
    logged: u32,
    /// Since the last line.
    suppressed: u64,
}

impl HandshakeLog {
    /// `server` names the component in each line.
    pub const fn new(server: &'static str) -> Self {
        Self { server, window: Mutex::new(Window { start: None, logged: 0, suppressed: 0 }) }
    }

    /// Logs a failure. A peer that merely disconnects, as a TCP probe does, is logged only at the debug level.
    pub fn failed(&self, peer: impl Display, error: &io::Error) {
        let is_refusal = error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>());
        let admitted = if is_refusal { self.admit(Instant::now()) } else { None };
        let server = self.server;
        match admitted {
            Some(suppressed) => tracing::info!(server, %peer, %error, suppressed, "TLS handshake failed"),
            None => tracing::debug!(server, %peer, %error, "TLS handshake failed"),
        }
    }

    /// If another line may be logged, the number of those that were suppressed before it.
    pub fn admit(&self, now: Instant) -> Option<u64> {
        let mut window = self.window.lock();
        if window.start.is_none_or(|start| now.saturating_duration_since(start) >= WINDOW) {
            window.start = Some(now);
            window.logged = 0;
        }
        if window.logged == LINES_MAX {
            window.suppressed += 1;
            return None;
        }
        window.logged += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}
