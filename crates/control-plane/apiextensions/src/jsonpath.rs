//! JSONPath for printer columns: `.spec.replicas`, `.metadata.labels.example\.com/name`, `.items[0].name`,
//! `.status.conditions[?(@.type=="Ready")].status`.
//!
//! Matches `client-go/util/jsonpath` for the forms that CRDs use. Any other path yields no column.

use isopod_api::Value;

/// A parsed path.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath(Vec<Step>);

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(Box<str>),
    Index(i64),
    All,
    Where { path: JsonPath, test: Test, value: Value },
    Has(JsonPath),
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
    /// Parses a path. `None` if it is invalid or unsupported.
    pub fn parse(text: &str) -> Option<JsonPath> {
        let mut rest = text.trim().strip_prefix('$').unwrap_or_else(|| text.trim());
        let mut steps = Vec::new();
        while !rest.is_empty() {
            if let Some(inner) = rest.strip_prefix('[') {
                let end = closing(inner)?;
                steps.push(bracket(inner[..end].trim())?);
                rest = &inner[end + 1..];
            } else {
                rest = rest.strip_prefix('.').or_else(|| steps.is_empty().then_some(rest))?;
                let (name, after) = field(rest);
                match name.as_str() {
                    "" if after.starts_with('[') || rest.is_empty() => {}
                    "" => return None,
                    "*" => steps.push(Step::All),
                    name => steps.push(Step::Field(name.into())),
                }
                rest = after;
            }
        }
        Some(JsonPath(steps))
    }

    /// The first value that the path leads to.
    pub fn first<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        self.all(value).into_iter().next()
    }

    /// All values that the path leads to.
    pub fn all<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        self.0
            .iter()
            .fold(vec![value], |found, step| found.into_iter().flat_map(|value| step.follow(value)).collect())
    }
}

impl Step {
    fn follow<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        let items = || -> Vec<&'v Value> {
            match value {
                Value::Array(items) => items.iter().collect(),
                Value::Object(map) => map.values().collect(),
                _ => Vec::new(),
            }
        };
        match self {
            Step::Field(name) => value.get(&**name).into_iter().collect(),
            Step::All => items(),
            Step::Index(at) => {
                let list = value.as_array().map_or(&[][..], Vec::as_slice);
                let length = i64::try_from(list.len()).unwrap_or(i64::MAX);
                let at = if *at < 0 { length + at } else { *at };
                usize::try_from(at).ok().and_then(|at| list.get(at)).into_iter().collect()
            }
            Step::Has(path) => items().into_iter().filter(|item| path.first(item).is_some()).collect(),
            Step::Where { path, test, value: wanted } => {
                let fits = |item: &&Value| path.first(item).is_some_and(|found| test.holds(found, wanted));
                items().into_iter().filter(fits).collect()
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
            Test::Equal => found == wanted || order.is_some_and(std::cmp::Ordering::is_eq),
            Test::Unequal => !Test::Equal.holds(found, wanted),
            Test::Less => order.is_some_and(std::cmp::Ordering::is_lt),
            Test::LessOrEqual => order.is_some_and(std::cmp::Ordering::is_le),
            Test::Greater => order.is_some_and(std::cmp::Ordering::is_gt),
            Test::GreaterOrEqual => order.is_some_and(std::cmp::Ordering::is_ge),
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
    (name, "")
}

/// The position of the closing bracket, skipping nested brackets and quotes.
fn closing(text: &str) -> Option<usize> {
    let (mut depth, mut quote) = (0, None);
    for (at, c) in text.char_indices() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(c),
            (None, '[') => depth += 1,
            (None, ']') if depth == 0 => return Some(at),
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

fn bracket(text: &str) -> Option<Step> {
    if text == "*" {
        return Some(Step::All);
    }
    if let Some(name) = quoted(text) {
        return Some(Step::Field(name.into()));
    }
    let Some(filter) = text.strip_prefix("?(").and_then(|rest| rest.strip_suffix(')')) else {
        return text.parse().ok().map(Step::Index);
    };
    let path = |text: &str| JsonPath::parse(text.trim().strip_prefix('@')?);
    for (written, test) in [
        ("==", Test::Equal),
        ("!=", Test::Unequal),
        ("<=", Test::LessOrEqual),
        (">=", Test::GreaterOrEqual),
        ("<", Test::Less),
        (">", Test::Greater),
    ] {
        if let Some((left, right)) = filter.split_once(written) {
            let right = right.trim();
            let value = match quoted(right) {
                Some(text) => text.into(),
                None => serde_json::from_str(right).ok()?,
            };
            return Some(Step::Where { path: path(left)?, test, value });
        }
    }
    path(filter).map(Step::Has)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn paths_lead_to_values() {
        let object = json!({"metadata": {"labels": {"example.com/name": "n"}}, "spec": {"replicas": 3,
            "items": [{"name": "a", "size": 1}, {"name": "b", "size": 5}]},
            "status": {"conditions": [{"type": "Synced", "status": "False"}, {"type": "Ready", "status": "True"}]}});
        for (path, want) in [
            (".spec.replicas", json!([3])),
            ("spec.replicas", json!([3])),
            (".spec.nothing", json!([])),
            (r".metadata.labels.example\.com/name", json!(["n"])),
            (".metadata.labels['example.com/name']", json!(["n"])),
            (".spec.items[0].name", json!(["a"])),
            (".spec.items[-1].name", json!(["b"])),
            (".spec.items[*].name", json!(["a", "b"])),
            (".spec.items[?(@.size>2)].name", json!(["b"])),
            (".status.conditions[?(@.type==\"Ready\")].status", json!(["True"])),
            (".status.conditions[?(@.type=='Ready')].status", json!(["True"])),
            (".status.conditions[?(@.reason)].status", json!([])),
        ] {
            let found = JsonPath::parse(path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!(json!(found.all(&object)), want, "{path}");
        }
        for path in [".a[", ".a[?(x==1)]", ".a..b", ".a[b]"] {
            assert_eq!(JsonPath::parse(path), None, "{path}");
        }
    }
}
