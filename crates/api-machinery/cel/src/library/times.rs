//! Accessor functions of timestamps and durations.

use crate::value::{Fault, Outcome, Value};
use crate::work::Work;

use super::Native;
use super::standard::text;
use super::time::{Civil, SECOND, offset};

pub(super) fn native(name: &str) -> Option<Native> {
    Some(match name {
        "getFullYear" => |_, args| part(args, |civil| civil.year),
        "getMonth" => |_, args| part(args, |civil| civil.month - 1),
        "getDayOfYear" => |_, args| part(args, |civil| civil.day_of_year),
        "getDayOfMonth" => |_, args| part(args, |civil| civil.day - 1),
        "getDate" => |_, args| part(args, |civil| civil.day),
        "getDayOfWeek" => |_, args| part(args, |civil| civil.day_of_week),
        "getHours" => |_, args| either(args, 3600 * SECOND, |civil| civil.second_of_day / 3600),
        "getMinutes" => |_, args| either(args, 60 * SECOND, |civil| civil.second_of_day / 60 % 60),
        "getSeconds" => |_, args| either(args, SECOND, |civil| civil.second_of_day % 60),
        "getMilliseconds" => milliseconds,
        _ => return None,
    })
}

fn part<'v>(args: &mut [Value<'v>], of: fn(&Civil) -> i64) -> Outcome<'v> {
    let Value::Timestamp(time) = args[0] else { return Err(Fault::overload()) };
    let ahead = match args.get(1) {
        Some(zone) => offset(text(zone)?, time).map_err(Fault::failed)?,
        None => 0,
    };
    Ok(Value::Int(of(&time.civil(ahead))))
}

/// A calendar field of a timestamp, or the number of whole units in a duration.
fn either<'v>(args: &mut [Value<'v>], unit: i64, of: fn(&Civil) -> i64) -> Outcome<'v> {
    match args[0] {
        Value::Duration(nanos) => Ok(Value::Int(nanos / unit)),
        _ => part(args, of),
    }
}

fn milliseconds<'v>(_: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    match args[0] {
        Value::Duration(nanos) => Ok(Value::Int(nanos / 1_000_000)),
        Value::Timestamp(time) => Ok(Value::Int(i64::from(time.nano) / 1_000_000)),
        _ => Err(Fault::overload()),
    }
}
