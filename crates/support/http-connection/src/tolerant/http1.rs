//! Finds the heads in a stream of HTTP/1 messages, and has their [`lines`] repaired.
//!
//! hyper alone decides where a message ends. This follows the same framing, and leaves the rest of the connection
//! unchanged at the first doubt.

use super::lines::{self, Line, is_token, without_return};
use super::{Dialect, Step};

const CONNECT: &[u8] = b"CONNECT ";

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Method,
    Target,
    Status,
    Fields,
    /// The bytes that are left of a body or chunk.
    Data(u64),
    ChunkSize,
    ChunkEnd,
    Trailers,
}

/// What follows a head.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Content {
    Bytes(u64),
    Chunks,
    /// The final response, after an interim one.
    Response,
    /// Another protocol, or the body of a response.
    Opaque,
}

/// The position in the messages of a connection.
pub(super) struct Messages {
    state: State,
    content: Content,
    dialect: Dialect,
    is_response: bool,
    /// The bytes of an incomplete line that are known to have no line feed.
    searched: usize,
}

impl Messages {
    pub(super) fn requests(dialect: Dialect) -> Self {
        Self { state: State::Method, content: Content::Bytes(0), dialect, is_response: false, searched: 0 }
    }

    /// The response to one request.
    pub(super) fn response() -> Self {
        Self { state: State::Status, is_response: true, ..Self::requests(Dialect::Nginx) }
    }

    pub(super) fn is_between_requests(&self) -> bool {
        self.state == State::Method
    }

    /// `input` is not empty.
    pub(super) fn step(&mut self, input: &[u8]) -> Step {
        match self.state {
            State::Method => return self.method(input),
            State::Data(left) => {
                let count = input.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                self.state = match left - count as u64 {
                    0 if self.content == Content::Chunks => State::ChunkEnd,
                    0 => self.next_request(),
                    left => State::Data(left),
                };
                return Step::Pass(count);
            }
            State::Status if !matches!(input[0], b'H' | b'\r' | b'\n') => return Step::Invalid,
            _ => {}
        }
        let Some(end) = memchr::memchr(b'\n', &input[self.searched..]) else {
            self.searched = input.len();
            return Step::Incomplete;
        };
        let line = &input[..std::mem::take(&mut self.searched) + end];
        let judged = match self.state {
            State::Target => {
                self.state = State::Fields;
                lines::request(line, self.dialect)
            }
            State::Status if without_return(line).is_empty() => Line::Valid,
            State::Status => {
                let (judged, is_interim) = lines::status(line);
                self.content = if is_interim { Content::Response } else { Content::Opaque };
                self.state = State::Fields;
                judged
            }
            State::Fields if without_return(line).is_empty() => {
                self.state = match self.content {
                    Content::Bytes(0) => State::Method,
                    Content::Bytes(count) => State::Data(count),
                    Content::Chunks => State::ChunkSize,
                    Content::Response => State::Status,
                    Content::Opaque => return Step::Opaque,
                };
                Line::Valid
            }
            State::Fields => self.field(line),
            _ => self.chunk_line(line).unwrap_or(Line::Invalid),
        };
        match judged {
            Line::Valid => Step::Pass(line.len() + 1),
            Line::Repaired(lines) => Step::Replace(line.len() + 1, lines),
            Line::Invalid => Step::Invalid,
        }
    }

    fn next_request(&mut self) -> State {
        self.content = Content::Bytes(0);
        State::Method
    }

    /// The method is passed on at once, so that hyper starts its timeout and refuses what is not HTTP.
    fn method(&mut self, input: &[u8]) -> Step {
        if input.starts_with(CONNECT) {
            self.content = Content::Opaque;
        } else if CONNECT.starts_with(input) {
            return Step::Incomplete;
        }
        match input.iter().position(|byte| !is_token(*byte)).map(|at| (at, input[at])) {
            None => Step::Pass(input.len()),
            Some((at, b' ')) => {
                self.state = State::Target;
                Step::Pass(at + 1)
            }
            Some((0, b'\r' | b'\n')) => Step::Pass(1),
            Some(_) => Step::Invalid,
        }
    }

    fn field(&mut self, line: &[u8]) -> Line {
        let parts = lines::name_and_value(without_return(line));
        let is_upgrade = |name: &[u8]| name.eq_ignore_ascii_case(b"upgrade");
        // No server here upgrades to h2c, which some clients offer with every request.
        if parts.is_some_and(|(name, value)| is_upgrade(name) && value.trim_ascii() != b"h2c")
            && !self.is_response
        {
            self.content = Content::Opaque;
        }
        let Some((name, value)) =
            parts.filter(|(name, value)| lines::is_usual(name, value, self.is_response))
        else {
            return if self.dialect == Dialect::Nginx {
                lines::field(line, self.is_response)
            } else {
                Line::Invalid
            };
        };
        if let Content::Bytes(_) = self.content {
            if name.eq_ignore_ascii_case(b"transfer-encoding") {
                self.content = Content::Chunks;
            } else if name.eq_ignore_ascii_case(b"content-length") {
                let Some(length) = number(value.trim_ascii(), 10) else { return Line::Invalid };
                self.content = Content::Bytes(length);
            }
        }
        Line::Valid
    }

    fn chunk_line(&mut self, line: &[u8]) -> Option<Line> {
        let line = line.strip_suffix(b"\r").filter(|line| !line.contains(&b'\r'))?;
        self.state = match (self.state, line) {
            (State::ChunkEnd, []) => State::ChunkSize,
            (State::Trailers, []) => self.next_request(),
            (State::Trailers, _) => State::Trailers,
            (State::ChunkSize, _) => {
                match number(line.split(|byte| *byte == b';').next()?.trim_ascii_end(), 16)? {
                    0 => State::Trailers,
                    size => State::Data(size),
                }
            }
            _ => return None,
        };
        Some(Line::Valid)
    }
}

fn number(digits: &[u8], radix: u32) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?, radix).ok()
}
