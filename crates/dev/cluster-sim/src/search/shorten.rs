//! Shortens a failing script while it breaks the same rule.
//!
//! Any change shifts the timing of all that follows, so nothing is inferred: the result is a script that was seen to fail.
//! Runs are expensive, so the changes that remove the most come first, and no script is run twice.

use std::collections::BTreeSet;

use isopod_api::Value;

use crate::script::flow::{from_value, to_value};
use crate::script::{Script, Setup, Span, Step};

/// Without these a manifest is refused or a step finds no object, which removing the whole step has tried.
const REQUIRED: [&str; 8] =
    ["apiVersion", "containers", "image", "kind", "metadata", "name", "spec", "template"];

/// The result of running a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trial {
    /// It broke the rule, when so many steps had begun.
    Fails(usize),
    /// It passed, or broke another rule.
    Differs,
    /// The budget is used up, and it was not run.
    Stop,
}

/// What shortening may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// It only removes whole steps.
    Steps,
    /// It also simplifies the setup and the fields of steps.
    Fields,
}

impl Scope {
    /// With other fields, a correct cluster would miss an expectation or refuse an action too.
    pub(super) fn of(rule: &str) -> Self {
        if rule.starts_with("expect-") || rule == "refused" { Self::Steps } else { Self::Fields }
    }
}

/// The shortest failing script that was found. `script` failed when `begun` steps had begun.
pub(super) fn shorten(
    script: Script,
    begun: usize,
    scope: Scope,
    run: impl FnMut(&Script) -> Trial,
) -> Script {
    let mut shortener = Shortener { tried: BTreeSet::from([script.to_string()]), best: script, run };
    let _: Result<(), Stopped> = shortener.shorten(begun, scope);
    shortener.best
}

struct Stopped;

struct Shortener<R> {
    best: Script,
    tried: BTreeSet<String>,
    run: R,
}

impl<R: FnMut(&Script) -> Trial> Shortener<R> {
    fn shorten(&mut self, begun: usize, scope: Scope) -> Result<(), Stopped> {
        self.attempt(|script| script.steps.truncate(begun))?;
        self.attempt(|script| script.steps.retain(|step| !matches!(step, Step::Fault(_))))?;
        loop {
            let before = self.best.clone();
            self.remove_steps()?;
            if scope == Scope::Fields {
                self.simplify_setup()?;
                self.join_waits()?;
                for index in (0..self.best.steps.len()).rev() {
                    self.simplify_step(index)?;
                }
            }
            if self.best == before {
                return Ok(());
            }
        }
    }

    /// Keeps a change if the script still fails.
    fn attempt(&mut self, change: impl FnOnce(&mut Script)) -> Result<bool, Stopped> {
        let mut candidate = self.best.clone();
        change(&mut candidate);
        self.try_script(candidate)
    }

    fn try_script(&mut self, mut candidate: Script) -> Result<bool, Stopped> {
        if !self.tried.insert(candidate.to_string()) {
            return Ok(false);
        }
        match (self.run)(&candidate) {
            Trial::Stop => Err(Stopped),
            Trial::Differs => Ok(false),
            Trial::Fails(begun) => {
                self.best.clone_from(&candidate);
                candidate.steps.truncate(begun);
                self.try_script(candidate)?;
                Ok(true)
            }
        }
    }

    /// Removes halves, then quarters and so on. It goes backwards, since later steps depend on earlier ones.
    fn remove_steps(&mut self) -> Result<(), Stopped> {
        let mut size = self.best.steps.len();
        loop {
            size = size.min(self.best.steps.len()).div_ceil(2);
            let mut end = self.best.steps.len();
            while end > 0 {
                let start = end.saturating_sub(size);
                self.attempt(|script| drop(script.steps.drain(start..end)))?;
                end = start.min(self.best.steps.len());
            }
            if size <= 1 {
                return Ok(());
            }
        }
    }

    fn simplify_setup(&mut self) -> Result<(), Stopped> {
        let Setup { cpus, servers, latency, transport, minor, .. } = Setup::default();
        self.attempt(|script| script.setup.servers = servers)?;
        for nodes in 1..self.best.setup.nodes {
            if self.attempt(|script| script.setup.nodes = nodes)? {
                break;
            }
        }
        self.attempt(|script| script.setup.transport = transport)?;
        self.attempt(|script| script.setup.latency = latency)?;
        self.attempt(|script| script.setup.minor = minor)?;
        self.attempt(|script| script.setup.cpus = cpus)?;
        Ok(())
    }

    fn join_waits(&mut self) -> Result<bool, Stopped> {
        self.attempt(|script| {
            script.steps.dedup_by(|later, earlier| {
                let (Step::Wait(later), Step::Wait(earlier)) = (later, earlier) else { return false };
                earlier.0 += later.0;
                true
            });
        })
    }

    /// Removes fields and lowers numbers, from the outside in.
    fn simplify_step(&mut self, index: usize) -> Result<(), Stopped> {
        let mut position = 0;
        // A changed expectation would fail for another reason.
        while let Some(step) = self.best.steps.get(index).filter(|step| !matches!(step, Step::Expect(_))) {
            let Some(variants) = simplifications(&to_value(step)).into_iter().nth(position) else { break };
            position += 1;
            for simpler in variants.iter().filter_map(|variant| from_value::<Step>(variant).ok()) {
                if self.attempt(|script| script.steps[index] = simpler)? {
                    // The position has a lower number or the next field.
                    position -= 1;
                    break;
                }
            }
        }
        Ok(())
    }
}

/// For each place in a value, the copies of the whole value that are simpler there, the simplest first.
fn simplifications(value: &Value) -> Vec<Vec<Value>> {
    let mut places = Vec::new();
    let mut add = |part: &Value, without: Option<Value>, with: &dyn Fn(Value) -> Value| {
        places.push(Vec::from_iter(without));
        places.extend(simplifications(part).into_iter().map(|place| place.into_iter().map(with).collect()));
    };
    match value {
        Value::Object(fields) => {
            for (name, field) in fields.iter() {
                let mut others = fields.clone();
                others.remove(name);
                let without = (!REQUIRED.contains(&&**name)).then(|| Value::Object(others.clone()));
                add(field, without, &|field| {
                    let mut fields = others.clone();
                    fields.insert(name.clone(), field);
                    Value::Object(fields)
                });
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let around =
                    |middle: &[Value]| Value::Array([&items[..index], middle, &items[index + 1..]].concat());
                add(item, (items.len() > 1).then(|| around(&[])), &|item| around(&[item]));
            }
        }
        _ => places.push(lower(value)),
    }
    places
}

/// Lower values of a number or a duration.
fn lower(value: &Value) -> Vec<Value> {
    if let Some(number) = value.as_u64() {
        let previous = if number <= 8 { number.saturating_sub(1) } else { number };
        let lower = BTreeSet::from([0, 1, number / 2, previous]);
        return lower.range(..number).map(to_value).collect();
    }
    // `100m` is a quantity.
    let span = value.as_str().filter(|text| text.ends_with('s')).and_then(|_| from_value::<Span>(value).ok());
    let seconds = span.map_or(0, |span| span.0.as_secs());
    [1, 10, 60, 300]
        .into_iter()
        .filter(|lower| *lower < seconds)
        .map(|lower| to_value(&Span::seconds(lower)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Fault;

    fn long_script() -> Script {
        let noise = "- wait: 7s\n- fault: {crash: {of: scheduler-0, lasts: 5s}}\n".repeat(15);
        let cause = "- fault: {requests: {of: kubelet-0, matching: {resource: pods, verb: get}, count: 40, effect: error}}";
        let setup = "setup: {nodes: 4, servers: 3, transport: text}";
        let text =
            format!("{setup}\nsteps:\n{noise}- fault: snapshot\n{noise}{cause}\n- wait: 100s\n{noise}");
        text.parse().unwrap()
    }

    /// Needs two nodes, a snapshot, then three failed requests for pods, and at once a wait of five seconds.
    fn bug(script: &Script) -> Trial {
        let snapshot = script.steps.iter().position(|step| *step == Step::Fault(Fault::Snapshot));
        let cause = script.steps.windows(2).position(|pair| {
            matches!(pair, [Step::Fault(Fault::Requests { matching, count: 3.., .. }), Step::Wait(span)]
                if matching.resource.is_some() && *span >= Span::seconds(5))
        });
        match snapshot.zip(cause) {
            Some((snapshot, cause)) if snapshot < cause && script.setup.nodes >= 2 => Trial::Fails(cause + 2),
            _ => Trial::Differs,
        }
    }

    #[test]
    fn only_what_the_failure_needs_is_left_after_few_runs() {
        let mut runs = 0;
        let short = shorten(long_script(), 63, Scope::Fields, |script| {
            runs += 1;
            bug(script)
        });
        let expected = "steps:\n- fault: snapshot\n\
            - fault: {requests: {of: kubelet-0, matching: {resource: pods}, count: 3, effect: error}}\n- wait: 10s";
        assert_eq!(short, expected.parse().unwrap());
        assert!(runs < 70, "{runs} runs");
    }

    #[test]
    fn a_failed_expectation_loses_only_whole_steps() {
        let long = long_script();
        let short = shorten(long.clone(), 63, Scope::of("expect-fields"), bug);
        assert_eq!(short.setup, long.setup);
        assert_eq!(short.steps.len(), 3);
        assert!(short.steps.iter().all(|step| long.steps.contains(step)), "{short}");
    }

    #[test]
    fn with_any_budget_the_result_was_seen_to_fail() {
        for budget in 0..40 {
            let (mut runs, mut last_failed) = (0, long_script());
            let short = shorten(long_script(), 63, Scope::Fields, |script| {
                runs += 1;
                let trial = if runs > budget { Trial::Stop } else { bug(script) };
                if matches!(trial, Trial::Fails(_)) {
                    last_failed = script.clone();
                }
                trial
            });
            assert_eq!(short, last_failed);
            assert!(runs <= budget + 1);
        }
    }
}
