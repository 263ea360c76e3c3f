//! The streaming server of a container runtime: exec, attach and port-forward.
//!
//! The kubelet asks the runtime for a URL and proxies the client's connection to it. This crate terminates that
//! connection: WebSocket (`v5.channel.k8s.io` and older, and the SPDY tunnel of newer kubectl's port-forward) or
//! SPDY/3.1 for older clients. A [`Backend`] connects the streams to the container.
//!
//! A URL contains a short-lived, single-use token. Connections are in-memory ([`StreamingServer::dial`]) or come from a
//! TCP listener.

mod backend;
mod closing;
mod command;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod idle;
mod pipe;
mod portforward;
mod server;
pub mod spdy;
mod status;
mod tokens;
mod websocket;

pub use backend::{
    Backend, BackendFuture, Command, Input, Output, PortStream, Session, Streams, TerminalSize,
};
pub use error::Error;
pub use pipe::pipe;
pub use server::StreamingServer;
pub use websocket::WEBSOCKET_MESSAGE_BYTES_MAX;
