//! The string function `format()`: `'%d of %s'.format([1, 'a'])`.
//!
//! Matches cel-go's `ext/formatting.go` with the `en-US` locale.

use std::fmt::Write as _;

use crate::value::{Fault, Outcome, Value, decimal};
use crate::work::Work;

use super::standard::text;
use super::strings::quoted;
use super::time::duration_text;

/// The default number of decimal places.
const PRECISION: usize = 6;
/// The maximum precision; higher values are clamped.
const PRECISION_MAX: usize = 1_000;

/// A formatting clause, such as `%.3f`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clause {
    pub(crate) verb: char,
    precision: Option<usize>,
}

/// Why a format string is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormatError {
    #[error("unexpected end of string")]
    UnexpectedEnd,
    #[error("index {0} out of range")]
    MissingArgument(usize),
    #[error("could not parse formatting clause: {0}")]
    Clause(#[from] ClauseError),
}

/// Why one clause of a format string is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClauseError {
    #[error("error while parsing precision: could not find end of precision specifier")]
    UnterminatedPrecision,
    #[error(
        "error while parsing precision: error while converting precision to integer: \
         strconv.Atoi: parsing {0:?}: invalid syntax"
    )]
    Precision(String),
    #[error("unrecognized formatting clause \"{0}\"")]
    Verb(char),
}

impl From<FormatError> for Fault {
    fn from(error: FormatError) -> Fault {
        Fault::failed(error)
    }
}

/// Expands a format string; `write` appends the argument with a given index. Returns the number of clauses.
pub(crate) fn clauses<E: From<FormatError>>(
    format: &str,
    count: usize,
    out: &mut String,
    write: &mut dyn FnMut(usize, Clause, &mut String) -> Result<(), E>,
) -> Result<usize, E> {
    let mut number = 0;
    let mut rest = format;
    while let Some(percent) = rest.find('%') {
        out.push_str(&rest[..percent]);
        rest = &rest[percent + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }
        if rest.is_empty() {
            return Err(FormatError::UnexpectedEnd.into());
        }
        if number >= count {
            return Err(FormatError::MissingArgument(number).into());
        }
        let (clause, length) = clause(rest).map_err(FormatError::Clause)?;
        write(number, clause, out)?;
        number += 1;
        rest = &rest[length..];
    }
    out.push_str(rest);
    Ok(number)
}

/// Parses a clause after its `%`, and returns it with its length.
fn clause(text: &str) -> Result<(Clause, usize), ClauseError> {
    let mut rest = text;
    let mut precision = None;
    if let Some(after) = text.strip_prefix('.') {
        let digits = after.bytes().take_while(u8::is_ascii_digit).count();
        rest = &after[digits..];
        if rest.is_empty() {
            return Err(ClauseError::UnterminatedPrecision);
        }
        let number = after[..digits]
            .parse::<usize>()
            .map_err(|_| ClauseError::Precision(after[..digits].to_owned()))?;
        precision = Some(number.min(PRECISION_MAX));
    }
    let verb = rest.chars().next().unwrap_or(' ');
    if !"sdfebxXo".contains(verb) {
        return Err(ClauseError::Verb(verb));
    }
    Ok((Clause { verb, precision }, text.len() - rest.len() + 1))
}

/// The error message for a clause that cannot format a type.
pub(crate) fn clause_type_error(verb: char, ty: &str) -> String {
    let why = match verb {
        's' => {
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and \
             timestamps"
        }
        'd' => "decimal clause can only be used on integers",
        'f' => "fixed-point clause can only be used on doubles",
        'e' => "scientific clause can only be used on doubles",
        'b' => "only integers and bools can be formatted as binary",
        'o' => "octal clause can only be used on integers",
        _ => "only integers, byte buffers, and strings can be formatted as hex",
    };
    format!("error during formatting: {why}, was given {ty}")
}

pub(super) fn format<'v>(work: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let format = text(&args[0])?;
    let Value::List(list) = &args[1] else { return Err(Fault::overload()) };
    let mut out = String::new();
    work.effort(format.len() as u64)?;
    clauses(format, list.len(), &mut out, &mut |number, clause, out| {
        let value = list.get(number)?;
        let before = out.len();
        written(&value, clause, out, work)?;
        work.effort((out.len() - before) as u64)
    })?;
    Ok(Value::text(out))
}

fn written(value: &Value<'_>, clause: Clause, out: &mut String, work: &mut Work) -> Result<(), Fault> {
    let misfit = || Fault::new(clause_type_error(clause.verb, &value.type_name()));
    let whole = match value {
        Value::Int(number) => Some((*number < 0, number.unsigned_abs())),
        Value::Uint(number) => Some((false, *number)),
        Value::Bool(value) if clause.verb == 'b' => Some((false, u64::from(*value))),
        _ => None,
    };
    if let ('d' | 'b' | 'x' | 'X' | 'o', Some((is_negative, number))) = (clause.verb, whole) {
        let digits = match clause.verb {
            'd' => number.to_string(),
            'b' => format!("{number:b}"),
            'x' => format!("{number:x}"),
            'X' => format!("{number:X}"),
            _ => format!("{number:o}"),
        };
        out.extend([if is_negative { "-" } else { "" }, &digits]);
        return Ok(());
    }
    match (clause.verb, value) {
        ('s', value) => shown(value, false, out, work),
        ('f' | 'e', Value::Double(number)) => {
            out.push_str(&number_text(*number, clause));
            Ok(())
        }
        ('f' | 'e', Value::String(text)) => {
            let number = match &**text {
                "NaN" => f64::NAN,
                "Infinity" => f64::INFINITY,
                "-Infinity" => f64::NEG_INFINITY,
                _ => return Err(misfit()),
            };
            out.push_str(&number_text(number, clause));
            Ok(())
        }
        ('x' | 'X', Value::String(_) | Value::Bytes(_)) => {
            let bytes = match value {
                Value::Bytes(bytes) => bytes,
                other => text(other)?.as_bytes(),
            };
            work.effort(bytes.len() as u64)?;
            for byte in bytes {
                let _ =
                    if clause.verb == 'x' { write!(out, "{byte:02x}") } else { write!(out, "{byte:02X}") };
            }
            Ok(())
        }
        _ => Err(misfit()),
    }
}

fn number_text(number: f64, clause: Clause) -> String {
    if number.is_nan() {
        return "NaN".to_owned();
    }
    let sign = if number.is_sign_negative() { "-" } else { "" };
    let size = number.abs();
    if size.is_infinite() {
        return format!("{sign}∞");
    }
    let precision = clause.precision.unwrap_or(PRECISION);
    if clause.verb == 'f' {
        let digits = format!("{size:.precision$}");
        let whole = digits.find('.').unwrap_or(digits.len());
        let mut text = sign.to_owned();
        for (at, digit) in digits[..whole].char_indices() {
            if at > 0 && (whole - at) % 3 == 0 {
                text.push(',');
            }
            text.push(digit);
        }
        return text + &digits[whole..];
    }
    // Upstream uses the precision as the minimum width.
    let scientific = format!("{size:.PRECISION$e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let raised: String = match exponent.strip_prefix('-') {
        Some(exponent) => format!("-{exponent:0>2}"),
        None => format!("{exponent:0>2}"),
    };
    let high = raised.chars().map(|c| match c {
        '-' => '⁻',
        '1' => '¹',
        '2' => '²',
        '3' => '³',
        digit => char::from_u32(0x2070 + digit.to_digit(10).unwrap_or(0)).unwrap_or('⁰'),
    });
    let text = format!("{sign}{digits}×10{}", high.collect::<String>());
    format!("{text:>precision$}")
}

/// Formats a value for `%s`. Within lists and maps, values are formatted as CEL literals.
fn shown(value: &Value<'_>, within: bool, out: &mut String, work: &mut Work) -> Result<(), Fault> {
    work.hold(8)?;
    let before = out.len();
    match value {
        Value::Null => out.push_str("null"),
        Value::Bool(value) => drop(write!(out, "{value}")),
        Value::Int(number) => drop(write!(out, "{number}")),
        Value::Uint(number) => drop(write!(out, "{number}")),
        Value::Double(number) if within && number.is_finite() => drop(write!(out, "{number:.PRECISION$}")),
        Value::Double(number) if within => out.push_str(&quoted(&decimal(*number))),
        Value::Double(number) => out.push_str(&decimal(*number)),
        Value::String(text) => {
            work.effort(text.len() as u64)?;
            out.push_str(&if within { quoted(text) } else { text.to_string() });
        }
        Value::Bytes(bytes) => {
            work.effort(bytes.len() as u64)?;
            let text = std::str::from_utf8(bytes).map_err(|_| {
                Fault::new("error during formatting: invalid UTF-8 in bytes, cannot convert to string")
            })?;
            out.push_str(&if within { format!("b{}", quoted(text)) } else { text.to_owned() });
        }
        Value::Type(name) => out.push_str(name),
        Value::Timestamp(time) if within => drop(write!(out, "timestamp(\"{}\")", time.text())),
        Value::Timestamp(time) => out.push_str(&time.text()),
        Value::Duration(nanos) if within => drop(write!(out, "duration(\"{}\")", duration_text(*nanos))),
        Value::Duration(nanos) => out.push_str(&duration_text(*nanos)),
        Value::List(list) => {
            out.push('[');
            for (number, item) in list.iter().enumerate() {
                if number > 0 {
                    out.push_str(", ");
                }
                shown(&item?, true, out, work)?;
            }
            out.push(']');
            return Ok(());
        }
        Value::Map(map) => {
            let mut entries = Vec::with_capacity(map.len());
            for key in map.keys() {
                let (mut name, mut written) = (String::new(), String::new());
                shown(&key, true, &mut name, work)?;
                shown(&map.get(&key)?.unwrap_or(Value::Null), true, &mut written, work)?;
                entries.push(format!("{name}:{written}"));
            }
            entries.sort();
            out.extend(["{", &entries.join(", "), "}"]);
            return Ok(());
        }
        other if within => {
            let why = format!("error during formatting: no formatting function for {}", &*other.type_name());
            return Err(Fault::new(why));
        }
        other => return Err(Fault::new(clause_type_error('s', &other.type_name()))),
    }
    work.hold((out.len() - before) as u64)
}
