//! Why a rule of an HTTPRoute or GRPCRoute cannot be served.

/// An invalid or unsupported part of a rule. The text becomes the message of a route condition.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuleError {
    #[error("{0:?} is not a valid header name")]
    HeaderName(String),
    #[error("{0:?} is not a valid header value")]
    HeaderValue(String),
    #[error("invalid HTTP method")]
    Method(#[from] http::method::InvalidMethod),
    #[error("type {0} is not supported")]
    MatchType(String),
    #[error("path type {0} is not supported")]
    PathType(String),
    #[error("method type {0} is not supported")]
    MethodType(String),
    #[error("{0:?} is not a valid regular expression")]
    InvalidRegex(String),
    #[error("the regular expression {0:?} takes too much memory")]
    RegexTooLarge(String),
    #[error("the route has more than {max} regular expressions")]
    TooManyRegexes { max: usize },
    #[error("filter {0} is not supported")]
    Filter(String),
    #[error("retry.attempts must be at most {max}")]
    TooManyRetries { max: u32 },
    #[error("annotation {0} may restrict access and is not supported")]
    AccessAnnotation(String),
}
