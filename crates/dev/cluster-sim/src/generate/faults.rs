//! Faults, in the patterns of Sieve (OSDI 2022): a crash between two writes, a stale view, and events that are missed.
//!
//! A fault in an idle cluster tests little. So each pattern surrounds a move, and aims at the resources that the move
//! affects. If the fault must begin first, it is inserted before the move once that is known.

use super::builder::Builder;
use super::workload::{Move, Play, Workload};
use super::{lifecycle, nodes, pods, topics};
use crate::actions::{Action, TaintEffect};
use crate::script::{Effect, Fault, Recovery, RequestFilter, Span, Step};
use crate::world::{Component, Verb};

const PATTERNS: &[Move] = &[
    ("crash between writes", 8, crash_between_writes),
    ("repeated crashes", 3, |b, w| {
        topics::play(b, w);
        let of = Component::ControllerManager(any_server(b));
        for _ in 0..b.dice.between(2..=4) {
            b.wait_for_writes();
            crash(b, of, Span::default());
        }
    }),
    ("slow commits", 3, slow_commits),
    ("stale view", 8, |b, w| stale_view(b, w, two_moves, Recovery::CatchUp)),
    ("missed events", 4, |b, w| stale_view(b, w, two_moves, Recovery::Relist)),
    ("missed recreation", 4, |b, w| {
        stale_view(
            b,
            w,
            lifecycle::recreate,
            b.dice.pick(&[Recovery::Relist, Recovery::Relist, Recovery::CatchUp]),
        );
    }),
    ("downtime", 4, downtime),
    ("time travel", 2, time_travel),
    ("failing requests", 10, failing_requests),
    ("request of a dead process", 3, late_request),
    ("API server outage", 2, outage),
    ("restore", 2, restore),
    ("node outage", 8, node_outage),
    ("failing sandboxes", 1, |b, w| {
        b.fault(Fault::FailSandboxes { node: b.any_node(), lasts: seconds(b, &[5, 30, 120]) });
        topics::play(b, w);
    }),
    ("dying containers", 3, |b, w| {
        pods::end(b, w);
        b.short_pause();
        topics::play(b, w);
    }),
    ("failing probes", 3, failing_probes),
];

/// Appends a fault, with the moves that it disturbs.
pub(super) fn play(b: &mut Builder, w: &mut Workload) {
    b.dice.choose(PATTERNS)(b, w);
}

fn seconds(b: &Builder, candidates: &[u64]) -> Span {
    Span::seconds(b.dice.pick(candidates))
}

/// Usually the first, whose components lead until they fail.
pub(super) fn any_server(b: &Builder) -> u8 {
    if b.dice.chance(0.5) { 0 } else { b.dice.between(0..=b.setup.servers - 1) }
}

/// One of the affected resources, and a component that acts on it.
fn aim(b: &Builder) -> (Component, &'static str) {
    let resource = b.dice.pick(b.affected);
    (actor(b, resource), resource)
}

/// A component that acts on a resource.
pub(super) fn actor(b: &Builder, resource: &str) -> Component {
    let server = any_server(b);
    let others: &[Component] = match resource {
        "pods" | "nodes" => &[Component::Scheduler(server), Component::Kubelet(b.any_node())],
        "persistentvolumeclaims" | "persistentvolumes" => {
            &[Component::Scheduler(server), Component::StorageDriver]
        }
        "volumeattachments" => &[Component::StorageDriver],
        "services" | "resourcequotas" | "poddisruptionbudgets" | "namespaces" => {
            &[Component::ApiServer(server)]
        }
        _ => &[],
    };
    let is_other = !others.is_empty() && b.dice.chance(0.35);
    if is_other { b.dice.pick(others) } else { Component::ControllerManager(server) }
}

/// Lets the caches of a process that starts fill in any order, or one of them last.
pub(super) fn slow_lists(b: &Builder, of: Component, lasts: Span) -> Fault {
    let resource = b.dice.pick(&[None, Some("pods"), Some(b.dice.pick(b.affected))]);
    let one_in = if resource.is_some() { 1 } else { 2 };
    let matching = RequestFilter { resource: resource.map(str::to_owned), verb: Some(Verb::List) };
    Fault::Flaky { of, matching, one_in, effect: Effect::DelayRequest(seconds(b, &[1, 1, 3])), lasts }
}

/// Hits the controllers when they react to something that a timer tells them.
fn disturb_reaction(b: &mut Builder, lasts: Span) {
    let (of, matching) = (Component::ControllerManager(any_server(b)), RequestFilter::default());
    let effect = b.dice.pick(&[Effect::Error, Effect::LoseResponse]);
    b.fault(b.dice.pick(&[
        Fault::Fragile { of, one_in: 2, lasts },
        Fault::Flaky { of, matching, one_in: 3, effect, lasts },
    ]));
}

fn crash(b: &mut Builder, of: Component, lasts: Span) {
    if !matches!(of, Component::ApiServer(_)) && b.dice.chance(0.6) {
        b.fault(slow_lists(b, of, Span::seconds(lasts.0.as_secs() + 2)));
    }
    b.fault(Fault::Crash { of, lasts });
}

/// A move overtakes the writes that the one before it has caused, after they were admitted.
fn slow_commits(b: &mut Builder, w: &mut Workload) {
    before(b, w, two_moves, |b| Fault::Flaky {
        of: Component::ControllerManager(any_server(b)),
        matching: RequestFilter { resource: None, verb: b.dice.pick(&[None, Some(Verb::Create)]) },
        one_in: b.dice.between(1..=2),
        effect: Effect::DelayCommit(seconds(b, &[2, 3])),
        lasts: Span::seconds(10),
    });
}

/// Makes a move, and inserts a fault before it.
fn before(b: &mut Builder, w: &mut Workload, play: Play, fault: impl FnOnce(&Builder) -> Fault) {
    let start = b.steps.len();
    play(b, w);
    let fault = fault(b);
    b.steps.insert(start, Step::Fault(fault));
}

fn two_moves(b: &mut Builder, w: &mut Workload) {
    topics::play(b, w);
    b.short_pause();
    topics::play(b, w);
}

fn crash_between_writes(b: &mut Builder, w: &mut Workload) {
    topics::play(b, w);
    b.wait_for_writes();
    let of = aim(b).0;
    let is_server = matches!(of, Component::ApiServer(_));
    crash(b, of, if is_server { Span::seconds(1) } else { seconds(b, &[0, 1, 1, 5, 20]) });
    if is_server {
        b.wait_seconds(2..=5);
    }
}

/// The longest periods outlast a controller's expectations.
fn stale_view(b: &mut Builder, w: &mut Workload, play: Play, then: Recovery) {
    before(b, w, play, |b| {
        let (of, resource) = aim(b);
        let resource = b.dice.chance(0.85).then(|| resource.to_owned());
        Fault::StaleCache { of, resource, lasts: seconds(b, &[1, 3, 5, 10, 10, 30, 30, 90, 330]), then }
    });
}

/// A component sees only the sum of several changes. With two servers, its peer takes over.
fn downtime(b: &mut Builder, w: &mut Workload) {
    before(b, w, two_moves, |b| {
        let of = match aim(b).0 {
            Component::ApiServer(number) => Component::ControllerManager(number),
            other => other,
        };
        let lasts = seconds(b, &[3, 12, 20, 40, 150]);
        if b.dice.chance(0.5) { Fault::Crash { of, lasts } } else { Fault::Partition { of, lasts } }
    });
}

/// A component restarts, and lists from a watch cache that is behind what it has already seen.
fn time_travel(b: &mut Builder, w: &mut Workload) {
    before(b, w, two_moves, |b| Fault::StaleCache {
        of: Component::ApiServer(any_server(b)),
        resource: Some(aim(b).1.to_owned()),
        lasts: seconds(b, &[10, 30, 60]),
        then: b.dice.pick(&[Recovery::CatchUp, Recovery::Relist]),
    });
    b.short_pause();
    b.fault(Fault::Crash { of: aim(b).0, lasts: Span::seconds(1) });
}

fn failing_requests(b: &mut Builder, w: &mut Workload) {
    before(b, w, topics::play, |b| {
        let delay = b.dice.pick(&[Span::millis(300), Span::seconds(2), Span::seconds(8), Span::seconds(40)]);
        let effect = b.dice.choose(&[
            ("conflicts", 3, Effect::Conflict),
            ("errors", 3, Effect::Error),
            ("lost responses", 4, Effect::LoseResponse),
            ("late requests", 2, Effect::DelayRequest(delay)),
            ("late responses", 2, Effect::DelayResponse(delay)),
        ]);
        let (of, matching) = requests(b, effect);
        Fault::Requests { of, matching, count: b.dice.pick(&[1, 1, 1, 2, 3, 6, 15]), effect }
    });
}

/// Requests that a component is likely to send, and that can suffer the effect.
fn requests(b: &Builder, effect: Effect) -> (Component, RequestFilter) {
    let (of, resource) = aim(b);
    let status = format!("{resource}/status");
    let has_status =
        !matches!(resource, "controllerrevisions" | "endpoints" | "endpointslices" | "configmaps");
    let (resource, verb) = match of {
        _ if b.dice.chance(0.25) => return (of, RequestFilter::default()),
        Component::Scheduler(_) if matches!(resource, "pods" | "nodes") => {
            (b.dice.pick(&["pods/binding", "pods/binding", "pods/status", "pods"]), None)
        }
        Component::Kubelet(_) => (b.dice.pick(&[&status, "pods/status", "pods"]), None),
        Component::ControllerManager(_) if has_status && resource != "pods" && b.dice.chance(0.5) => {
            (&*status, None)
        }
        Component::ControllerManager(_) if effect != Effect::Conflict => {
            let verbs: &[_] = match resource {
                "pods" => {
                    &[Some(Verb::Create), Some(Verb::Create), Some(Verb::Delete), Some(Verb::Patch), None]
                }
                _ => &[Some(Verb::Get), None, None, None],
            };
            (resource, b.dice.pick(verbs))
        }
        _ => (resource, None),
    };
    (of, RequestFilter { resource: Some(resource.to_owned()), verb })
}

/// A write arrives after its sender's successor has begun to work.
fn late_request(b: &mut Builder, w: &mut Workload) {
    let start = b.steps.len();
    topics::play(b, w);
    let effect = Effect::DelayRequest(seconds(b, &[5, 20, 40]));
    let (of, matching) = requests(b, effect);
    b.steps
        .insert(start, Step::Fault(Fault::Requests { of, matching, count: b.dice.between(1..=2), effect }));
    b.wait_seconds(1..=2);
    b.fault(Fault::Crash { of, lasts: Span::seconds(1) });
}

fn outage(b: &mut Builder, w: &mut Workload) {
    topics::play(b, w);
    b.wait_for_writes();
    let (of, lasts) = (Component::ApiServer(any_server(b)), seconds(b, &[1, 5, 20, 70]));
    b.fault(if b.dice.chance(0.6) { Fault::Crash { of, lasts } } else { Fault::Partition { of, lasts } });
    // Without a server, further actions would only be refused.
    if b.setup.servers == 1 {
        b.wait(Span::seconds(lasts.0.as_secs() + 2));
    }
}

/// The store returns to a state in the middle of a change, while the nodes run what came later.
fn restore(b: &mut Builder, w: &mut Workload) {
    topics::play(b, w);
    b.pause();
    b.fault(Fault::Snapshot);
    for _ in 0..b.dice.between(1..=2) {
        topics::play(b, w);
        b.pause();
    }
    b.fault(Fault::Restore);
    b.wait_seconds(5..=30);
}

/// A node is away: briefly, past the grace period, or past the default toleration.
fn node_outage(b: &mut Builder, w: &mut Workload) {
    let (node, lasts) = (b.any_node(), seconds(b, &[2, 20, 70, 130, 130, 180, 420]));
    let of = Component::Kubelet(node);
    b.fault(b.dice.pick(&[
        Fault::PowerOff { node, lasts },
        Fault::PowerOff { node, lasts },
        Fault::Partition { of, lasts },
        Fault::Crash { of, lasts },
    ]));
    let is_off = matches!(b.steps.last(), Some(Step::Fault(Fault::PowerOff { .. })));
    if b.dice.chance(0.5) {
        disturb_reaction(b, lasts.min(Span::seconds(65)));
    }
    // The script must last, since its end also ends the fault.
    let length = lasts.0.as_secs();
    if b.dice.chance(0.5) {
        topics::play(b, w);
    }
    b.wait_seconds(length * 2 / 3..=length);
    match b.dice.between(0..=5) {
        0 => nodes::delete(b, node),
        1 if is_off => {
            let key = "node.kubernetes.io/out-of-service".to_owned();
            b.act(Action::Taint {
                node,
                key: key.clone(),
                value: String::new(),
                effect: TaintEffect::NoExecute,
            });
            b.wait_seconds(5..=40);
            b.act(Action::Untaint { node, key });
        }
        _ => topics::play(b, w),
    }
}

/// A pod stops being ready, or is restarted, and something happens meanwhile.
fn failing_probes(b: &mut Builder, w: &mut Workload) {
    if w.base["spec"]["containers"][0]["readinessProbe"].is_null() {
        return pods::end(b, w);
    }
    b.fault(Fault::FailProbes { pod: w.any(b, "Pod"), lasts: seconds(b, &[20, 40, 120]) });
    b.wait_seconds(10..=20);
    topics::play(b, w);
}
