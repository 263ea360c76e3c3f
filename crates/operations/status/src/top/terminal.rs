//! Draws on the terminal and restores its state afterwards.
#![allow(unsafe_code, reason = "the size of a terminal is asked for by system call")]

use std::io::{IsTerminal, Read, Write};
use std::os::fd::AsRawFd;

use nix::libc;
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// Switch to the alternate screen and hide the cursor, and the reverse.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
/// Columns and rows if the terminal does not report its size.
const USUAL: (usize, usize) = (80, 24);

/// Standard output in full-screen mode.
pub(super) struct Terminal {
    before: Option<Termios>,
    keys: mpsc::Receiver<u8>,
    interrupt: Option<Signal>,
    terminate: Option<Signal>,
}

impl Terminal {
    /// `None` when the standard output is no terminal.
    pub(super) fn take() -> Option<Terminal> {
        if !std::io::stdout().is_terminal() {
            return None;
        }
        let before = tcgetattr(std::io::stdin()).ok();
        if let Some(mut keys) = before.clone() {
            // No line buffering and no echo.
            keys.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO);
            let _ = tcsetattr(std::io::stdin(), SetArg::TCSANOW, &keys);
        }
        let (sender, keys) = mpsc::channel(1);
        // A detached thread, since the runtime's shutdown would wait for a blocked read.
        std::thread::spawn(move || {
            for key in std::io::stdin().lock().bytes().map_while(Result::ok) {
                if sender.blocking_send(key).is_err() {
                    break;
                }
            }
        });
        print!("{ENTER}");
        let listen = |kind| signal(kind).ok();
        let (interrupt, terminate) = (listen(SignalKind::interrupt()), listen(SignalKind::terminate()));
        Some(Terminal { before, keys, interrupt, terminate })
    }

    /// Columns and rows.
    pub(super) fn size(&self) -> (usize, usize) {
        let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the request takes a pointer to a winsize that it writes, and this one lives until it has.
        let answer = unsafe { libc::ioctl(std::io::stdout().as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) };
        match answer {
            0 if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col.into(), size.ws_row.into()),
            _ => USUAL,
        }
    }

    /// Replaces the screen's content.
    pub(super) fn draw(&self, lines: &[String]) {
        print!("\x1b[H{}\x1b[K\x1b[J", lines.join("\x1b[K\r\n"));
        let _ = std::io::stdout().flush();
    }

    /// Waits for `q` or a termination signal.
    pub(super) async fn ended(&mut self) {
        let received = async |signal: &mut Option<Signal>| match signal {
            Some(signal) => drop(signal.recv().await),
            None => std::future::pending().await,
        };
        let quit = async {
            while let Some(key) = self.keys.recv().await {
                if matches!(key, b'q' | b'Q') {
                    return;
                }
            }
            // Standard input is closed; only a signal can end the program.
            std::future::pending().await
        };
        tokio::select! {
            () = quit => {}
            () = received(&mut self.interrupt) => {}
            () = received(&mut self.terminate) => {}
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        print!("{LEAVE}");
        let _ = std::io::stdout().flush();
        if let Some(before) = &self.before {
            let _ = tcsetattr(std::io::stdin(), SetArg::TCSANOW, before);
        }
    }
}
