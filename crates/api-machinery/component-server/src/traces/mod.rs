//! OpenTelemetry traces, exported to a collector by OTLP over gRPC.
//!
//! A [`Tracer`] starts the first [`Span`] of an operation. [`Span::scope`] makes a span the current one while a future
//! runs, and [`Span::nested`] starts a child of the current span, so code in between needs no parameter. A span ends
//! when it is dropped.
//!
//! Without a configuration there is no task and no connection, and a span is an empty value that allocates nothing.
//! Recording never waits for the collector: spans that it does not take are dropped.

mod config;
mod context;
mod export;
pub mod otlp;
mod requests;
mod span;

pub use config::{Config, Error};
pub use otlp::Kind;
pub use requests::Trust;
pub use span::{Span, Tracer};
