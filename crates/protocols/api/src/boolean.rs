//! Booleans in flags, annotations and options, in Go's syntax.

/// Parses a boolean as Go's `strconv.ParseBool` does.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_spellings_of_go_are_booleans() {
        assert_eq!(["1", "t", "T", "true", "True", "TRUE"].map(parse_bool), [Some(true); 6]);
        assert_eq!(["0", "f", "F", "false", "False", "FALSE"].map(parse_bool), [Some(false); 6]);
        assert_eq!(["", "yes", "tRUE", " true"].map(parse_bool), [None; 4]);
    }
}
