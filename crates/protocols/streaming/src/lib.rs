//! The streaming server of a container runtime: exec, attach and port-forward.
//!
//! The kubelet asks the runtime for a URL and passes the client's connection on to it. This crate terminates that
//! connection: WebSocket (`v5.channel.k8s.io` and older, and the SPDY tunnel of newer kubectl's port-forward) or
//! SPDY/3.1 for older clients. A [`Backend`] connects the streams to the container.
//!
//! A URL contains a short-lived, single-use token. A kubelet in the same process [hands over](Handover) its client's
//! connection, and another one connects to a TCP listener.

mod backend;
mod buffer;
mod closing;
mod command;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod handover;
mod idle;
mod outbox;
mod output;
mod pipe;
mod portforward;
mod server;
pub mod spdy;
mod status;
mod stopping;
mod tokens;
mod websocket;

pub use backend::{
    Backend, BackendFuture, Command, Input, Output, PortStream, Session, Streams, TerminalSize,
};
pub use buffer::{QUIET_AFTER, ReadBuffer};
pub use error::Error;
pub use handover::{InProcessPort, InProcessServer, PendingUpgrade};
pub use pipe::pipe;
pub use server::StreamingServer;
pub use stopping::{OpenStreams, STOP_GRACE};
pub use websocket::WEBSOCKET_MESSAGE_BYTES_MAX;
