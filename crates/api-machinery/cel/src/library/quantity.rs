//! The quantity library.
//!
//! Unlike upstream, `isInteger()` and `asInteger()` depend on the value and not on its spelling, so that equal
//! quantities behave alike: `1000m` is 1.

use std::cmp::Ordering;

use isopod_api::quantity::{Format, Quantity};

use crate::value::{Fault, Outcome, Value};
use crate::work::Work;

use super::Native;
use super::opaque::{LibraryData, LibraryValue};
use super::semver::ordered;
use super::standard::text;

pub(super) fn native(name: &str) -> Option<Native> {
    Some(match name {
        "quantity" => |_, args| {
            let quantity: Quantity = text(&args[0])?
                .parse()
                .map_err(|error: isopod_api::quantity::ParseError| Fault::new(error.to_string()))?;
            Ok(quantity_value(quantity))
        },
        "isQuantity" => |_, args| Ok(Value::Bool(text(&args[0])?.parse::<Quantity>().is_ok())),
        "sign" => |_, args| Ok(Value::Int(i64::from(as_quantity(&args[0])?.signum()))),
        "isGreaterThan" => |_, args| Ok(Value::Bool(ordered(args)? == Ordering::Greater)),
        "isLessThan" => |_, args| Ok(Value::Bool(ordered(args)? == Ordering::Less)),
        "compareTo" => |_, args| Ok(Value::Int(ordered(args)? as i64)),
        "asApproximateFloat" => |_, args| Ok(Value::Double(as_quantity(&args[0])?.as_f64())),
        "isInteger" => |_, args| Ok(Value::Bool(whole(as_quantity(&args[0])?).is_some())),
        "asInteger" => |_, args| {
            let number = whole(as_quantity(&args[0])?);
            Ok(Value::Int(number.ok_or_else(|| Fault::new("cannot convert value to integer"))?))
        },
        "add" => |work, args| combined(work, args, Quantity::add),
        "sub" => |work, args| combined(work, args, Quantity::sub),
        _ => return None,
    })
}

fn quantity_value<'v>(quantity: Quantity) -> Value<'v> {
    Value::LibraryValue(LibraryValue(LibraryData::Quantity(quantity.into())))
}

fn as_quantity(value: &Value<'_>) -> Result<Quantity, Fault> {
    match value {
        Value::LibraryValue(LibraryValue(LibraryData::Quantity(quantity))) => Ok(**quantity),
        _ => Err(Fault::overload()),
    }
}

/// The quantity as an integer, if it is one.
fn whole(quantity: Quantity) -> Option<i64> {
    let number = quantity.value();
    // Values out of range saturate.
    let is_whole = number.unsigned_abs() < i64::MAX.unsigned_abs();
    (is_whole && Quantity::from_value(number, Format::DecimalSi) == quantity).then_some(number)
}

fn combined<'v>(
    _: &mut Work,
    args: &mut [Value<'v>],
    with: fn(Quantity, Quantity) -> Quantity,
) -> Outcome<'v> {
    let other = match &args[1] {
        Value::Int(number) => Quantity::from_value(*number, Format::DecimalExponent),
        other => as_quantity(other)?,
    };
    Ok(quantity_value(with(as_quantity(&args[0])?, other)))
}
