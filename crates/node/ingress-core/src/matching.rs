//! Match conditions of a rule other than host and path.

use crate::error::RuleError;
use http::{HeaderMap, HeaderName, Method};
use regex_automata::meta::{Config, Regex};
use regex_automata::util::syntax;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Memory that one regular expression may take, as it is and reversed.
const REGEX_BYTES_MAX: usize = 64 << 10;
/// What may be remembered of texts that it was compared with, for each thread that does so.
const REGEX_CACHE_BYTES_MAX: usize = 64 << 10;

type Expressions = BTreeMap<Box<str>, Weak<Regex>>;

/// The regular expressions that tables have. A new table takes over those of the one before it, since compiling them takes
/// longer than all else.
static EXPRESSIONS: Mutex<Expressions> = Mutex::new(BTreeMap::new());

fn expressions() -> MutexGuard<'static, Expressions> {
    EXPRESSIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Header fields, in whatever form a proxy has them.
pub trait Fields: std::fmt::Debug {
    /// Whether one of that name has a value that fits. Values that are more than ASCII text fit nothing.
    fn any(&self, name: &HeaderName, fits: &dyn Fn(&str) -> bool) -> bool;
}

impl Fields for HeaderMap {
    fn any(&self, name: &HeaderName, fits: &dyn Fn(&str) -> bool) -> bool {
        self.get_all(name).iter().any(|value| value.to_str().is_ok_and(fits))
    }
}

/// The parts of a request that decide where it goes.
#[derive(Debug, Clone, Copy)]
pub struct Head<'a> {
    /// Host in lower case, without a port.
    pub host: &'a str,
    /// The path as received.
    pub path: &'a str,
    /// The query string.
    pub query: Option<&'a str>,
    /// Method.
    pub method: &'a Method,
    /// Header fields.
    pub headers: &'a dyn Fields,
}

/// A text to be met.
#[derive(Debug)]
pub(crate) enum Text {
    Exact(Box<str>),
    Like(Arc<Regex>),
}

impl Text {
    /// From the API's pair of `type` and `value`.
    pub(crate) fn new(kind: Option<&str>, value: &str) -> Result<Self, RuleError> {
        match kind {
            None | Some("Exact") => Ok(Self::Exact(value.into())),
            Some("RegularExpression") => regex(value).map(Self::Like),
            Some(other) => Err(RuleError::MatchType(other.to_owned())),
        }
    }

    fn fits(&self, text: &str) -> bool {
        match self {
            Self::Exact(wanted) => **wanted == *text,
            Self::Like(regex) => regex.is_match(text),
        }
    }
}

/// A regular expression for a whole text. As with RE2, which others use, `\w`, `\d` and `\s` stand for ASCII: all letters of
/// Unicode take far more memory. Only an expression that ASCII is not enough for gets them.
pub(crate) fn regex(text: &str) -> Result<Arc<Regex>, RuleError> {
    if let Some(known) = expressions().get(text).and_then(Weak::upgrade) {
        return Ok(known);
    }
    // The other engine that is made ahead has a limit of its own, of a megabyte.
    let config = Config::new()
        .nfa_size_limit(Some(REGEX_BYTES_MAX))
        .hybrid_cache_capacity(REGEX_CACHE_BYTES_MAX)
        .onepass(false);
    let build = |unicode| {
        let syntax = syntax::Config::new().unicode(unicode).utf8(false);
        Regex::builder().configure(config.clone()).syntax(syntax).build(&format!("^(?:{text})$"))
    };
    let built = build(false).or_else(|error| match error.size_limit() {
        Some(_) => Err(error),
        None => build(true),
    });
    let regex = Arc::new(built.map_err(|error| match error.size_limit() {
        Some(_) => RuleError::RegexTooLarge(text.to_owned()),
        None => RuleError::InvalidRegex(text.to_owned()),
    })?);
    expressions().insert(text.into(), Arc::downgrade(&regex));
    Ok(regex)
}

/// Forgets the regular expressions that no table has any more.
pub(crate) fn tidy() {
    expressions().retain(|_, regex| regex.strong_count() > 0);
}

/// Conditions that all have to hold.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    pub(crate) method: Option<Method>,
    pub(crate) headers: Vec<(HeaderName, Text)>,
    pub(crate) query: Vec<(String, Text)>,
}

/// More specific conditions come first.
pub(crate) type Weight = (bool, Reverse<usize>, Reverse<usize>);

impl Conditions {
    pub(crate) fn weight(&self) -> Weight {
        (self.method.is_none(), Reverse(self.headers.len()), Reverse(self.query.len()))
    }

    pub(crate) fn hold(&self, head: &Head<'_>) -> bool {
        self.method.as_ref().is_none_or(|method| method == head.method)
            && self.headers.iter().all(|(name, wanted)| head.headers.any(name, &|value| wanted.fits(value)))
            && self.query.iter().all(|(name, wanted)| {
                // Of a parameter that is there several times the first counts.
                let mut pairs = url::form_urlencoded::parse(head.query.unwrap_or_default().as_bytes());
                pairs.find(|(key, _)| key == name).is_some_and(|(_, value)| wanted.fits(&value))
            })
    }
}
