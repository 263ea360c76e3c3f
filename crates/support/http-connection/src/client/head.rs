//! Rewrites the head of a response that Go's `http.ReadResponse` accepts and hyper refuses or reads differently.
//!
//! What Go refuses is left as it is, for hyper to refuse. Nothing is added that changes where the body ends, and the
//! connection is not reused after a repair, so a sloppy response cannot be taken for two.

/// The status line of a response.
pub(super) struct StatusLine<'a> {
    version: (u8, u8),
    pub(super) code: &'a [u8],
    /// Whether hyper reads the line as it is.
    is_regular: bool,
}

impl<'a> StatusLine<'a> {
    /// Parses the first line of `head`.
    pub(super) fn parse(head: &'a [u8]) -> Option<Self> {
        let line = lines(head).next()?;
        let [major @ b'0'..=b'9', b'.', minor @ b'0'..=b'9', b' ', rest @ ..] =
            line.strip_prefix(b"HTTP/")?
        else {
            return None;
        };
        let spaces = rest.iter().take_while(|byte| **byte == b' ').count();
        let (code, reason) = rest[spaces..].split_at_checked(3)?;
        if !code.iter().all(u8::is_ascii_digit) || reason.first().is_some_and(|byte| *byte != b' ') {
            return None;
        }
        let version = (major - b'0', minor - b'0');
        let is_text = reason.iter().all(|byte| *byte == b'\t' || !byte.is_ascii_control());
        Some(Self { version, code, is_regular: matches!(version, (1, 0 | 1)) && spaces == 0 && is_text })
    }

    /// Whether another head follows this one.
    pub(super) fn is_interim(&self) -> bool {
        self.code[0] == b'1' && self.code != b"101"
    }
}

/// The lines of a head, without their ends.
fn lines(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    head.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line))
}

/// The length of the head at the start of `bytes`, if it is complete. No head ends within the first `searched` bytes.
pub(super) fn length(bytes: &[u8], searched: usize) -> Option<usize> {
    let ends = |end: &usize| bytes[..*end].ends_with(b"\n\n") || bytes[..*end].ends_with(b"\n\r\n");
    (searched + 1..=bytes.len()).filter(|end| bytes[end - 1] == b'\n').find(ends)
}

/// The name of a header line; empty if it has no colon.
fn name(field: &[u8]) -> &[u8] {
    &field[..field.iter().position(|byte| *byte == b':').unwrap_or(0)]
}

/// Go accepts a name with spaces, such as `Content-Length :`, as a header that nobody asks for.
fn has_spaces(name: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b" !#$%&'*+-.^_`|~".contains(byte);
    name.contains(&b' ') && !name.starts_with(b" ") && name.iter().all(is_allowed)
}

/// The head as hyper must get it, unless that is how it is.
pub(super) fn repair(status: &StatusLine<'_>, head: &[u8]) -> Option<Vec<u8>> {
    let mut is_changed = !status.is_regular;
    let mut fields: Vec<Vec<u8>> = Vec::new();
    for line in lines(head).skip(1).take_while(|line| !line.is_empty()) {
        match fields.last_mut() {
            Some(field) if matches!(line[0], b' ' | b'\t') => {
                field.truncate(field.trim_ascii_end().len());
                field.push(b' ');
                field.extend_from_slice(line.trim_ascii());
                is_changed = true;
            }
            _ => fields.push(line.to_vec()),
        }
    }
    let is = |field: &[u8], wanted: &str| name(field).eq_ignore_ascii_case(wanted.as_bytes());
    let is_current = status.version >= (1, 1);
    let is_encoded = fields.iter().any(|field| is(field, "transfer-encoding"));
    // HTTP/1.0 has no transfer codings. Where there is one, the length is void, and a proxy must not pass it on.
    let void = if is_current { "content-length" } else { "transfer-encoding" };
    let count = fields.len();
    fields.retain(|field| !(has_spaces(name(field)) || (is_encoded && is(field, void))));
    if !is_changed && fields.len() == count {
        return None;
    }
    let version: &[u8] = if is_current { b"HTTP/1.1 " } else { b"HTTP/1.0 " };
    let mut repaired = [version, status.code, b"\r\n"].concat();
    for field in fields {
        repaired.extend(field);
        repaired.extend(b"\r\n");
    }
    if status.code[0] != b'1' {
        repaired.extend(b"Connection: close\r\n");
    }
    repaired.extend(b"\r\n");
    Some(repaired)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repaired(head: &str) -> Option<String> {
        let status = StatusLine::parse(head.as_bytes())?;
        repair(&status, head.as_bytes()).map(|head| String::from_utf8(head).unwrap())
    }

    #[test]
    fn a_repaired_head_has_one_framing_and_ends_the_connection() {
        assert_eq!(repaired("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n"), None);
        assert_eq!(
            repaired("HTTP/1.1 200 OK\nContent-Length: 1\nTransfer-Encoding: chunked\n\n").unwrap(),
            "HTTP/1.1 200\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n"
        );
        assert_eq!(
            repaired("HTTP/1.1  101 Go\r\nConnection:\r\n upgrade\r\n\r\n").unwrap(),
            "HTTP/1.1 101\r\nConnection: upgrade\r\n\r\n"
        );
    }

    #[test]
    fn the_end_of_a_head_is_found_across_reads() {
        let bytes = b"HTTP/1.1 200\r\n\r\nbody\n\n";
        for searched in 0..16 {
            assert_eq!((length(&bytes[..searched], 0), length(bytes, searched)), (None, Some(16)));
        }
    }
}
