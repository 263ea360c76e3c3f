//! `/console/`: serves the web console's files, and exchanges a client certificate for a console token.
//!
//! The files are static and reveal nothing about the cluster, so they bypass the request layers. The console fetches
//! all data as an ordinary client, with the user's own credentials.
//!
//! Pods serve pages on the same origin, below `…/proxy/`. The console keeps its token where only its own window can read
//! it (`api/session.js`), and no such page may get a reference to that window: the console's `Cross-Origin-Opener-Policy`
//! cuts it, as long as the page cannot have the same policy, by a header or from a service worker.

use std::io::Read as _;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header};
use isopod_api::json;
use isopod_api::status::Status;
use isopod_apiserver_core::verb::Verb;

use crate::authn::{console_token, x509};
use crate::body::Body;
use crate::context::Ctx;
use crate::layers::PeerCertificates;
use crate::request_info::RequestInfo;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;

/// The path of the console token endpoint.
const TOKEN: &str = "/console/token";
/// The default token lifetime in seconds, and the maximum: one working day.
const TOKEN_SECONDS: i64 = 3600;
const TOKEN_SECONDS_MAX: i64 = 12 * 3600;

/// Security headers for every file. Other pages may neither frame the console nor keep a reference to its window.
const HEADERS: [(HeaderName, HeaderValue); 7] = [
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(isopod_console::SECURITY_POLICY)),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    (HeaderName::from_static("cross-origin-opener-policy"), HeaderValue::from_static("same-origin")),
    (HeaderName::from_static("cross-origin-resource-policy"), HeaderValue::from_static("same-origin")),
    (header::VARY, HeaderValue::from_static("Accept-Encoding")),
];

/// Serves a file of the console and refuses service workers; `None` for any other request.
pub(crate) fn file(parts: &http::request::Parts) -> Option<Response<Body>> {
    // A service worker chooses the headers of its pages, and sees the URLs of all windows of the origin, such as a login
    // URL. Browsers send this header when they fetch its script.
    if parts.headers.contains_key("service-worker") {
        return Some(respond::text(403, "service workers are not allowed on the origin of the console\n"));
    }
    let path = parts.uri.path().strip_prefix("/console")?;
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        return None;
    }
    if path.is_empty() {
        let mut response = respond::text(308, "");
        // A relative URL, so that it works behind a proxy with a path prefix.
        response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("console/"));
        return Some(response);
    }
    let Some(file) = isopod_console::file(path.strip_prefix('/')?) else {
        return Some(respond::text(404, "404 page not found\n"));
    };
    let mut response = match header_has_token(&parts.headers, header::IF_NONE_MATCH, file.etag) {
        true => respond::with_body(304, file.media_type(), Body::empty()),
        false if header_has_token(&parts.headers, header::ACCEPT_ENCODING, "gzip") => {
            let body = Body::full(Bytes::from_static(file.gzip));
            let mut response = respond::with_body(200, file.media_type(), body);
            response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            response
        }
        false => respond::with_body(200, file.media_type(), Body::full(unpacked(file.gzip))),
    };
    let headers = response.headers_mut();
    headers.extend(HEADERS);
    // Cache, but always revalidate: the files change with the server version.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(header::ETAG, HeaderValue::from_static(file.etag));
    Some(response)
}

/// Whether a comma-separated header contains a token.
fn header_has_token(headers: &HeaderMap, name: HeaderName, word: &str) -> bool {
    let texts = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    // Ignore weights after a semicolon and the weak-ETag prefix before a quote.
    let mut words = texts.flat_map(|text| text.split(',')).map(|item| item.split(';').next().unwrap_or(item));
    words.any(|item| item.trim().trim_start_matches("W/") == word)
}

fn unpacked(gzip: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    let read = flate2::read::GzDecoder::new(gzip).read_to_end(&mut content);
    read.expect("what the build has packed can be unpacked");
    content
}

/// Whether this is a request for a console token.
pub(crate) fn is_token_request(info: &RequestInfo) -> bool {
    info.path == TOKEN && info.verb == Verb::Post
}

/// Exchanges a client certificate for a token with the same identity. It lasts `seconds`, but never outlives the
/// certificate.
///
/// Only the CLI may request one. A browser presents the certificate for every page of this origin, and pods serve some
/// of them: a token would let such a page act as the user after it is closed.
pub(crate) async fn token(server: &ApiServer, ctx: &Ctx) -> HandlerResult {
    // Browsers add these headers automatically, and a page cannot suppress them.
    if ctx.parts.headers.contains_key(header::ORIGIN) || ctx.parts.headers.contains_key("sec-fetch-site") {
        return Err(Status::bad_request("pages get no tokens: `isopod console` does"));
    }
    let named = x509::has_named(&ctx.user) && !ctx.parts.headers.contains_key("impersonate-user");
    let end = ctx.parts.extensions.get::<PeerCertificates>().and_then(x509::end).filter(|_| named);
    let end = end.ok_or_else(|| {
        Status::bad_request("the console gives tokens to those who show a client certificate of their own")
    })?;
    let tokens = server.config.authentication.service_accounts.as_deref();
    let tokens = tokens.ok_or_else(|| Status::service_unavailable("this server signs no tokens"))?;
    let seconds = ctx.query.number("seconds")?.unwrap_or(TOKEN_SECONDS);
    if !(1..=TOKEN_SECONDS_MAX).contains(&seconds) {
        return Err(Status::bad_request(format!("seconds must be between 1 and {TOKEN_SECONDS_MAX}")));
    }
    let end = end.min(ctx.now.as_second() + seconds.min(tokens.signer_seconds_max()));
    let id = uuid::Uuid::new_v4().to_string();
    let token = console_token::issue(tokens, &ctx.user, &id, ctx.now, end).await.map_err(Status::internal)?;
    let end = jiff::Timestamp::from_second(end).map_err(Status::internal)?;
    let mut response =
        respond::json_value(201, &json!({"token": token, "expirationTimestamp": end.to_string()}));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fetch_file(method: &str, uri: &str, headers: &[(&str, &str)]) -> Option<Response<Body>> {
        let mut request = http::Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        file(&request.body(()).expect("a request").into_parts().0)
    }

    #[test]
    fn a_proxied_script_cannot_become_a_service_worker() {
        let script = "/api/v1/namespaces/a/pods/b/proxy/worker.js";
        assert_eq!(
            fetch_file("GET", script, &[("service-worker", "script")]).expect("refused").status(),
            403
        );
        assert!(fetch_file("GET", script, &[]).is_none());
    }

    #[test]
    fn console_files_are_served_with_gzip_etag_and_csp() {
        let header = |response: &Response<Body>, name: &str| {
            response.headers().get(name).map_or("", |value| value.to_str().unwrap_or("?")).to_owned()
        };
        let page =
            fetch_file("GET", "/console/", &[("accept-encoding", "deflate, gzip;q=1.0")]).expect("the page");
        assert_eq!((page.status().as_u16(), &*header(&page, "content-encoding")), (200, "gzip"));
        assert!(header(&page, "content-security-policy").contains("script-src 'self'"));
        let etag = header(&page, "etag");
        let again =
            fetch_file("GET", "/console/", &[("if-none-match", &format!("\"x\", W/{etag}"))]).expect("it");
        assert_eq!(again.status(), 304);
        let plain = fetch_file("GET", "/console/index.html", &[]).expect("the page");
        assert_eq!(header(&plain, "content-encoding"), "");
        let Body::Full(Some(text)) = plain.into_body() else { panic!("a body") };
        assert!(text.starts_with(b"<!doctype html>"));
        assert_eq!(fetch_file("GET", "/console/none.js", &[]).map(|r| r.status().as_u16()), Some(404));
        assert_eq!(
            fetch_file("GET", "/console", &[]).map(|r| header(&r, "location")).as_deref(),
            Some("console/")
        );
        for (method, other) in [("GET", "/consoles"), ("GET", "/api"), ("POST", "/console/token")] {
            assert!(fetch_file(method, other, &[]).is_none(), "{other}");
        }
    }
}
