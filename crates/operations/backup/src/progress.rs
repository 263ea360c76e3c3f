//! Shows how far long work is: in place on a terminal, and otherwise as a line now and then.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use isopod_cli::output::{remark, size};
use parking_lot::Mutex;

const ON_TERMINAL: Duration = Duration::from_millis(250);
const IN_LOG: Duration = Duration::from_secs(10);
const CLEAR_LINE: &str = "\r\x1b[K";

/// The progress of one subject at a time. Work that ends soon shows none.
pub(crate) struct Progress {
    is_terminal: bool,
    state: Mutex<State>,
}

struct State {
    subject: String,
    done: u64,
    total: u64,
    shown: Instant,
}

impl State {
    /// Files that change are sent again, so what is done may exceed the total. That is 0 while it is unknown.
    fn line(&self) -> String {
        match self.total {
            0 => format!("{}: {}", self.subject, size(self.done)),
            total => format!("{}: {} of {}", self.subject, size(self.done.min(total)), size(total)),
        }
    }
}

impl Progress {
    pub(crate) fn new() -> Self {
        let state = State { subject: String::new(), done: 0, total: 0, shown: Instant::now() };
        Self { is_terminal: std::io::stderr().is_terminal(), state: state.into() }
    }

    pub(crate) fn begin(&self, subject: &str, total: u64) {
        let mut state = self.state.lock();
        (state.subject, state.done, state.total) = (subject.to_owned(), 0, total);
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.update(|state| state.done += bytes);
    }

    pub(crate) fn set(&self, done: u64, total: u64) {
        self.update(|state| (state.done, state.total) = (done, total));
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        if state.shown.elapsed() >= if self.is_terminal { ON_TERMINAL } else { IN_LOG } {
            state.shown = Instant::now();
            let (start, end) = if self.is_terminal { (CLEAR_LINE, "") } else { ("", "\n") };
            remark(format_args!("{start}{}{end}", state.line()));
        }
    }

    /// Makes room for a line of output.
    pub(crate) fn clear(&self) {
        if self.is_terminal {
            remark(format_args!("{CLEAR_LINE}"));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_never_passes_its_total() {
        let line = |done, total| State { subject: "data".into(), done, total, shown: Instant::now() }.line();
        assert_eq!(
            [line(1, 2), line(3, 2), line(3, 0)],
            ["data: 1 B of 2 B", "data: 2 B of 2 B", "data: 3 B"]
        );
    }
}
