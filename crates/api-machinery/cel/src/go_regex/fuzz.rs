//! Fuzz target for patterns and the texts that they match. See fuzz/README.md.

use isopod_fuzzing::Target;
use regex_automata::meta;
use regex_syntax::hir::Look;

use crate::go_regex::{Expression, Regex, translate};

/// All fuzz targets of this module.
pub const TARGETS: &[Target] = &[("regexes", regexes, seeds)];

/// Larger patterns are only parsed, since compiling them would take most of the time.
const REFERENCE_BYTES_MAX: usize = 100 << 10;

/// Reads a pattern, a line break and a text. Matching by the pattern's alphabet must agree with matching UTF-8.
fn regexes(data: &[u8]) {
    let data = String::from_utf8_lossy(data);
    let (pattern, text) = data.split_once('\n').unwrap_or((&data, ""));
    if !text.contains(r"\E") && text.len() <= 100 {
        let quoted = Regex::new(&format!(r"^\Q{text}\E$")).expect("a quoted text is a pattern");
        assert!(quoted.is_match(text), "{text:?} matches itself");
    }
    if Expression::parse_leniently(pattern).is_err() {
        return;
    }
    let hir = regex_syntax::parse(&translate::translate(pattern).text).expect("it was parsed before");
    let config = meta::Config::new().nfa_size_limit(Some(REFERENCE_BYTES_MAX));
    let Ok(reference) = meta::Builder::new().configure(config).build_from_hir(&hir) else { return };
    let Ok(regex) = Regex::new(pattern) else { return };
    // In UTF-8, `\B` also holds between the bytes of one character.
    if text.is_ascii() || !hir.properties().look_set().contains(Look::WordAsciiNegate) {
        assert_eq!(regex.is_match(text), reference.is_match(text), "{pattern:?} on {text:?}");
    }
    let mut haystack = regex.encoder.haystack(text);
    let found: Vec<_> = regex.engine.find_iter(haystack.bytes()).collect();
    let length: usize = found.iter().map(|found| haystack.text(found.start(), found.end()).len()).sum();
    assert!(length <= text.len(), "matches do not overlap");
}

fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        (r"^[\w-.]+\d{2,3}$", "a-b.12"),
        (r"[^[:alpha:]é-ü]*?\s|\bä\B", "Größe ä"),
        (r"(?i)(?P<x>ä.)\Qa.b\E+", "Ä世a.bb"),
        (r"\p{Greek}\P{^Han}[\000-\177]\x{43}\101", "α世aCA"),
        (r"(?s:a{,2}|[]a-]|(?m)^$)\z", "a{,2}"),
    ];
    seeds.map(|(pattern, text)| format!("{pattern}\n{text}").into_bytes()).into()
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzzed_patterns_do_not_panic() {
        isopod_fuzzing::run_mutations(super::TARGETS, "regexes", 700);
    }
}
