//! Fuzz target for expressions. See fuzz/README.md.
//!
//! Random text rarely parses, so the input selects tokens to concatenate. Built only for tests or with the `fuzzing`
//! feature.

use isopod_api::json;

use crate::{Budget, Environment, Sizes, Type, Value, Variables, limits};

/// A fuzz target: name, function and seed inputs.
pub type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[("expressions", expressions, seeds)];

#[rustfmt::skip]
const WORDS: &[&str] = &[
    "x", "x", "x", "y", "i", "1", "2", "0", "-1", "1u", "1.5", "'a'", "'a,b'", "b'a'", "true", "false", "null", "[]", "{}",
    "[1, 2]", "{'a': 1}", "(", ")", "(", ")", "(", ")", "[", "]", "[", "]", "{", "}", ",", ",", ",", ":", "?", ".", ".", ".",
    ".a", ".b", ".?a", "[?", "+", "+", "-", "*", "/", "%", "==", "!=", "<", ">=", "in", "&&", "||", "!", "has(", "has(x.a)",
    ".all(i, ", ".exists(i, ", ".exists_one(i, ", ".map(i, ", ".filter(i, ", ".all(i, j, ", ".transformMap(i, j, ",
    ".transformList(i, j, ", ".sortBy(i, ", ".optMap(i, ", ".size()", ".split(','", ".join(", ".replace('a', ", ".matches(",
    ".find(", ".findAll(", ".startsWith(", ".contains(", ".indexOf(", ".substring(", ".charAt(", ".lowerAscii()", ".trim()",
    ".format([", "'%s'", "'%.3f'", ".flatten()", ".distinct()", ".reverse()", ".sort()", ".slice(", ".sum()", ".max()",
    ".isSorted()", "lists.range(", "sets.contains(", "sets.equivalent(", "url(", "ip(", "cidr(", "quantity(", "semver(",
    "timestamp(", "duration(", "int(", "string(", "double(", "dyn(", "type(", "size(", "optional.of(", "optional.none()",
    ".orValue(", ".or(", ".value()", ".hasValue()", ".getFullYear()", ".getSeconds()", "'1h'", "'10Mi'", "'1.2.3'", "'::1'",
    "'10.0.0.0/8'", "'a+'", "Object{a: ", "JSONPatch{op: ",
];

struct FixedVariables(isopod_api::Value);

impl Variables for FixedVariables {
    fn get(&self, name: &str) -> Option<Value<'_>> {
        (name == "x").then(|| (&self.0).into())
    }
}

/// Gives no size bounds.
struct Unknown;

impl Sizes for Unknown {
    fn max(&self, _: &[&str]) -> Option<u64> {
        None
    }
}

/// Checks that an expression is either rejected, or deterministic and within its cost limit.
pub fn expressions(data: &[u8]) {
    let words = data.iter().take(400).map(|byte| WORDS[usize::from(*byte) % WORDS.len()]);
    let source = words.collect::<Vec<_>>().join(" ");
    let environment = Environment::new().variable("x", Type::Dyn).patches();
    let Ok(program) = environment.compile(&source, &[]) else { return };
    program.cost(&Unknown);
    let variables = FixedVariables(json!({"a": [1, 2, {"b": "c"}], "b": "a,b", "c": null, "d": 1.5}));
    let run = || {
        let mut budget = Budget::new(limits::PER_CALL);
        let value = program.evaluate(&variables, &mut budget);
        if let Ok(value) = &value {
            value.to_json();
        }
        (format!("{value:?}"), budget.left())
    };
    assert_eq!(run(), run(), "{source}");
}

fn seeds() -> Vec<Vec<u8>> {
    vec![vec![0, 41, 61, 4, 53, 5, 22], (0..=127).collect(), vec![21; 400], vec![58; 400]]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzzed_expressions_do_not_panic() {
        isopod_fuzzing::run_random(TARGETS, "expressions", (0..30_000).map(|number| 3 + number % 12));
    }
}
