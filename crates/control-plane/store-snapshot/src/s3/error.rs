//! S3 client errors.

use std::io;

use http::StatusCode;
use isopod_http_connection::client::{self, ErrorKind};

use super::xml;

/// The error codes that the AWS SDKs retry, whatever the status.
const TRANSIENT_CODES: &str = "BandwidthLimitExceeded InternalError PriorRequestNotComplete RequestLimitExceeded \
    RequestThrottled RequestTimeout RequestTimeoutException ServiceUnavailable SlowDown Throttling ThrottlingException \
    TooManyRequestsException";

/// A failure of one request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An error response.
    #[error("the server answered {text}")]
    Answered {
        /// Its status, which may be 200.
        status: StatusCode,
        /// S3's error code; empty if it has none.
        code: String,
        /// The code and message, or else the status.
        text: String,
    },
    /// A response with this status that is not a whole S3 document, such as a proxy's page.
    #[error("the server answered {0} without an S3 listing")]
    NotS3(StatusCode),
    /// A malformed response.
    #[error("{0}")]
    InvalidResponse(&'static str),
    /// The stored object's size differs from the upload's.
    #[error("size mismatch: uploaded {sent} bytes, but the bucket reports {found}")]
    Size {
        /// The stored size.
        found: u64,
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
    /// The service of a role gave no credentials.
    #[error("failed to get the credentials of {role}")]
    Credentials {
        /// Its kind.
        role: &'static str,
        /// The cause.
        #[source]
        source: Box<Error>,
    },
    /// A flag has an invalid value.
    #[error("{0}")]
    Flag(&'static str),
    /// The server was unreachable or closed the connection.
    #[error(transparent)]
    Http(#[from] client::Error),
    /// The local file cannot be read or written.
    #[error("{0}")]
    File(&'static str, #[source] io::Error),
}

impl Error {
    /// Whether another attempt may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Answered { status, code, .. } => {
                // A proxy answers 404 while it has no route.
                matches!((status.as_u16(), code.as_str()), (408 | 429 | 500 | 502.., _) | (404, ""))
                    || TRANSIENT_CODES.split_whitespace().any(|known| known == code)
            }
            Error::NotS3(_) => true,
            Error::Credentials { source, .. } => source.is_transient(),
            Error::Http(error) => error.kind != ErrorKind::Invalid,
            _ => false,
        }
    }
}

/// Converts an error response.
pub(super) fn explain(status: StatusCode, answer: &str) -> Error {
    let code = xml::value(answer, "Code");
    let text = match (&code, xml::value(answer, "Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.clone(),
        _ => status.to_string(),
    };
    Error::Answered { status, code: code.unwrap_or_default(), text }
}
