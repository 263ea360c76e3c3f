//! Parses the env files that `fileKeyRef` reads (KEP-3721): lines of the form `KEY='value'`.
//!
//! The format is a subset of POSIX shell syntax, so a shell reads the same values. A value is single-quoted, literal,
//! and may span lines. Blank lines and lines that begin with `#` are ignored. The first assignment of a key wins, and
//! parsing stops there.

/// Whitespace that may surround an assignment.
const BLANKS: [char; 2] = [' ', '\t'];

/// A syntax error in an env file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid environment variable format at line {line}: {what}")]
pub struct Fault {
    /// The line, counted from one.
    pub line: usize,
    /// The description of the error.
    pub what: &'static str,
}

/// The value of `key` in an env file, if it is set.
///
/// # Errors
/// A line up to and including the key's is malformed.
pub fn value(text: &str, key: &str) -> Result<Option<String>, Fault> {
    let mut lines = text.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let fault = |what| Fault { line: number, what };
        let line = line.trim_start_matches(BLANKS);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, rest) = line.split_once('=').ok_or_else(|| fault("missing '='"))?;
        if name.is_empty() {
            return Err(fault("empty variable name"));
        }
        if name.ends_with(BLANKS) {
            return Err(fault("whitespace before '=' is not allowed"));
        }
        let after = rest.trim_start_matches(BLANKS);
        let found = if after.len() == rest.len() {
            quoted(rest, lines.by_ref().map(|(line, _)| line)).map_err(fault)?
        } else if after.is_empty() || after.starts_with('#') {
            // As in a shell, whitespace ends the assignment.
            String::new()
        } else {
            return Err(fault("unexpected content after whitespace following '='"));
        };
        if name == key {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// A single-quoted value, which may span several lines.
fn quoted<'a>(first: &'a str, mut more: impl Iterator<Item = &'a str>) -> Result<String, &'static str> {
    let mut rest = first.strip_prefix('\'').ok_or("value must be enclosed in single quotes")?;
    let mut value = String::new();
    loop {
        let Some((last, after)) = rest.split_once('\'') else {
            value.push_str(rest);
            value.push('\n');
            rest = more.next().ok_or("unclosed single quote")?;
            continue;
        };
        value.push_str(last);
        // Without a blank before it, `#` is no comment but part of the value.
        let comment = after.starts_with(BLANKS) && after.trim_start_matches(BLANKS).starts_with('#');
        return match after.trim_start_matches(BLANKS).is_empty() || comment {
            true => Ok(value),
            false => Err("unexpected content after closing quote"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, key: &str) -> String {
        match value(text, key) {
            Ok(Some(value)) => format!("{value:?}"),
            Ok(None) => "none".into(),
            Err(fault) => fault.to_string().replace("invalid environment variable format at ", ""),
        }
    }

    #[test]
    fn env_file_values_parse_as_in_a_shell() {
        let text = "# comment\n\n  A='a b' # why\nTWO='one # not a comment\n\n  $HOME \\n'\r\nE=''\nB= # none\nA='late'\n";
        assert_eq!(read(text, "A"), r#""a b""#);
        assert_eq!(read(text, "TWO"), r#""one # not a comment\n\n  $HOME \\n""#);
        assert_eq!(read(text, "E"), r#""""#);
        assert_eq!(read(text, "B"), r#""""#);
        assert_eq!(read(text, "a"), "none");
    }

    #[test]
    fn syntax_errors_are_reported_only_up_to_the_requested_key() {
        for (text, want) in [
            ("A='1'\nB\n", "line 2: missing '='"),
            ("='1'", "line 1: empty variable name"),
            ("B ='1'", "line 1: whitespace before '=' is not allowed"),
            ("B= '1'", "line 1: unexpected content after whitespace following '='"),
            ("B=1", "line 1: value must be enclosed in single quotes"),
            ("B=\"1\"", "line 1: value must be enclosed in single quotes"),
            ("B='1''2'", "line 1: unexpected content after closing quote"),
            ("B='1'#2", "line 1: unexpected content after closing quote"),
            ("\nB='1\n2\n", "line 2: unclosed single quote"),
            ("KEY='1'\nB\n", "\"1\""),
        ] {
            assert_eq!(read(text, "KEY"), want, "{text:?}");
        }
    }
}
