//! Validates values against a schema, with upstream's error messages.
//!
//! Matches `kube-openapi/pkg/validation/validate`, including which `anyOf` branch is reported, and upstream's
//! validation ratcheting: unchanged invalid values do not block an update.

use std::cmp::Ordering;

use isopod_api::Value;
use isopod_api::field::{Error, ErrorKind, ErrorList, Path};
use isopod_api::release::changes::requests::NUMERIC_FORMATS;

use crate::correlate::{is_unchanged, same_item};
use crate::formats;
use crate::structural::{Additional, Checks, Structural, Type};

/// The largest integer up to which floats are exact.
pub(crate) const EXACT_INTEGER_MAX: f64 = 9_007_199_254_740_991.0;

/// Validates a value at the path `at`. `old` is the old value on an update.
pub fn validate(at: &Path, value: &Value, old: Option<&Value>, schema: &Structural) -> ErrorList {
    let outcome = check(schema, value, old, "");
    outcome.faults.into_iter().map(|fault| fault.into_error(at)).collect()
}

/// The result of validating a value: the errors, and how much of it matched.
#[derive(Default)]
struct Outcome {
    faults: Vec<Fault>,
    matches: usize,
}

impl Outcome {
    fn merge(&mut self, other: Outcome) {
        self.matches += other.matches;
        self.faults.extend(other.faults);
    }
}

struct Fault {
    /// The path relative to the validated value; `None` if upstream reports none.
    way: Option<String>,
    kind: ErrorKind,
    value: Option<Value>,
    detail: String,
}

impl Fault {
    fn new(way: &str, kind: ErrorKind, value: Value, detail: String) -> Fault {
        Fault { way: Some(way.to_owned()), kind, value: Some(value), detail }
    }

    fn into_error(self, at: &Path) -> Error {
        let way = self.way.as_deref().unwrap_or_default().trim_start_matches('.');
        let path = if way.is_empty() { at.clone() } else { at.child(way) };
        Error { kind: self.kind, path, value: self.value, detail: self.detail }
    }
}

fn check(schema: &Structural, value: &Value, old: Option<&Value>, way: &str) -> Outcome {
    let mut outcome = Outcome::default();
    let checks = schema.checks.as_deref();
    check_type(schema, checks.map_or("", |checks| &*checks.format), value, way, &mut outcome);
    if value.is_null() {
        if let Some(checks) = checks {
            check_values(checks, value, way, &mut outcome);
        }
    } else {
        if let Some(checks) = checks {
            check_branches(checks, value, way, &mut outcome);
            match value {
                Value::String(text) => check_text(checks, text, way, &mut outcome),
                Value::Number(number) => check_number(schema, checks, number, way, &mut outcome),
                _ => {}
            }
        }
        if let Value::Array(items) = value {
            check_items(schema, items, old, way, &mut outcome);
        }
        if let Some(checks) = checks {
            check_values(checks, value, way, &mut outcome);
        }
        if let Value::Object(map) = value {
            check_fields(schema, map, old, way, &mut outcome);
        }
        outcome.matches += 1;
    }
    if !outcome.faults.is_empty() && old.is_some_and(|old| is_unchanged(schema, value, old)) {
        outcome.faults.clear();
    }
    outcome
}

fn check_type(schema: &Structural, format: &str, value: &Value, way: &str, outcome: &mut Outcome) {
    let wanted: &[Type] = match (&schema.ty, schema.int_or_string) {
        (_, true) => &[Type::Integer, Type::String],
        (Some(ty), false) => std::slice::from_ref(ty),
        (None, false) if format.is_empty() => return,
        (None, false) => &[],
    };
    let (found, found_format) = match value {
        Value::Null => ("null", ""),
        Value::Bool(_) => ("boolean", ""),
        Value::String(_) => ("string", ""),
        Value::Number(number) if number.as_i64().is_none() => ("number", "float64"),
        Value::Number(_) => ("integer", "int64"),
        Value::Array(_) => ("array", ""),
        Value::Object(_) => ("object", ""),
    };
    let names = || wanted.iter().map(|ty| ty.name()).collect::<Vec<_>>().join(",");
    let mut wrong = |wanted: &str, found: &str| {
        let name = way.trim_start_matches('.');
        let detail = format!("{name} in body must be of type {wanted}: {found:?}");
        outcome.faults.push(Fault::new(way, ErrorKind::TypeInvalid, found.into(), detail));
    };
    if value.is_null() {
        match wanted.is_empty() || schema.nullable {
            true => outcome.matches += 1,
            false => wrong(&names(), "null"),
        }
        return;
    }
    let takes = |ty: Type| wanted.contains(&ty);
    let is_whole = takes(Type::Integer)
        && value.as_f64().is_some_and(|number| number.fract() == 0.0 && number.abs() <= EXACT_INTEGER_MAX);
    let fits = wanted.iter().any(|ty| ty.name() == found)
        || found == "number" && is_whole
        || found == "integer" && takes(Type::Number);
    let holds_text = value.is_string() || value.is_array();
    if !holds_text && !format.is_empty() && !fits && found_format != format {
        return wrong(format, found_format);
    }
    let is_numeric = takes(Type::Number) || takes(Type::Integer);
    if fits || !is_numeric && !format.is_empty() && holds_text {
        outcome.matches += 1;
    } else {
        wrong(&names(), found);
    }
}

/// Nothing is ratcheted within a branch: ignoring an error there would change which branches match.
fn check_branches(checks: &Checks, value: &Value, way: &str, outcome: &mut Outcome) {
    let shown = way.trim_start_matches('.');
    let blame =
        |detail: String| Fault { way: None, kind: ErrorKind::Invalid, value: Some("".into()), detail };
    let keep_best = |best: &mut Option<Outcome>, next: Outcome| {
        if best.as_ref().is_none_or(|best| next.matches > best.matches) {
            *best = Some(next);
        }
    };
    if !checks.any_of.is_empty() {
        let mut best = None;
        let mut fits = false;
        for schema in &checks.any_of {
            let result = check(schema, value, None, way);
            if result.faults.is_empty() {
                (fits, best) = (true, Some(result));
                break;
            }
            keep_best(&mut best, result);
        }
        if !fits {
            outcome.faults.push(blame(format!("{shown:?} must validate at least one schema (anyOf)")));
        }
        outcome.merge(best.unwrap_or_default());
    }
    if !checks.one_of.is_empty() {
        let (mut best, mut first, mut fitting) = (None, None, 0);
        for schema in &checks.one_of {
            let result = check(schema, value, None, way);
            if result.faults.is_empty() {
                fitting += 1;
                first.get_or_insert(result);
                best = None;
            } else if fitting == 0 {
                keep_best(&mut best, result);
            }
        }
        if fitting == 1 {
            outcome.merge(first.unwrap_or_default());
        } else {
            let more = match fitting {
                0 => "Found none valid".to_owned(),
                several => format!("Found {several} valid alternatives"),
            };
            let detail = format!("{shown:?} must validate one and only one schema (oneOf). {more}");
            outcome.faults.push(blame(detail));
            outcome.merge(best.unwrap_or_default());
        }
    }
    if !checks.all_of.is_empty() {
        let mut fitting = 0;
        for schema in &checks.all_of {
            let result = check(schema, value, None, way);
            fitting += usize::from(result.faults.is_empty());
            outcome.merge(result);
        }
        if fitting != checks.all_of.len() {
            let more = if fitting == 0 { ". None validated" } else { "" };
            let detail = format!("{shown:?} must validate all the schemas (allOf){more}");
            outcome.faults.push(blame(detail));
        }
    }
    if let Some(schema) = &checks.not
        && check(schema, value, None, way).faults.is_empty()
    {
        outcome.faults.push(blame(format!("{shown:?} must not validate the schema (not)")));
    }
    outcome.matches += 1;
}

/// Builds the error of a failed check: `spec.name in body should …`.
fn invalid(way: &str, value: impl Into<Value>, detail: &str) -> Fault {
    let name = way.trim_start_matches('.');
    Fault::new(way, ErrorKind::Invalid, value.into(), format!("{name} in body {detail}"))
}

fn check_text(checks: &Checks, text: &str, way: &str, outcome: &mut Outcome) {
    let length = i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
    if let Some(max) = checks.max_length.filter(|max| length > *max) {
        let unit = if max == 1 { "byte" } else { "bytes" };
        let detail = format!("may not be more than {max} {unit}");
        outcome.faults.push(Fault {
            way: Some(way.to_owned()),
            kind: ErrorKind::TooLong,
            value: None,
            detail,
        });
    } else if let Some(min) = checks.min_length.filter(|min| length < *min) {
        outcome.faults.push(invalid(way, text, &format!("should be at least {min} chars long")));
    } else if let Some(pattern) = &checks.pattern {
        let why = match pattern.regex() {
            Ok(regex) if regex.is_match(text) => None,
            Ok(_) => Some(format!("should match '{}'", pattern.text)),
            Err(error) => Some(format!("should match '{}, but pattern is invalid: {error}'", pattern.text)),
        };
        outcome.faults.extend(why.map(|why| invalid(way, text, &why)));
    }
    if !checks.format.is_empty() && !formats::is_valid(&checks.format, text) {
        let name = way.trim_start_matches('.');
        let detail = format!("{name} in body must be of type {}: {text:?}", checks.format);
        outcome.faults.push(Fault::new(way, ErrorKind::TypeInvalid, text.into(), detail));
    }
}

fn check_number(
    schema: &Structural,
    checks: &Checks,
    number: &serde_json::Number,
    way: &str,
    outcome: &mut Outcome,
) {
    let value = number.as_f64().unwrap_or_default();
    let before = outcome.faults.len();
    let in_range = match (schema.ty, &*checks.format) {
        (Some(Type::Integer), "int32") => value >= f64::from(i32::MIN) && value <= f64::from(i32::MAX),
        (Some(Type::Number), "float") => value.abs() <= f64::from(f32::MAX),
        _ => true,
    };
    if !in_range && NUMERIC_FORMATS.is_on() {
        let (ty, format) = (schema.ty.map_or("", Type::name), &checks.format);
        let name = way.trim_start_matches('.');
        let detail = format!("Checked value must be of type {ty} with format {format} in {name}");
        outcome.faults.push(Fault { way: None, kind: ErrorKind::Invalid, value: Some("".into()), detail });
    }
    let mut fail = |detail: String| outcome.faults.push(invalid(way, number.clone(), &detail));
    // Floats cannot tell large integers apart.
    let integers = |bound: f64| {
        let is_integer = bound.fract() == 0.0 && bound.abs() < i64::MAX as f64;
        number.as_i64().zip(is_integer.then_some(bound as i64))
    };
    let order = |bound: f64| match integers(bound) {
        Some((value, bound)) => value.cmp(&bound),
        None => value.partial_cmp(&bound).unwrap_or(Ordering::Equal),
    };
    if let Some(factor) = checks.multiple_of {
        let times = if factor < 1.0 { value * (1.0 / factor) } else { value / factor };
        let has_rest = match integers(factor) {
            Some((value, factor)) => value.checked_rem(factor).is_some_and(|rest| rest != 0),
            None => (times - times.round()).abs() > 1e-9 * times.round().abs(),
        };
        if has_rest {
            fail(format!("should be a multiple of {factor}"));
        }
    }
    match checks.minimum {
        Some(min) if checks.exclusive_minimum && order(min).is_le() => {
            fail(format!("should be greater than {min}"))
        }
        Some(min) if order(min).is_lt() => fail(format!("should be greater than or equal to {min}")),
        _ => {}
    }
    match checks.maximum {
        Some(max) if checks.exclusive_maximum && order(max).is_ge() => {
            fail(format!("should be less than {max}"))
        }
        Some(max) if order(max).is_gt() => fail(format!("should be less than or equal to {max}")),
        _ => {}
    }
    outcome.matches += usize::from(outcome.faults.len() == before);
}

fn check_values(checks: &Checks, value: &Value, way: &str, outcome: &mut Outcome) {
    let same = |allowed: &Value| {
        allowed == value || allowed.as_f64().is_some_and(|number| value.as_f64() == Some(number))
    };
    if checks.values.is_empty() || checks.values.iter().any(same) {
        return;
    }
    let text = |allowed: &Value| allowed.as_str().map_or_else(|| allowed.to_string(), str::to_owned);
    let names: Vec<String> = checks.values.iter().map(text).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let error = Error::not_supported(&Path::root(), value.clone(), &names);
    outcome.faults.push(Fault::new(way, error.kind, value.clone(), error.detail));
}

/// Reports a list or object whose size is out of bounds.
fn check_size(
    size: usize,
    (min, max): (Option<i64>, Option<i64>),
    unit: &str,
    way: &str,
    outcome: &mut Outcome,
) {
    let count = i64::try_from(size).unwrap_or(i64::MAX);
    if let Some(min) = min.filter(|min| count < *min) {
        outcome.faults.push(invalid(way, count, &format!("should have at least {min} {unit}")));
    }
    if let Some(max) = max.filter(|max| count > *max) {
        let error = Error::too_many(&Path::root(), size, usize::try_from(max).unwrap_or_default());
        outcome.faults.push(Fault::new(way, error.kind, count.into(), error.detail));
    }
}

fn check_items(schema: &Structural, items: &[Value], old: Option<&Value>, way: &str, outcome: &mut Outcome) {
    if let Some(item) = &schema.items {
        for (at, value) in items.iter().enumerate() {
            let before = old.and_then(|old| same_item(schema, value, old));
            outcome.merge(check(item, value, before, &format!("{way}[{at}]")));
        }
    }
    if let Some(checks) = &schema.checks {
        check_size(items.len(), (checks.min_items, checks.max_items), "items", way, outcome);
    }
    outcome.matches += 1;
}

fn check_fields(
    schema: &Structural,
    map: &isopod_api::Map,
    old: Option<&Value>,
    way: &str,
    outcome: &mut Outcome,
) {
    let checks = schema.checks.as_deref();
    if let Some(checks) = checks {
        check_size(map.len(), (checks.min_properties, checks.max_properties), "properties", way, outcome);
    }
    for (name, value) in map {
        let before = old.and_then(|old| old.get(name));
        if let Some(property) = schema.properties.get(name.as_str()) {
            outcome.merge(check(property, value, before, &format!("{way}.{name}")));
            continue;
        }
        match &schema.additional {
            Some(Additional::Schema(property)) => {
                outcome.merge(check(property, value, before, &format!("{way}.{name}")));
            }
            Some(Additional::Allowed(false)) => {
                let detail =
                    format!("{}.{name} in body is a forbidden property", way.trim_start_matches('.'));
                outcome.faults.push(Fault::new(way, ErrorKind::Invalid, name.as_str().into(), detail));
            }
            _ => {}
        }
    }
    let required = checks.into_iter().flat_map(|checks| &checks.required);
    for name in required.filter(|name| !map.contains_key(name)) {
        outcome.faults.push(Fault {
            way: Some(format!("{way}.{name}")),
            kind: ErrorKind::Required,
            value: None,
            detail: String::new(),
        });
    }
}

#[cfg(test)]
mod tests;
