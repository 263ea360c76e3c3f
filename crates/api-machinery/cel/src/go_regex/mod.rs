//! Regular expressions in the syntax of Go's `regexp`, as CRD schemas and CEL use them.
//!
//! A pattern that Go accepts means the same here, unless a repetition directly follows a flag group, as in `a(?i)*`.
//! Syntax that only Rust's engine has, such as `\p{Alphabetic}`, is accepted too, because stored CRDs may use it.

mod alphabet;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod translate;

use regex_automata::meta;
use regex_syntax::ParserBuilder;
use regex_syntax::ast::ErrorKind;
use regex_syntax::hir::Hir;

use alphabet::Alphabet;
pub use alphabet::Haystack;

/// Maximum size of a compiled [`Regex`], in bytes. Some short patterns would take gigabytes.
const REGEX_BYTES_MAX: usize = 10 << 20;
/// Maximum number of classes such as `\pL`, each of which takes kilobytes once it is parsed. Go allows about as many.
const UNICODE_CLASSES_MAX: usize = 25_000;

/// Why a pattern does not compile. The messages are Go's, except for `Other`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// As in `a**`.
    #[error("invalid nested repetition operator: `{0}`")]
    NestedRepetition(String),
    /// As in `a)`.
    #[error("unexpected ): `{0}`")]
    UnopenedGroup(String),
    /// As in `(a`.
    #[error("missing closing ): `{0}`")]
    UnclosedGroup(String),
    /// As in `[a`.
    #[error("missing closing ]: `{0}`")]
    UnclosedClass(String),
    /// Any other syntax error, or a pattern that is too large.
    #[error("{0}")]
    Other(String),
}

/// A parsed pattern, for any engine of `regex-automata`.
#[derive(Debug)]
pub struct Expression {
    /// What to compile. It matches the bytes of a [`Haystack`], which need not be UTF-8.
    pub hir: Hir,
    /// Prepares texts for it.
    pub encoder: Encoder,
    /// Go refuses a repetition that directly follows another.
    nested_repetition: Option<String>,
}

/// Turns a text into the bytes that an [`Expression`] matches.
#[derive(Debug)]
pub struct Encoder(Option<Alphabet>);

impl Encoder {
    /// The text as the expression sees it. ASCII is not copied.
    pub fn haystack<'t>(&self, text: &'t str) -> Haystack<'t> {
        Haystack::new(text, self.0.as_ref())
    }

    /// Whether haystacks are UTF-8, so that an empty match must not split a character.
    pub fn is_utf8(&self) -> bool {
        self.0.is_none()
    }
}

impl Expression {
    /// Parses a pattern.
    pub fn parse(pattern: &str) -> Result<Self, Error> {
        match Self::parse_leniently(pattern)? {
            Self { nested_repetition: Some(operators), .. } => Err(Error::NestedRepetition(operators)),
            expression => Ok(expression),
        }
    }

    fn parse_leniently(pattern: &str) -> Result<Self, Error> {
        let translate::Translation { text, nested_repetition, unicode_classes } =
            translate::translate(pattern);
        if unicode_classes > UNICODE_CLASSES_MAX {
            return Err(Error::Other("expression too large".to_owned()));
        }
        let hir = ParserBuilder::new().build().parse(&text).map_err(|error| match error {
            regex_syntax::Error::Parse(error) => match error.kind() {
                ErrorKind::GroupUnopened => Error::UnopenedGroup(pattern.to_owned()),
                ErrorKind::GroupUnclosed => Error::UnclosedGroup(pattern.to_owned()),
                ErrorKind::ClassUnclosed => Error::UnclosedClass(pattern.to_owned()),
                other => Error::Other(other.to_string()),
            },
            regex_syntax::Error::Translate(error) => Error::Other(error.kind().to_string()),
            other => Error::Other(other.to_string()),
        })?;
        let alphabet = Alphabet::of(&hir);
        let hir = alphabet.as_ref().map(|alphabet| alphabet.rewrite(&hir)).unwrap_or(hir);
        Ok(Self { hir, encoder: Encoder(alphabet), nested_repetition })
    }
}

/// A compiled pattern that always gives an answer, in time linear in the text.
#[derive(Debug)]
pub struct Regex {
    engine: meta::Regex,
    encoder: Encoder,
}

impl Regex {
    /// Compiles a pattern. Nested repetitions are accepted, because stored CRDs may have them.
    pub fn new(pattern: &str) -> Result<Self, Error> {
        let Expression { hir, encoder, .. } = Expression::parse_leniently(pattern)?;
        let config = meta::Config::new().nfa_size_limit(Some(REGEX_BYTES_MAX)).utf8_empty(encoder.is_utf8());
        let engine = meta::Builder::new().configure(config).build_from_hir(&hir);
        let too_large = |_| Error::Other(format!("the expression needs more than {REGEX_BYTES_MAX} bytes"));
        Ok(Self { engine: engine.map_err(too_large)?, encoder })
    }

    /// Whether the text contains a match.
    pub fn is_match(&self, text: &str) -> bool {
        self.engine.is_match(self.encoder.haystack(text).bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checked with Go 1.26.
    #[test]
    fn patterns_match_as_in_go() {
        for (pattern, good, bad) in [
            (r"^\d+$", "12", "١٢"),
            (r"^[\d.]+$", "1.2", "a"),
            (r"^\w+$", "a_1", "é"),
            (r"^[^[]+$", "ab", "a["),
            (r"^[]a]+$", "]a", "b"),
            (r"^[a&&b]+$", "a&b", "c"),
            (r"^[+--]+$", "+,-", "a"),
            (r"^a{$", "a{", "a"),
            (r"^a{01}$", "a{01}", "a"),
            (r"^a{,2}$", "a{,2}", "a"),
            (r"^a{2,3}$", "aaa", "a"),
            (r"^\/a\<\_\ $", "/a<_ ", "a"),
            (r"^[[:alpha:]]+$", "ab", "1"),
            (r"^[[:^alpha:]]+$", "1é", "a"),
            (r"^\S+$", "a\u{b}", " "),
            (r"\bfoo\b", "éfoo", "afoo"),
            (r"a\B", "ab", "aé"),
            (r"^(a+?b*)+$", "aab", "b"),
            (r"^[\w-.]+$", "a-b.c", "a/b"),
            (r"^[\w-_]+$", "a-b", "a.b"),
            (r"^\Qa.b\E+$", "a.bb", "axb"),
            (r"^\Q(a", "(a", "a"),
            (r"^[\000-\177]+$", "abc", "é"),
            (r"^\101\x42\x{43}$", "ABC", "abc"),
            (r"^\p{Greek}\pL$", "αé", "aa"),
            (r"^\p{^Greek}$", "a", "α"),
            (r"^\P{^Greek}$", "α", "a"),
            (r"(?i)^ä.$", "Ä世", "ä\n"),
            (r"^(?P<x>a)(?P<x>b)(?<1>c)$", "abc", "ab"),
            (r"^[\p{L}\p{N}\p{Z}_.:/=+\-@]{1,1000}$", "Größe 世界 ١", "a€"),
        ] {
            let regex = Regex::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert!(regex.is_match(good), "{pattern} {good}");
            assert!(!regex.is_match(bad), "{pattern} {bad}");
        }
    }

    #[test]
    fn a_long_pattern_of_unterminated_names_is_translated_whole() {
        for name in ["[[:", r"\x{", r"\p{"] {
            let translated = translate::translate(&(name.repeat(1 << 19) + "end"));
            assert!(translated.text.len() >= 3 << 19, "{name}");
        }
    }

    #[test]
    fn errors_name_their_cause() {
        for (pattern, why) in [
            ("(a", "missing closing ): `(a`"),
            ("a)", "unexpected ): `a)`"),
            ("[a", "missing closing ]: `[a`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a{2}??+", "invalid nested repetition operator: `{2}??`"),
        ] {
            assert_eq!(Expression::parse(pattern).expect_err(pattern).to_string(), why);
        }
        assert!(Regex::new(&format!("{}x{}", "(".repeat(10), "{1000})".repeat(10))).is_err(), "too large");
    }

    #[test]
    fn a_pattern_with_more_distinct_characters_than_bytes_matches_utf8() {
        let word: String = ('\u{4e00}'..).take(200).collect();
        let regex = Regex::new(&format!("^{word}.$")).unwrap();
        assert!(regex.encoder.is_utf8());
        assert!(regex.is_match(&format!("{word}é")));
        assert!(!regex.is_match(&word));
    }

    #[test]
    fn a_pattern_with_too_many_unicode_classes_is_refused() {
        let error = Expression::parse(&r"\p{Zl}".repeat(25_001)).err().map(|error| error.to_string());
        assert_eq!(error.as_deref(), Some("expression too large"));
    }
}
