//! Parses the values of literals.

/// Decodes a string or bytes literal, given with its prefix and quotes.
pub(super) fn text(written: &str, is_bytes: bool) -> Result<Vec<u8>, &'static str> {
    let quoted = written.trim_start_matches(['b', 'B', 'r', 'R']);
    let is_raw = written[..written.len() - quoted.len()].contains(['r', 'R']);
    let marks =
        if quoted.len() >= 6 && (quoted.starts_with("\"\"\"") || quoted.starts_with("'''")) { 3 } else { 1 };
    let inner = &quoted[marks..quoted.len() - marks];
    let inner = inner.replace("\r\n", "\n").replace('\r', "\n");
    if is_raw || !inner.contains('\\') {
        return Ok(inner.into_bytes());
    }
    let mut out = Vec::with_capacity(inner.len());
    let mut rest = &*inner;
    while let Some(start) = rest.find('\\') {
        out.extend_from_slice(&rest.as_bytes()[..start]);
        let escaped = &rest[start + 1..];
        let first = escaped.as_bytes().first().copied().unwrap_or_default();
        let (skipped, digits, radix) = match first {
            b'x' | b'X' => (1, 2, 16),
            b'u' => (1, 4, 16),
            b'U' => (1, 8, 16),
            b'0'..=b'3' => (0, 3, 8),
            _ => {
                out.push(plain(first));
                rest = &escaped[1..];
                continue;
            }
        };
        let number = &escaped[skipped..skipped + digits];
        let code = u32::from_str_radix(number, radix).map_err(|_| "unable to unescape string")?;
        if !is_bytes {
            let c = char::from_u32(code).ok_or("invalid unicode code point")?;
            out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        } else if digits > 3 {
            return Err("unable to unescape string");
        } else {
            out.push(code as u8);
        }
        rest = &escaped[skipped + digits..];
    }
    out.extend_from_slice(rest.as_bytes());
    Ok(out)
}

fn plain(escaped: u8) -> u8 {
    match escaped {
        b'a' => 7,
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 11,
        other => other,
    }
}

/// Parses an unsigned decimal or `0x…` literal that fits `i128`.
pub(super) fn whole(written: &str) -> Option<i128> {
    match written.strip_prefix("0x") {
        Some(hex) => i128::from_str_radix(hex, 16).ok(),
        None => written.parse().ok(),
    }
}
