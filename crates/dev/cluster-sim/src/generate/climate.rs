//! Faults that last for a whole episode of a script, so that races are the normal case in it.
//!
//! They are inserted when the episode is written, since they aim at what it does and must last as long.

use std::time::Duration;

use serde_json::json;

use super::builder::{Builder, affected_by, subject};
use super::dice::Choice;
use super::faults::{actor, any_server, slow_lists};
use crate::actions::{Action, TaintEffect};
use crate::script::{Effect, Fault, Recovery, RequestFilter, Span, Step};
use crate::world::{Component, Verb};

/// What a wait for writes is assumed to take. Most end at once, and the others time out.
const WAIT_FOR_WRITES: Duration = Duration::from_secs(4);

/// The longest gap in a watch.
const GAP_MAX: Span = Span::seconds(150);

/// The most edits of a bystander in an episode.
const EDITS_MAX: usize = 5;

/// Adds faults to the episode that begins at a step.
type Climate = fn(&mut Builder, usize);

/// A lag is the most frequent, because the checks excuse little for it.
const CLIMATES: &[Choice<Climate>] = &[
    ("lagging resources", 6, lagging_resources),
    ("uneven watches", 6, uneven_watches),
    ("flaky requests", 4, flaky_requests),
    ("failing first attempts", 2, first_attempts),
    ("slow store", 2, slow_store),
    ("fragile process", 3, fragile_process),
    ("gaps", 4, gaps),
];

/// Disturbs the steps from `start` on, and the reactions to the last of them.
pub(super) fn cover(b: &mut Builder, start: usize) {
    b.wait_seconds(3..=12);
    if b.dice.chance(0.15) {
        bystander(b, start);
    }
    for _ in 0..b.dice.pick(&[1, 1, 1, 2, 2, 3]) {
        b.dice.choose(CLIMATES)(b, start);
    }
}

fn duration(steps: &[Step]) -> Span {
    let each = steps.iter().map(|step| match step {
        Step::Wait(span) => span.0,
        Step::WaitFor(_) => WAIT_FOR_WRITES,
        _ => Duration::from_millis(100),
    });
    Span::seconds(each.sum::<Duration>().as_secs() + 2)
}

fn insert(b: &mut Builder, start: usize, fault: impl FnOnce(&Builder, Span) -> Fault) {
    let fault = fault(b, duration(&b.steps[start..]));
    b.steps.insert(start, Step::Fault(fault));
}

/// A resource that an action of the episode affects.
fn any_resource(b: &Builder, start: usize) -> &'static str {
    let affected = b.steps[start..].iter().filter_map(|step| match step {
        Step::Do(action) => Some(affected_by(subject(action))),
        _ => None,
    });
    let all: Vec<_> = affected.chain([b.affected]).collect();
    b.dice.pick(b.dice.pick(&all))
}

/// An API server refuses consistent reads when its cache is three seconds behind.
fn lag(b: &Builder, of: Component, resource: Option<&str>, lasts: Span) -> Fault {
    let is_server = matches!(of, Component::ApiServer(_));
    let millis = b.dice.pick(if is_server { &[300, 1000][..] } else { &[300, 1000, 2000, 2000, 4000] });
    Fault::Lag { of, resource: resource.map(str::to_owned), by: Span::millis(millis), lasts }
}

fn lagging_resources(b: &mut Builder, start: usize) {
    for _ in 0..b.dice.between(1..=2) {
        let resource = any_resource(b, start);
        insert(b, start, |b, lasts| lag(b, actor(b, resource), Some(resource), lasts));
    }
}

fn uneven_watches(b: &mut Builder, start: usize) {
    let server = any_server(b);
    insert(b, start, |b, lasts| lag(b, Component::ControllerManager(server), None, lasts));
    for of in [Component::Scheduler(server), Component::Kubelet(b.any_node())] {
        if b.dice.chance(0.4) {
            insert(b, start, |b, lasts| lag(b, of, None, lasts));
        }
    }
}

/// Another user edits objects just after they have changed, while the controllers still react to that change.
fn bystander(b: &mut Builder, start: usize) {
    let edits =
        (start..b.steps.len()).rev().filter_map(|at| Some((at + 1, unrelated_edit(&b.steps[at], at)?)));
    let mut edits: Vec<_> = edits.collect();
    while edits.len() > EDITS_MAX {
        edits.remove(b.dice.between(0..=edits.len() - 1));
    }
    if edits.is_empty() {
        return;
    }
    for (at, edit) in edits {
        b.steps.insert(at, Step::Do(edit));
        b.steps.insert(at, Step::Wait(Span::millis(b.dice.between(20..=200))));
    }
    let of = Component::ControllerManager(any_server(b));
    insert(b, start, |b, lasts| lag(b, of, None, lasts));
}

/// A new label or taint for the object that a step changes. Endpoints and slices get their labels from a Service.
fn unrelated_edit(step: &Step, number: usize) -> Option<Action> {
    match step {
        Step::Do(Action::Patch { target, .. }) if !target.kind.starts_with("Endpoint") => {
            let labels = json!({"edit": number.to_string()});
            Some(Action::merge(target.clone(), json!({"metadata": {"labels": labels}})))
        }
        Step::Do(Action::Cordon(node) | Action::Drain(node) | Action::Uncordon(node)) => {
            Some(Action::Taint {
                node: *node,
                key: format!("edit-{number}"),
                value: String::new(),
                effect: TaintEffect::PreferNoSchedule,
            })
        }
        _ => None,
    }
}

fn flaky_requests(b: &mut Builder, start: usize) {
    let of = actor(b, any_resource(b, start));
    for _ in 0..b.dice.between(1..=2) {
        let delay = Span::millis(b.dice.pick(&[300, 1500]));
        let (effect, verb) = b.dice.choose(&[
            ("conflicts", 2, (Effect::Conflict, None)),
            ("errors", 4, (Effect::Error, None)),
            ("failing reads", 2, (Effect::Error, Some(Verb::Get))),
            ("lost responses", 4, (Effect::LoseResponse, None)),
            ("late requests", 2, (Effect::DelayRequest(delay), None)),
            ("late responses", 2, (Effect::DelayResponse(delay), None)),
            ("late reads", 1, (Effect::DelayResponse(delay), Some(Verb::Get))),
        ]);
        let (matching, one_in) = (RequestFilter { resource: None, verb }, b.dice.pick(&[3, 4, 8]));
        insert(b, start, |_, lasts| Fault::Flaky { of, matching, one_in, effect, lasts });
    }
}

fn first_attempts(b: &mut Builder, start: usize) {
    let of = Component::ControllerManager(any_server(b));
    insert(b, start, |_, lasts| Fault::FirstAttempts { of, effect: Effect::Error, lasts });
}

/// Writes are admitted in one state of the cluster, and stored in another.
fn slow_store(b: &mut Builder, start: usize) {
    insert(b, start, |b, lasts| Fault::Flaky {
        of: Component::ControllerManager(any_server(b)),
        matching: RequestFilter { resource: None, verb: Some(Verb::Create) },
        one_in: b.dice.between(1..=2),
        effect: Effect::DelayCommit(Span::seconds(b.dice.between(2..=3))),
        lasts,
    });
}

fn fragile_process(b: &mut Builder, start: usize) {
    let of = match actor(b, any_resource(b, start)) {
        Component::ApiServer(_) | Component::StorageDriver => Component::ControllerManager(0),
        other => other,
    };
    if b.dice.chance(0.5) {
        insert(b, start, |b, lasts| slow_lists(b, of, lasts));
    }
    insert(b, start, |b, lasts| Fault::Fragile { of, one_in: b.dice.pick(&[2, 4, 8]), lasts });
}

/// A watch misses both the creation and the deletion of a name, in either order.
fn gaps(b: &mut Builder, start: usize) {
    for _ in 0..3 {
        let steps = &b.steps;
        let ends = |from: usize| {
            let (kind, name) = created_or_deleted(&steps[from])?;
            let to =
                (from + 1..steps.len()).find(|to| created_or_deleted(&steps[*to]) == Some((kind, name)))?;
            let resource = format!("{}s", kind.to_lowercase().trim_end_matches('s'));
            Some((from, resource, duration(&steps[from..to]))).filter(|(.., lasts)| *lasts <= GAP_MAX)
        };
        let all: Vec<_> = (start..steps.len()).filter_map(ends).collect();
        if all.is_empty() {
            return uneven_watches(b, start);
        }
        let (from, resource, lasts) = b.dice.pick(&all);
        let of = actor(b, &resource);
        let gap = Fault::StaleCache { of, resource: Some(resource), lasts, then: Recovery::Relist };
        b.steps.insert(from, Step::Fault(gap));
    }
}

/// The kind and the name of the object that a step creates or deletes.
fn created_or_deleted(step: &Step) -> Option<(&str, &str)> {
    match step {
        Step::Do(Action::Create(manifest)) => {
            manifest["kind"].as_str().zip(manifest["metadata"]["name"].as_str())
        }
        Step::Do(Action::Delete { target, .. }) => Some((&target.kind, target.name.as_deref()?)),
        _ => None,
    }
}
