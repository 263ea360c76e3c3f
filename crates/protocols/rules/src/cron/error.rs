//! Errors of the cron parser.

/// Why a schedule is invalid. The messages follow robfig/cron and appear in API errors and events.
///
/// `term` is the element of a comma-separated field that has the error, such as `5-1/2`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message shows what the fields of its variant mean")]
pub enum ParseError {
    #[error("empty spec string")]
    Empty,
    #[error("invalid schedule format: no schedule after the time zone")]
    OnlyTimeZone,
    #[error("provided bad location {name}: unknown time zone {name}")]
    UnknownTimeZone { name: String },
    #[error("unrecognized descriptor: {descriptor}")]
    UnknownDescriptor { descriptor: String },
    #[error("failed to parse duration {descriptor}: time: invalid duration")]
    InvalidDuration { descriptor: String },
    #[error("expected exactly 5 fields, found {}: [{}]", .fields.len(), .fields.join(" "))]
    FieldCount { fields: Vec<String> },
    #[error("too many hyphens: {term}")]
    TooManyHyphens { term: String },
    #[error("too many slashes: {term}")]
    TooManySlashes { term: String },
    #[error("failed to parse int from {text}: strconv.Atoi: parsing {text:?}: invalid syntax")]
    InvalidNumber { text: String },
    #[error("beginning of range ({start}) below minimum ({min}): {term}")]
    BelowMinimum { start: u64, min: u64, term: String },
    #[error("end of range ({end}) above maximum ({max}): {term}")]
    AboveMaximum { end: u64, max: u64, term: String },
    #[error("beginning of range ({start}) beyond end of range ({end}): {term}")]
    ReversedRange { start: u64, end: u64, term: String },
    #[error("step of range should be a positive number: {term}")]
    ZeroStep { term: String },
}
