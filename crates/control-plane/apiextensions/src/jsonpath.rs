//! JSONPath for printer columns: `.spec.replicas`, `.metadata.labels.example\.com/name`, `.items[-1:].name`,
//! `..name`, `.items[0,2]`, `.status.conditions[?(@.type=="Ready")].status`.
//!
//! Follows `client-go/util/jsonpath` with missing keys allowed. Where that reports an error, such as for an index out
//! of range, the value is skipped; and a quoted key may contain dots.

use std::cmp::Ordering;

use isopod_api::Value;

/// Maximum values that a step yields. Unions and recursive descents multiply them, and a column shows only the first.
const VALUES_MAX: usize = 10_000;
/// Maximum depth of filters within filters, which bounds recursion.
const DEPTH_MAX: usize = 4;
/// Maximum number of steps, and of members of a union.
const STEPS_MAX: usize = 64;

/// A parsed path.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath(Vec<Step>);

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(Box<str>),
    Index(i64),
    Slice {
        start: i64,
        end: Option<i64>,
        step: usize,
    },
    Union(Vec<Step>),
    All,
    /// The value and everything in it.
    Descend,
    Where {
        path: JsonPath,
        test: Test,
        other: Operand,
    },
    Has(JsonPath),
}

#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Literal(Value),
    Path(JsonPath),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Test {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl JsonPath {
    /// Parses a path. `None` if it is invalid.
    pub fn parse(text: &str) -> Option<JsonPath> {
        Self::parse_nested(text, 0)
    }

    fn parse_nested(text: &str, depth: usize) -> Option<JsonPath> {
        let (mut rest, mut steps) = (text, Vec::new());
        loop {
            rest = rest.trim_start_matches([' ', '$', '@']);
            if rest.is_empty() || depth > DEPTH_MAX || steps.len() > STEPS_MAX {
                return rest.is_empty().then_some(JsonPath(steps));
            }
            if let Some(inner) = rest.strip_prefix('[') {
                let end = unquoted(inner, |c| c == ']')?;
                steps.push(bracket(inner[..end].trim(), depth)?);
                rest = &inner[end + 1..];
                continue;
            }
            if let Some(after) = rest.strip_prefix("..") {
                if after.starts_with("..") {
                    return None;
                }
                steps.push(Step::Descend);
                rest = after.strip_prefix('.').unwrap_or(after);
            } else {
                rest = rest.strip_prefix('.').or_else(|| steps.is_empty().then_some(rest))?;
            }
            let (name, after) = field(rest);
            match name.as_str() {
                "" => {}
                "*" => steps.push(Step::All),
                name => steps.push(Step::Field(name.into())),
            }
            rest = after;
        }
    }

    /// The first value that the path leads to.
    pub fn first<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        self.all(value).into_iter().next()
    }

    /// All values that the path leads to.
    pub fn all<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        self.0.iter().fold(vec![value], |found, step| {
            found.into_iter().flat_map(|value| step.follow(value)).take(VALUES_MAX).collect()
        })
    }
}

fn members(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().collect(),
        Value::Object(map) => map.values().collect(),
        _ => Vec::new(),
    }
}

impl Step {
    fn follow<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        let list = value.as_array().map_or(&[][..], Vec::as_slice);
        let position = |at: i64| match usize::try_from(at) {
            Ok(at) => Some(at),
            Err(_) => list.len().checked_sub(usize::try_from(at.unsigned_abs()).ok()?),
        };
        match self {
            Step::Field(name) => value.get(&**name).into_iter().collect(),
            Step::All => members(value),
            Step::Index(at) => position(*at).and_then(|at| list.get(at)).into_iter().collect(),
            Step::Slice { start, end, step } => {
                let range = position(*start).zip(end.map_or(Some(list.len()), position));
                let slice = range.and_then(|(start, end)| list.get(start..end));
                slice.unwrap_or_default().iter().step_by(*step).collect()
            }
            Step::Union(steps) => steps.iter().flat_map(|step| step.follow(value)).collect(),
            Step::Descend => {
                let (mut found, mut pending) = (Vec::new(), vec![value]);
                while let Some(next) = pending.pop() {
                    found.push(next);
                    pending.extend(
                        members(next)
                            .into_iter()
                            .rev()
                            .filter(|member| member.is_object() || member.is_array()),
                    );
                }
                found
            }
            Step::Has(path) => members(value).into_iter().filter(|item| path.first(item).is_some()).collect(),
            Step::Where { path, test, other } => {
                let fits = |item: &&Value| {
                    let wanted = match other {
                        Operand::Literal(wanted) => Some(wanted),
                        Operand::Path(path) => path.first(item),
                    };
                    path.first(item).zip(wanted).is_some_and(|(found, wanted)| test.holds(found, wanted))
                };
                members(value).into_iter().filter(fits).collect()
            }
        }
    }
}

impl Test {
    fn holds(self, found: &Value, wanted: &Value) -> bool {
        let order = match (found.as_f64(), wanted.as_f64()) {
            (Some(found), Some(wanted)) => found.partial_cmp(&wanted),
            _ => found.as_str().zip(wanted.as_str()).map(|(found, wanted)| found.cmp(wanted)),
        };
        match self {
            Test::Equal => found == wanted || order.is_some_and(Ordering::is_eq),
            Test::Unequal => !Test::Equal.holds(found, wanted),
            Test::Less => order.is_some_and(Ordering::is_lt),
            Test::LessOrEqual => order.is_some_and(Ordering::is_le),
            Test::Greater => order.is_some_and(Ordering::is_gt),
            Test::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        }
    }
}

/// Splits off a field name, in which dots may be escaped, and returns it with the rest.
fn field(text: &str) -> (String, &str) {
    let mut name = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '.' | '[' => return (name, &text[at..]),
            '\\' => name.extend(chars.next().map(|(_, escaped)| escaped)),
            other => name.push(other),
        }
    }
    (name.trim_end().to_owned(), "")
}

/// The position of the first wanted character outside quotes and brackets.
fn unquoted(text: &str, wanted: impl Fn(char) -> bool) -> Option<usize> {
    let (mut depth, mut quote) = (0, None);
    for (at, c) in text.char_indices() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (Some(_), _) => {}
            (None, _) if depth == 0 && wanted(c) => return Some(at),
            (None, '"' | '\'') => quote = Some(c),
            (None, '[') => depth += 1,
            (None, ']') => depth -= 1,
            _ => {}
        }
    }
    None
}

fn quoted(text: &str) -> Option<&str> {
    let inner = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    inner('\'').or_else(|| inner('"'))
}

fn bracket(text: &str, depth: usize) -> Option<Step> {
    if let Some(test) = text.strip_prefix("?(").and_then(|rest| rest.strip_suffix(')')) {
        return filter(test, depth + 1);
    }
    let (mut rest, mut steps) = (text, Vec::new());
    while let Some(comma) = unquoted(rest, |c| c == ',').filter(|_| steps.len() < STEPS_MAX) {
        steps.push(selector(rest[..comma].trim())?);
        rest = &rest[comma + 1..];
    }
    steps.push(selector(rest.trim())?);
    if steps.len() == 1 { steps.pop() } else { Some(Step::Union(steps)) }
}

/// A wildcard, key, index or slice.
fn selector(text: &str) -> Option<Step> {
    if let Some(name) = quoted(text) {
        return Some(Step::Field(name.replace('\\', "").into()));
    }
    let bound = |text: &str| if text.is_empty() { Some(None) } else { text.parse::<i64>().ok().map(Some) };
    let (start, end, step) = match text.split(':').collect::<Vec<_>>()[..] {
        ["*"] => return Some(Step::All),
        [index] => return Some(Step::Index(bound(index)?.unwrap_or(0))),
        [start, end] => (start, end, ""),
        [start, end, step] => (start, end, step),
        _ => return None,
    };
    Some(match usize::try_from(bound(step)?.unwrap_or(1)) {
        Ok(step @ 1..) => Step::Slice { start: bound(start)?.unwrap_or(0), end: bound(end)?, step },
        // Upstream accepts the path, and finds nothing.
        _ => Step::Union(Vec::new()),
    })
}

fn filter(text: &str, depth: usize) -> Option<Step> {
    let is_operator = |c| matches!(c, '!' | '<' | '>' | '=');
    let path = |text: &str| JsonPath::parse_nested(text, depth);
    let Some(at) = unquoted(text, is_operator) else { return path(text).map(Step::Has) };
    let right = text[at..].trim_start_matches(is_operator);
    let test = match &text[at..text.len() - right.len()] {
        "==" => Test::Equal,
        "!=" => Test::Unequal,
        "<" => Test::Less,
        "<=" => Test::LessOrEqual,
        ">" => Test::Greater,
        ">=" => Test::GreaterOrEqual,
        // Upstream accepts the path, and finds nothing.
        _ => return Some(Step::Union(Vec::new())),
    };
    let right = right.trim();
    let literal = quoted(right).map(Value::from).or_else(|| serde_json::from_str(right).ok());
    let other = literal.map(Operand::Literal).or_else(|| path(right).map(Operand::Path))?;
    Some(Step::Where { path: path(&text[..at])?, test, other })
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn json_paths_select_values_and_malformed_paths_are_refused() {
        let object = json!({"metadata": {"labels": {"example.com/name": "n"}}, "spec": {"replicas": 3,
            "items": [{"name": "a", "size": 1, "used": 1}, {"name": "b", "size": 5, "used": 2}, {"name": "c<"}]},
            "status": {"conditions": [{"type": "Synced", "status": "False"}, {"type": "Ready", "status": "True"}]}});
        for (path, want) in [
            (".spec.replicas", json!([3])),
            ("spec.replicas", json!([3])),
            (".spec.nothing", json!([])),
            (r".metadata.labels.example\.com/name", json!(["n"])),
            (".metadata.labels['example.com/name']", json!(["n"])),
            (r".metadata.labels['example\.com/name']", json!(["n"])),
            (".spec.items[0].name", json!(["a"])),
            (".spec.items[].name", json!(["a"])),
            (".spec.items[-1].name", json!(["c<"])),
            (".spec.items[-1:].name", json!(["c<"])),
            (".spec.items[:-1].name", json!(["a", "b"])),
            (".spec.items[::2].name", json!(["a", "c<"])),
            (".spec.items[1:9].name", json!([])),
            (".spec.items[::0].name", json!([])),
            (".spec.items[1, 0].name", json!(["b", "a"])),
            (".spec.items[0]['size','name']", json!([1, "a"])),
            (".spec..size", json!([1, 5])),
            (".spec.items[*].size", json!([1, 5])),
            (".spec.items[?(@.size>2)].name", json!(["b"])),
            (".spec.items[?(@.size == @.used)].name", json!(["a"])),
            (".spec.items[?(@.name!='c<')].name", json!(["a", "b"])),
            (".status.conditions[?(@.type==\"Ready\")].status", json!(["True"])),
            (".status.conditions[?(@.type=='Ready')].status", json!(["True"])),
            (".status.conditions[?(@.type=Ready)].status", json!([])),
            (".status.conditions[?(@.type==Ready)].status", json!([])),
            (".status.conditions[?(@.reason)].status", json!([])),
        ] {
            let found = JsonPath::parse(path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!(json!(found.all(&object)), want, "{path}");
        }
        for path in [".a[", ".a....b", ".a[b]", ".a[1:2:3:4]", &"[?(@".repeat(9999)] {
            assert_eq!(JsonPath::parse(path), None, "{path}");
        }
    }
}
