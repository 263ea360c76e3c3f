//! The semver library.

mod version;

use std::cmp::Ordering;

use crate::value::{Fault, Outcome, Value};

use super::Native;
use super::opaque::{LibraryData, LibraryValue};
use super::standard::{text, to_bool};

pub use version::SemverError;
use version::normalized;
pub(crate) use version::{Semver, parse};

pub(super) fn native(name: &str) -> Option<Native> {
    Some(match name {
        "semver" => |work, args| {
            // In the worst case, each identifier is one character long.
            work.hold(args[0].length() * 24)?;
            let version = parsed(args)?.map_err(Fault::failed)?;
            Ok(Value::LibraryValue(LibraryValue(LibraryData::Semver(version.into()))))
        },
        "isSemver" => |_, args| Ok(Value::Bool(parsed(args)?.is_ok())),
        "major" => |_, args| number(args, 0),
        "minor" => |_, args| number(args, 1),
        "patch" => |_, args| number(args, 2),
        _ => return None,
    })
}

fn parsed(args: &[Value<'_>]) -> Result<Result<Semver, SemverError>, Fault> {
    let text = text(&args[0])?;
    Ok(match args.get(1).map(to_bool).transpose()? {
        Some(true) => normalized(text).and_then(|text| parse(&text)),
        _ => parse(text),
    })
}

fn number<'v>(args: &mut [Value<'v>], at: usize) -> Outcome<'v> {
    match &args[0] {
        Value::LibraryValue(LibraryValue(LibraryData::Semver(version))) => {
            Ok(Value::Int(version.numbers[at] as i64))
        }
        _ => Err(Fault::overload()),
    }
}

/// Compares two versions or two quantities, which share their comparison functions.
pub(super) fn ordered(args: &[Value<'_>]) -> Result<Ordering, Fault> {
    match (&args[0], &args[1]) {
        (
            Value::LibraryValue(LibraryValue(LibraryData::Semver(one))),
            Value::LibraryValue(LibraryValue(LibraryData::Semver(other))),
        ) => Ok(one.compare(other)),
        (
            Value::LibraryValue(LibraryValue(LibraryData::Quantity(one))),
            Value::LibraryValue(LibraryValue(LibraryData::Quantity(other))),
        ) => Ok(one.cmp(other)),
        _ => Err(Fault::overload()),
    }
}
