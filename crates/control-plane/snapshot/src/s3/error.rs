//! S3 client errors.

use std::io;

use reqwest::StatusCode;

use super::xml;

/// A failure of one request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server said no: its words, or its status where it has none.
    #[error("the server answered {0}")]
    Answered(String),
    /// An answer that makes no sense.
    #[error("{0}")]
    InvalidResponse(&'static str),
    /// An object has another size than what was sent.
    #[error("size mismatch: uploaded {sent} bytes, but the bucket reports {found:?}")]
    Size {
        /// There; `None` if the server does not say.
        found: Option<u64>,
        /// Here.
        sent: u64,
    },
    /// A part of a file was not taken.
    #[error("failed to upload part {number}")]
    Part {
        /// From 1.
        number: u32,
        /// Why not.
        #[source]
        source: Box<Error>,
    },
    /// A flag does not make a client.
    #[error("{0}")]
    Flag(&'static str),
    /// The server was not reached, or broke off.
    #[error(transparent)]
    Http(#[from] reqwest::Error),
    /// The local file cannot be read or written.
    #[error("{0}")]
    File(&'static str, #[source] io::Error),
}

/// What a server says of a failure.
pub(super) fn explain(status: StatusCode, answer: &str) -> Error {
    let text = |name| xml::text(answer, name).filter(|text| !text.is_empty());
    Error::Answered(match (text("Code"), text("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code,
        _ => status.to_string(),
    })
}
