//! Progress of the `isopod cluster` commands, on standard error, so that standard output has only a command's result.

use isopod_cli::output::{self, size};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// A step that ends sooner shows no meter.
const METER_DELAY: Duration = Duration::from_millis(500);
/// How often a meter is redrawn on a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a meter adds a line to a log.
const LOG_INTERVAL: Duration = Duration::from_secs(2);
/// Returns to the start of a terminal's line and erases it.
const ERASE_LINE: &str = "\r\x1b[K";

/// Reports the steps of one command.
#[derive(Debug, Clone)]
pub(crate) struct Progress {
    begin: Instant,
    is_quiet: bool,
}

impl Progress {
    pub(crate) fn new(is_quiet: bool) -> Self {
        Self { begin: Instant::now(), is_quiet }
    }

    /// Prints a line, with the time since the command started.
    pub(crate) fn step(&self, text: &str) {
        if !self.is_quiet {
            eprintln!("{}", self.line(text));
        }
    }

    /// A meter for a step that processes `total_bytes`, if that is known.
    pub(crate) fn meter(&self, text: &str, total_bytes: Option<u64>) -> Meter {
        Meter {
            progress: self.clone(),
            text: text.to_owned(),
            total_bytes,
            next: Instant::now() + METER_DELAY,
            is_on_screen: false,
        }
    }

    fn line(&self, text: &str) -> String {
        format!("[{:6.2}s] {text}", self.begin.elapsed().as_secs_f64())
    }
}

/// Shows how far a long step has come.
#[derive(Debug)]
pub(crate) struct Meter {
    progress: Progress,
    text: String,
    total_bytes: Option<u64>,
    /// When to show it next.
    next: Instant,
    is_on_screen: bool,
}

impl Meter {
    /// Reports the bytes processed so far. Cheap enough to call for every block.
    pub(crate) fn set(&mut self, done_bytes: u64) {
        let now = Instant::now();
        if self.progress.is_quiet || now < self.next {
            return;
        }
        let text = format!("{}: {}", self.text, amount(done_bytes, self.total_bytes));
        if std::io::stderr().is_terminal() {
            output::remark(format_args!("{ERASE_LINE}{}", self.progress.line(&text)));
            (self.next, self.is_on_screen) = (now + TERMINAL_INTERVAL, true);
        } else {
            self.progress.step(&text);
            self.next = now + LOG_INTERVAL;
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.is_on_screen {
            output::remark(format_args!("{ERASE_LINE}"));
        }
    }
}

fn amount(done_bytes: u64, total_bytes: Option<u64>) -> String {
    match total_bytes.filter(|total| *total >= done_bytes.max(1)) {
        Some(total) => {
            let percent = u128::from(done_bytes) * 100 / u128::from(total);
            format!("{} of {} ({percent}%)", size(done_bytes), size(total))
        }
        None => size(done_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_is_shown_only_if_known_and_not_exceeded() {
        for (done, total, want) in [
            (512 << 20, Some(2 << 30), "512 MiB of 2.0 GiB (25%)"),
            (2048, None, "2 KiB"),
            (2048, Some(1024), "2 KiB"),
            (0, Some(0), "0 B"),
        ] {
            assert_eq!(amount(done, total), want);
        }
    }
}
