//! S3 client errors.

use std::io;

use reqwest::StatusCode;

use super::xml;

/// A failure of one request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server's error message, or its status if there is none.
    #[error("the server answered {0}")]
    Answered(String),
    /// A malformed response.
    #[error("{0}")]
    InvalidResponse(&'static str),
    /// The stored object's size differs from the upload's.
    #[error("size mismatch: uploaded {sent} bytes, but the bucket reports {found:?}")]
    Size {
        /// The stored size, if the server reports it.
        found: Option<u64>,
        /// The uploaded size.
        sent: u64,
    },
    /// A part of a multipart upload failed.
    #[error("failed to upload part {number}")]
    Part {
        /// The part number, starting at 1.
        number: u32,
        /// The cause.
        #[source]
        source: Box<Error>,
    },
    /// A flag has an invalid value.
    #[error("{0}")]
    Flag(&'static str),
    /// The server was unreachable or closed the connection.
    #[error(transparent)]
    Http(#[from] reqwest::Error),
    /// The local file cannot be read or written.
    #[error("{0}")]
    File(&'static str, #[source] io::Error),
}

/// Converts an error response.
pub(super) fn explain(status: StatusCode, answer: &str) -> Error {
    let text = |name| xml::text(answer, name).filter(|text| !text.is_empty());
    Error::Answered(match (text("Code"), text("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code,
        _ => status.to_string(),
    })
}
