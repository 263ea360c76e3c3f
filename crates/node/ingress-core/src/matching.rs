//! Match conditions of a rule other than host and path.

use crate::error::RuleError;
use http::{HeaderMap, HeaderName, Method};
use regex_automata::meta::{Config, Regex};
use regex_automata::util::syntax;
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Memory limit of a compiled regular expression, forward and reverse.
const REGEX_BYTES_MAX: usize = 64 << 10;
/// Size limit of a regular expression's lazy DFA cache, per thread.
const REGEX_CACHE_BYTES_MAX: usize = 64 << 10;

type Expressions = BTreeMap<Box<str>, Weak<Regex>>;

/// The compiled regular expressions in use. A new table reuses those of the previous one, since compiling them
/// dominates the cost of a rebuild.
static EXPRESSIONS: Mutex<Expressions> = Mutex::new(BTreeMap::new());

fn expressions() -> MutexGuard<'static, Expressions> {
    EXPRESSIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Header fields, independent of the proxy's representation.
pub trait Fields: std::fmt::Debug {
    /// Whether any value of the header satisfies `fits`. Non-ASCII values never match.
    fn any(&self, name: &HeaderName, fits: &dyn Fn(&str) -> bool) -> bool;
    /// Visits the values of the header in order.
    fn each(&self, name: &HeaderName, visit: &mut dyn FnMut(&[u8]));
}

impl Fields for HeaderMap {
    fn any(&self, name: &HeaderName, fits: &dyn Fn(&str) -> bool) -> bool {
        self.get_all(name).iter().any(|value| value.to_str().is_ok_and(fits))
    }

    fn each(&self, name: &HeaderName, visit: &mut dyn FnMut(&[u8])) {
        self.get_all(name).iter().for_each(|value| visit(value.as_bytes()));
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

impl<'a> Head<'a> {
    /// The host as a URL has it: an IPv6 address is in brackets.
    pub(crate) fn url_host(&self) -> Cow<'a, str> {
        isopod_api::host_port::bracketed(self.host)
    }

    /// The path with the query.
    pub(crate) fn target(&self) -> String {
        self.query.map_or_else(|| self.path.to_owned(), |query| format!("{}?{query}", self.path))
    }
}

/// An exact or regular expression match on a string.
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

/// Compiles a regular expression that must match the whole string. As in RE2, which other implementations use, `\w`,
/// `\d` and `\s` are ASCII classes, since Unicode classes take far more memory. Unicode is enabled only for expressions
/// that need it.
pub(crate) fn regex(text: &str) -> Result<Arc<Regex>, RuleError> {
    if let Some(known) = expressions().get(text).and_then(Weak::upgrade) {
        return Ok(known);
    }
    // The one-pass DFA is disabled because it has its own limit of 1 MB.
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

/// Drops the cache entries of regular expressions that no table uses.
pub(crate) fn prune_regex_cache() {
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
                // For a repeated query parameter, the first value counts.
                let mut pairs = url::form_urlencoded::parse(head.query.unwrap_or_default().as_bytes());
                pairs.find(|(key, _)| key == name).is_some_and(|(_, value)| wanted.fits(&value))
            })
    }
}
