//! Entry points of the server: TLS connections and in-process calls.

pub mod in_process;
pub mod serve;
