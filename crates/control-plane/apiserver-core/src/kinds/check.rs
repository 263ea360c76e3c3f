//! A value paired with its field path, so that validation code reads like the rules it enforces.
//!
//! Paths are stored as a list of steps and formatted only when an error is reported.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use isopod_api::Value;
use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::quantity::Quantity;

use super::shared::at;

pub(super) const IMMUTABLE: &str = "field is immutable";
pub(super) const NOT_NEGATIVE: &str = "must be greater than or equal to 0";

#[derive(Clone, Copy)]
enum Part<'v> {
    Field(&'v str),
    Index(usize),
    Key(&'v str),
}

struct Step<'v> {
    above: Option<Rc<Step<'v>>>,
    part: Part<'v>,
}

impl Step<'_> {
    fn path(&self) -> Path {
        let above = self.above.as_ref().map_or_else(Path::root, |step| step.path());
        match self.part {
            Part::Field(name) => above.child(name),
            Part::Index(index) => above.index(index),
            Part::Key(key) => above.key(key),
        }
    }
}

/// The position of a value in the object.
#[derive(Clone)]
enum Location<'v> {
    /// The whole object.
    Root,
    /// A value with children, which share this step.
    Inner(Rc<Step<'v>>),
    /// A value without children; the common case.
    Leaf(Option<Rc<Step<'v>>>, Part<'v>),
}

impl<'v> Location<'v> {
    fn step(&self) -> Option<Rc<Step<'v>>> {
        match self {
            Location::Root => None,
            Location::Inner(step) => Some(Rc::clone(step)),
            Location::Leaf(above, part) => Some(Rc::new(Step { above: above.clone(), part: *part })),
        }
    }
}

/// A value that may be absent, its field path, and the list that collects validation errors.
#[derive(Clone)]
pub(super) struct Cursor<'v> {
    value: Option<&'v Value>,
    place: Location<'v>,
    errors: &'v RefCell<ErrorList>,
}

/// Runs validation rules over an object and returns their errors.
pub(super) fn check(object: &Value, rules: impl for<'a> FnOnce(Cursor<'a>)) -> ErrorList {
    let errors = RefCell::default();
    rules(Cursor::root(object, &errors));
    errors.into_inner()
}

/// Runs validation rules over an updated object and the stored one.
pub(super) fn check_update(
    new: &Value,
    old: &Value,
    rules: impl for<'a> FnOnce(Cursor<'a>, Cursor<'a>),
) -> ErrorList {
    let errors = RefCell::default();
    rules(Cursor::root(new, &errors), Cursor::root(old, &errors));
    errors.into_inner()
}

impl<'v> Cursor<'v> {
    fn root(value: &'v Value, errors: &'v RefCell<ErrorList>) -> Cursor<'v> {
        Cursor { value: Some(value), place: Location::Root, errors }
    }
    fn below(&self, value: Option<&'v Value>, part: Part<'v>) -> Cursor<'v> {
        let value = value.filter(|v| !v.is_null());
        let above = self.place.step();
        let place = match value {
            Some(Value::Object(_) | Value::Array(_)) => Location::Inner(Rc::new(Step { above, part })),
            _ => Location::Leaf(above, part),
        };
        Cursor { value, place, errors: self.errors }
    }
    /// The field at a dotted path below this value.
    pub(super) fn field(&self, path: &'v str) -> Cursor<'v> {
        self.below(self.value.and_then(|v| at(v, path)), Part::Field(path))
    }
    /// An entry of a map. Dots in the key are not path separators.
    pub(super) fn entry(&self, key: &'v str) -> Cursor<'v> {
        self.below(self.value.and_then(|v| v.get(key)), Part::Key(key))
    }
    /// The same path with another value, for rules that validate a derived value.
    pub(super) fn reading<'a>(&self, value: &'a Value) -> Cursor<'a>
    where
        'v: 'a,
    {
        let value = (!value.is_null()).then_some(value);
        Cursor { value, place: self.place.clone(), errors: self.errors }
    }
    /// The items of a list.
    pub(super) fn items(&self) -> impl Iterator<Item = Cursor<'v>> + use<'v> {
        let here = self.clone();
        self.list().iter().enumerate().map(move |(i, item)| here.below(Some(item), Part::Index(i)))
    }
    /// The entries of a map.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&'v str, Cursor<'v>)> + use<'v> {
        let here = self.clone();
        let map = self.value.and_then(Value::as_object).into_iter().flatten();
        map.map(move |(key, value)| (key.as_str(), here.below(Some(value), Part::Key(key))))
    }
    /// Whether there is a value.
    pub(super) fn is_set(&self) -> bool {
        self.value.is_some()
    }
    /// The value, null when absent.
    pub(super) fn value(&self) -> &'v Value {
        self.value.unwrap_or(&Value::Null)
    }
    /// The string, empty when absent.
    pub(super) fn str(&self) -> &'v str {
        self.value.and_then(Value::as_str).unwrap_or_default()
    }
    /// The number, if there is one.
    pub(super) fn int(&self) -> Option<i64> {
        self.value.and_then(Value::as_i64)
    }
    /// The boolean, false when absent.
    pub(super) fn is_true(&self) -> bool {
        self.value == Some(&Value::Bool(true))
    }
    /// The quantity, if there is one.
    pub(super) fn quantity(&self) -> Option<Quantity> {
        self.value.and_then(|v| v.as_str()?.parse().ok())
    }
    /// The list, empty when absent.
    pub(super) fn list(&self) -> &'v [Value] {
        self.value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }
    /// The strings of a list.
    pub(super) fn texts(&self) -> impl Iterator<Item = &'v str> + use<'v> {
        self.list().iter().filter_map(Value::as_str)
    }
    /// How many items or entries there are.
    pub(super) fn len(&self) -> usize {
        match self.value {
            Some(Value::Array(list)) => list.len(),
            Some(Value::Object(map)) => map.len(),
            _ => 0,
        }
    }
    /// Whether the value is absent, or an empty string, list or map.
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0 && self.str().is_empty()
    }
    /// The field path.
    pub(super) fn path(&self) -> Path {
        self.place.step().map_or_else(Path::root, |step| step.path())
    }

    // Reporting errors.

    /// Runs rules, and returns whether they reported no error.
    pub(super) fn passes(&self, rules: impl FnOnce()) -> bool {
        let before = self.errors.borrow().len();
        rules();
        self.errors.borrow().len() == before
    }

    /// Reports an error.
    pub(super) fn report(&self, error: Error) {
        self.errors.borrow_mut().push(error);
    }
    /// Reports errors from other validation code.
    pub(super) fn report_all(&self, errors: ErrorList) {
        self.errors.borrow_mut().extend(errors);
    }
    /// Reports that the value is missing.
    pub(super) fn required(&self, detail: &str) {
        self.report(Error::required(&self.path(), detail));
    }
    /// Reports that the value is invalid.
    pub(super) fn invalid(&self, detail: impl Into<String>) {
        self.invalid_as(self.value().clone(), detail);
    }
    /// Reports that the value is invalid, with `shown` as the bad value.
    pub(super) fn invalid_as(&self, shown: impl Into<Value>, detail: impl Into<String>) {
        self.report(Error::invalid(&self.path(), shown, detail));
    }
    /// Reports that the value is invalid, without showing it.
    pub(super) fn invalid_unshown(&self, detail: impl Into<String>) {
        self.report(Error { value: None, ..Error::invalid(&self.path(), Value::Null, detail) });
    }
    /// Reports that the field is forbidden.
    pub(super) fn forbidden(&self, detail: impl Into<String>) {
        self.report(Error::forbidden(&self.path(), detail));
    }
    /// Reports that the value is a duplicate.
    pub(super) fn duplicate(&self) {
        self.report(Error::duplicate(&self.path(), self.value().clone()));
    }
    /// Reports that what the value names does not exist.
    pub(super) fn not_found(&self) {
        self.report(Error::not_found(&self.path(), self.value().clone()));
    }

    // Checks.

    /// Requires a non-empty string.
    pub(super) fn needs_text(&self) -> bool {
        if self.str().is_empty() {
            self.required("");
        }
        !self.str().is_empty()
    }
    /// Validates a string with `rule`, unless it is empty.
    pub(super) fn follows(&self, rule: fn(&str) -> Vec<String>) {
        if !self.str().is_empty() {
            self.must_follow(rule);
        }
    }
    /// Validates a string with `rule` if it is set, even if empty: for fields that are pointers upstream.
    pub(super) fn follows_if_set(&self, rule: fn(&str) -> Vec<String>) {
        if self.is_set() {
            self.must_follow(rule);
        }
    }
    /// Validates a string with `rule`, even if it is empty.
    pub(super) fn must_follow(&self, rule: fn(&str) -> Vec<String>) {
        rule(self.str()).into_iter().for_each(|message| self.invalid_as(self.str(), message));
    }
    /// Validates a string with `rule`, and reports all its messages as one error.
    pub(super) fn must_follow_joined(&self, rule: fn(&str) -> Vec<String>, separator: &str) {
        let messages = rule(self.str());
        if !messages.is_empty() {
            self.invalid_as(self.str(), messages.join(separator));
        }
    }
    /// Requires a string, and validates it with `rule`.
    pub(super) fn needs(&self, rule: fn(&str) -> Vec<String>) {
        if self.needs_text() {
            self.must_follow(rule);
        }
    }
    /// The string must be a supported value if set.
    pub(super) fn one_of(&self, supported: &[&str]) {
        if self.is_set() && !supported.contains(&self.str()) {
            self.report(Error::not_supported(&self.path(), self.value().clone(), supported));
        }
    }
    /// The string must be a supported value, even if it is absent.
    pub(super) fn always_one_of(&self, supported: &[&str]) {
        if !supported.contains(&self.str()) {
            self.report(Error::not_supported(&self.path(), self.str(), supported));
        }
    }
    /// Requires a string that is a supported value.
    pub(super) fn needs_one_of(&self, supported: &[&str]) {
        if self.needs_text() {
            self.one_of(supported);
        }
    }
    /// Requires a supported value, and reports an empty string as unsupported: for fields that are pointers upstream.
    pub(super) fn must_be_one_of(&self, supported: &[&str]) {
        if self.is_set() {
            self.one_of(supported);
        } else {
            self.required("");
        }
    }
    /// The number must not be negative if set.
    pub(super) fn not_negative(&self) {
        if self.int().is_some_and(|n| n < 0) {
            self.invalid(NOT_NEGATIVE);
        }
    }
    /// The number must be within bounds if set.
    pub(super) fn within(&self, low: i64, high: i64) {
        if self.int().is_some_and(|n| !(low..=high).contains(&n)) {
            self.invalid(isopod_api::names::range_error(low, high));
        }
    }
    /// The list or map must not have more than `max` items.
    pub(super) fn at_most(&self, max: usize) {
        if self.len() > max {
            self.report(Error::too_many(&self.path(), self.len(), max));
        }
    }
    /// The string must not be longer than `max` bytes.
    pub(super) fn at_most_bytes(&self, max: usize) {
        if self.str().len() > max {
            self.report(Error::too_long(&self.path(), max));
        }
    }
    /// The field must not be set.
    pub(super) fn must_be_unset(&self, detail: &str) {
        if self.is_set() {
            self.forbidden(detail);
        }
    }
    /// The value is immutable.
    pub(super) fn unchanged(&self, old: &Cursor<'_>) {
        if self.value != old.value {
            self.invalid(IMMUTABLE);
        }
    }
    /// The string is immutable, and empty if absent.
    pub(super) fn text_unchanged(&self, old: &Cursor<'_>) {
        if self.str() != old.str() {
            self.invalid_as(self.str(), IMMUTABLE);
        }
    }
    /// The field `key` of this list item must not be in `seen`, and is added to it.
    pub(super) fn unique_by(&self, key: &'v str, seen: &mut BTreeSet<&'v str>) {
        let key = self.field(key).str();
        if !seen.insert(key) {
            self.report(Error::duplicate(&self.path(), key));
        }
    }
    /// The value must not be in `seen`, and is added to it.
    pub(super) fn unique(&self, seen: &mut BTreeSet<String>) {
        let text =
            self.value.map_or_else(String::new, |v| v.as_str().map_or_else(|| v.to_string(), str::to_owned));
        if !seen.insert(text) {
            self.duplicate();
        }
    }
}

/// The errors as clients see them, for tests.
#[cfg(test)]
pub(super) fn texts(errors: &ErrorList) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn validation_errors_carry_field_paths() {
        let object =
            json!({"spec": {"ports": [{"port": 0, "name": "A"}], "map": {"a.b/c": 1}, "none": null}});
        let errors = check(&object, |object| {
            let spec = object.field("spec");
            for port in spec.field("ports").items() {
                port.field("port").within(1, 2);
                port.field("name").one_of(&["B"]);
            }
            spec.field("map").entries().for_each(|(_, entry)| entry.forbidden("no"));
            spec.field("none").needs_text();
            spec.field("x.y").required("why");
        });
        assert_eq!(
            texts(&errors),
            [
                "spec.ports[0].port: Invalid value: 0: must be between 1 and 2, inclusive",
                "spec.ports[0].name: Unsupported value: \"A\": supported values: \"B\"",
                "spec.map[a.b/c]: Forbidden: no",
                "spec.none: Required value",
                "spec.x.y: Required value: why",
            ]
        );
    }
}
