//! Parses a response head and determines the framing of its body (RFC 9112, section 6.3).

use super::request::push_field;
use isopod_client::{Clock, SystemClock};
use jiff::fmt::rfc2822::DateTimePrinter;
use std::cell::RefCell;
use std::io::Write;
use std::mem::MaybeUninit;

/// Fields of a header, as many as hyper takes.
const FIELDS_MAX: usize = 100;

/// Where a body ends.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Length {
    Bytes(u64),
    Chunked,
    UntilClose,
}

/// The head of an answer.
#[derive(Debug, PartialEq)]
pub(super) struct ResponseHead {
    /// Bytes that it takes of what was read.
    pub(super) bytes: usize,
    pub(super) status: u16,
    pub(super) body: Length,
    /// Whether the server takes another request on the same connection.
    pub(super) is_kept: bool,
}

#[derive(Debug, PartialEq)]
pub(super) enum ParsedResponse {
    /// There is more to come.
    Partial,
    /// Not HTTP, or something that nobody asked for.
    Broken,
    /// So many bytes that say to wait for the real one.
    Interim(usize),
    Head(ResponseHead),
}

/// Reads the head of an answer, and writes the one that the client gets to `output`.
pub(super) fn parse(input: &[u8], is_head: bool, is_last: bool, output: &mut Vec<u8>) -> ParsedResponse {
    let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
    let mut response = httparse::Response::new(&mut []);
    let config = httparse::ParserConfig::default();
    let bytes = match config.parse_response_with_uninit_headers(&mut response, input, &mut fields) {
        Ok(httparse::Status::Complete(bytes)) => bytes,
        Ok(httparse::Status::Partial) => return ParsedResponse::Partial,
        Err(_) => return ParsedResponse::Broken,
    };
    match response.code {
        Some(100 | 102..200) => ParsedResponse::Interim(bytes),
        Some(status @ 200..) => {
            let answer = answer(&response, status, is_head, is_last, output);
            answer.map_or(ParsedResponse::Broken, |answer| {
                ParsedResponse::Head(ResponseHead { bytes, ..answer })
            })
        }
        _ => ParsedResponse::Broken,
    }
}

fn tokens(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

fn answer(
    response: &httparse::Response<'_, '_>,
    status: u16,
    is_head: bool,
    is_last: bool,
    output: &mut Vec<u8>,
) -> Option<ResponseHead> {
    let is = |field: &httparse::Header<'_>, name: &str| field.name.eq_ignore_ascii_case(name);
    let connection = || response.headers.iter().filter(|field| is(field, "connection"));
    let says = |token: &[u8]| {
        connection().any(|field| tokens(field.value).any(|found| found.eq_ignore_ascii_case(token)))
    };
    let is_bodiless = is_head || matches!(status, 204 | 304);
    let (mut length, mut is_chunked, mut has_date) = (None, false, false);
    output.clear();
    let _ = write!(output, "HTTP/1.1 {status} {}\r\n", response.reason.unwrap_or_default());
    for field in response.headers.iter() {
        if is(field, "content-length") {
            let told = decimal(field.value)?;
            if length.replace(told).is_some_and(|before| before != told) {
                return None;
            }
            continue;
        } else if is(field, "transfer-encoding") {
            // Another coding would have to be undone, and nobody asked for one.
            if is_chunked || !field.value.eq_ignore_ascii_case(b"chunked") {
                return None;
            }
            is_chunked = true;
            continue;
        } else if ["connection", "keep-alive", "proxy-connection", "upgrade", "te"]
            .iter()
            .any(|name| is(field, name))
            || says(field.name.as_bytes())
        {
            continue;
        }
        has_date |= is(field, "date");
        push_field(output, field);
    }
    let body = match length {
        _ if is_bodiless => Length::Bytes(0),
        _ if is_chunked => Length::Chunked,
        Some(bytes) => Length::Bytes(bytes),
        None => Length::UntilClose,
    };
    // Of two lengths the chunks count.
    match length.filter(|_| !is_chunked && status != 204) {
        Some(bytes) => _ = write!(output, "content-length: {bytes}\r\n"),
        None if !is_bodiless => output.extend_from_slice(b"transfer-encoding: chunked\r\n"),
        None => {}
    }
    end(output, has_date, is_last);
    let is_kept = body != Length::UntilClose
        && !(is_chunked && length.is_some())
        && if response.version == Some(1) { !says(b"close") } else { says(b"keep-alive") };
    Some(ResponseHead { bytes: 0, status, body, is_kept })
}

fn decimal(value: &[u8]) -> Option<u64> {
    let is_number = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
    if is_number { std::str::from_utf8(value).ok()?.parse().ok() } else { None }
}

/// Writes an answer of our own.
pub(super) fn own(status: http::StatusCode, text: &str, is_head: bool, is_last: bool, output: &mut Vec<u8>) {
    output.clear();
    let _ = write!(output, "HTTP/1.1 {status}\r\ncontent-length: {}\r\n", text.len());
    end(output, false, is_last);
    if !is_head {
        output.extend_from_slice(text.as_bytes());
    }
}

/// What every header ends with.
fn end(output: &mut Vec<u8>, has_date: bool, is_last: bool) {
    if !has_date {
        push_date(output);
    }
    if is_last {
        output.extend_from_slice(b"connection: close\r\n");
    }
    output.extend_from_slice(b"\r\n");
}

/// Writes the time, which is put into words once a second.
fn push_date(output: &mut Vec<u8>) {
    thread_local! {
        static DATE: RefCell<(i64, String)> = const { RefCell::new((i64::MIN, String::new())) };
    }
    let now = SystemClock.now();
    DATE.with_borrow_mut(|(second, text)| {
        if *second != now.as_second() {
            *second = now.as_second();
            *text = DateTimePrinter::new().timestamp_to_rfc9110_string(&now).unwrap_or_default();
        }
        for part in ["date: ", text, "\r\n"] {
            output.extend_from_slice(part.as_bytes());
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer, and the header that the client gets, without its date.
    fn check(head: &str, is_head: bool) -> (ParsedResponse, String) {
        let mut output = Vec::new();
        let parsed = parse(head.as_bytes(), is_head, false, &mut output);
        let text = String::from_utf8(output).unwrap();
        let lines = text.lines().skip(1).filter(|line| !line.starts_with("date: ") && !line.is_empty());
        (parsed, lines.collect::<Vec<_>>().join(" | "))
    }

    #[test]
    fn where_bodies_end() {
        for (fields, is_head, body, is_kept, sent) in [
            ("content-length: 3\r\n", false, Length::Bytes(3), true, "content-length: 3"),
            ("content-length: 3\r\n", true, Length::Bytes(0), true, "content-length: 3"),
            (
                "Content-Length: 3\r\ncontent-length: 3\r\n",
                false,
                Length::Bytes(3),
                true,
                "content-length: 3",
            ),
            ("transfer-encoding: Chunked\r\n", false, Length::Chunked, true, "transfer-encoding: chunked"),
            (
                "content-length: 3\r\ntransfer-encoding: chunked\r\n",
                false,
                Length::Chunked,
                false,
                "transfer-encoding: chunked",
            ),
            ("X-A: B\r\n", false, Length::UntilClose, false, "x-a: B | transfer-encoding: chunked"),
            (
                "connection: x-hop, close\r\nx-hop: 1\r\nkeep-alive: 5\r\ncontent-length: 0\r\n",
                false,
                Length::Bytes(0),
                false,
                "content-length: 0",
            ),
        ] {
            let head = format!("HTTP/1.1 200 OK\r\n{fields}\r\n");
            let answer = ResponseHead { bytes: head.len(), status: 200, body, is_kept };
            assert_eq!(check(&head, is_head), (ParsedResponse::Head(answer), sent.to_owned()), "{head:?}");
        }
        let (none, _) = check("HTTP/1.1 204 X\r\n\r\n", false);
        assert!(matches!(
            none,
            ParsedResponse::Head(ResponseHead { body: Length::Bytes(0), is_kept: true, .. })
        ));
        let (old, _) = check("HTTP/1.0 200 OK\r\ncontent-length: 1\r\n\r\n", false);
        assert!(matches!(
            old,
            ParsedResponse::Head(ResponseHead { body: Length::Bytes(1), is_kept: false, .. })
        ));
    }

    #[test]
    fn what_is_no_answer() {
        for head in [
            "what?\r\n\r\n",
            "HTTP/1.1 101 X\r\nupgrade: x\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: +1\r\n\r\n",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, chunked\r\n\r\n",
            "HTTP/1.1 099 X\r\n\r\n",
        ] {
            assert_eq!(check(head, false).0, ParsedResponse::Broken, "{head:?}");
        }
        assert_eq!(check("HTTP/1.1 100 Continue\r\n\r\nHTTP", false).0, ParsedResponse::Interim(25));
        assert_eq!(check("HTTP/1.1 200 OK\r\ncontent-le", false).0, ParsedResponse::Partial);
    }
}
