//! Bodies and responses of the kubelet's server.

use std::io;

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Either, Empty, Full};
use hyper::body::Incoming;

/// The body of a request, which is empty for a call within the process.
pub(crate) type RequestBody = Either<Incoming, Empty<Bytes>>;

/// The body type of all responses.
pub(crate) type Body = BoxBody<Bytes, io::Error>;

/// A plain text response.
pub(crate) fn plain(status: StatusCode, text: &str) -> Response<Body> {
    let mut text = text.to_owned();
    if status != StatusCode::OK {
        text.push('\n');
    }
    answer(status, "text/plain; charset=utf-8", text.into())
}

/// A response with a complete body.
pub(crate) fn answer(status: StatusCode, kind: &str, body: Bytes) -> Response<Body> {
    Response::builder()
        .status(status)
        .header(http::header::CONTENT_TYPE, kind)
        .body(Full::new(body).map_err(|never| match never {}).boxed())
        .expect("status and header are valid")
}

/// A JSON response.
pub(crate) fn json(value: &impl serde::Serialize) -> Response<Body> {
    match serde_json::to_vec(value) {
        Ok(body) => answer(StatusCode::OK, "application/json", body.into()),
        Err(e) => plain(StatusCode::INTERNAL_SERVER_ERROR, &e.to_string()),
    }
}
