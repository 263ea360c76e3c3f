//! A container that runs on while its pod waits for it to end.

use isopod_api::view::View;

use super::case::{Case, Member, members};
use super::text::{absent, between, tail};
use crate::{Resource, Step};

/// The cause of a step that is no problem, and that a survey lists all the same.
pub(super) const STILL_RUNNING: &str = "StillRunning";
/// Seconds after which a survey lists the container.
const PATIENCE: i64 = 30;

pub(super) fn check(case: &Case) -> Option<Step> {
    let running = members(case.pod).find(|one| !one.is_sidecar() && one.status.state().running().is_set())?;
    if running.is_init { Some(init(case, &running)) } else { outliving(case, &running) }
}

fn waiting(case: &Case, age: i64, message: String) -> Step {
    case.waiting(if age > PATIENCE { STILL_RUNNING } else { "Starting" }, message)
}

fn init(case: &Case, member: &Member) -> Step {
    let (facts, age) = (case.scope.facts, case.scope.age(member.status.state().running().started_at()));
    let log = tail(case.log(member, false));
    let services = || facts.names(&Resource::SERVICES, Some(case.namespace()));
    let missing = log
        .iter()
        .rev()
        .take(5)
        .find_map(|line| unresolved(line, case.namespace()))
        .filter(|name| age > 15 && services().is_ok_and(|names| !names.contains(name)));
    let step = match missing {
        Some(name) => case.problem(
            "AwaitedServiceNotFound",
            format!(
                "{member} waits for {name}, but {}",
                absent(facts, &Resource::SERVICES, case.namespace(), name)
            ),
            format!("create the Service, or correct the name in {}", case.source()),
        ),
        None => waiting(case, age, format!("{member} has not finished")),
    };
    step.with_details(log)
}

/// The Service of the namespace that a log line fails to resolve.
fn unresolved<'l>(line: &'l str, namespace: &str) -> Option<&'l str> {
    let marks = [
        ("bad address '", "'"),
        ("can't resolve '", "'"),
        ("translate host name \"", "\""),
        ("getaddrinfo for host \"", "\""),
    ];
    let host = marks.into_iter().find_map(|(start, end)| between(line, start, end))?.split(':').next()?;
    let (name, domain) = host.split_once('.').unwrap_or((host, ""));
    (!name.is_empty() && (domain.is_empty() || domain.starts_with(&format!("{namespace}.svc"))))
        .then_some(name)
}

fn outliving(case: &Case, running: &Member) -> Option<Step> {
    let done = members(case.pod).find(|one| !one.is_init && one.status.state().terminated().is_set())?;
    let age = case.scope.age(done.status.state().terminated().finished_at());
    let message =
        format!("{done} has finished, but {running} is still running, so the pod does not complete");
    let hint = format!(
        "if {} is a sidecar, move it to `initContainers` with `restartPolicy: Always`",
        running.spec.name()
    );
    // Two workers may differ in length, so only a helper's name makes it a problem.
    let is_helper = |one: &Member| {
        ["sidecar", "proxy", "envoy", "fluent"].iter().any(|word| one.spec.name().contains(word))
    };
    let has_worker = members(case.pod)
        .any(|one| !one.is_init && !one.status.state().terminated().is_set() && !is_helper(&one));
    Some(match age > 2 * PATIENCE && !has_worker {
        true => case.problem("SidecarKeepsRunning", message, hint),
        false => waiting(case, age, message).with_hint(hint),
    })
}
