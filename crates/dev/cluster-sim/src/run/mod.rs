//! Plays a script: starts the cluster, takes the steps, ends all faults, and waits until the cluster has settled.
//!
//! Besides the rules of the checks, a run breaks `panic@FILE:LINE` if any task panics, `start` or `heal` if the cluster
//! does not get that far, `expect-*` if an expectation of the script is false, and `refused` if a `do` step of a script
//! with expectations is refused.

mod diff;
pub mod options;
pub mod outcome;
pub mod trace;

use std::panic::{AssertUnwindSafe, PanicHookInfo};
use std::time::Duration;

use futures::FutureExt;
use isopod_api::identity::{GROUP_MASTERS, UserInfo};
use isopod_api::release::{Release, Selection};
use isopod_api::yaml;
use tokio::time::{sleep, timeout};

use self::options::Options;
use self::outcome::Outcome;
use crate::actions::{Action, User};
use crate::checks::{self, Verdict, Violation, require};
use crate::cluster::Cluster;
use crate::isolation;
use crate::observer::Observer;
use crate::script::flow::{fields, to_value};
use crate::script::{Expectation, Script, Step, Writes};
use crate::world::{Component, Occurrence, World};

/// How long the cluster may take to start, or to end its faults.
const START_MAX: Duration = Duration::from_secs(600);

/// A user gives up on a request after this time.
const ACTION_MAX: Duration = Duration::from_secs(60);

/// The time between two tries of the liveness rules, which get an hour.
const SETTLE_INTERVAL: Duration = Duration::from_secs(10);
const SETTLE_TRIES: usize = 360;

/// The last tries, among which the most frequent violation is reported.
const LAST_TRIES: usize = 60;

/// Plays a script. It selects the release, the panic hook and the logger of the process, which can therefore play only one.
///
/// # Errors
/// If the release is not served, or the filter of the logs is invalid.
pub fn run(script: &Script, options: &Options) -> anyhow::Result<Outcome> {
    Selection::of(Release::from_minor(script.setup.minor).check_served()?).apply();
    options.log.as_deref().map(trace::print_logs).transpose()?;
    Ok(isolation::isolate(script.seed, async || {
        let observer = Observer::with_options(script.setup.clone(), checks::all(), options.clone());
        fail_on_panic(observer.clone());
        let player = Player { observer: &observer, options };
        // The cluster is dropped after the observation has ended.
        let mut cluster = None;
        let mut playing = Box::pin(AssertUnwindSafe(player.play(script, &mut cluster)).catch_unwind());
        let verdict = tokio::select! {
            biased;
            () = observer.failed() => Ok(()),
            ended = &mut playing => ended.unwrap_or_else(|_| require(false, "aborted", || "the player panicked".into())),
        };
        let mut outcome = observer.finish();
        // What keeps a script from reaching its end cannot be ignored.
        outcome.violation = outcome.violation.or(verdict.err());
        for kind in &options.dump {
            let print = |object| trace::print(format_args!("---\n{}", yaml::to_string(object).trim_end()));
            observer.world().objects.of_kind(kind).for_each(print);
        }
        outcome
    }))
}

/// Tokio catches the panic of a task, and the cluster would go on without it.
fn fail_on_panic(observer: Observer) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic: &PanicHookInfo<'_>| {
        let place = panic.location().map(|place| format!("{}:{}", place.file(), place.line()));
        let detail = panic.payload_as_str().unwrap_or_default().to_owned();
        observer.fail(Violation { rule: format!("panic@{}", place.unwrap_or_default()), detail });
        print(panic);
    }));
}

struct Player<'r> {
    observer: &'r Observer,
    options: &'r Options,
}

impl Player<'_> {
    async fn play(&self, script: &Script, place: &mut Option<Cluster>) -> Verdict {
        self.observer.outcome().steps = Some(0);
        let started = timeout(START_MAX, Cluster::start(&script.setup, self.observer.clone())).await;
        let cluster = started
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| Violation { rule: "start".to_owned(), detail: format!("{error:#}") })?;
        let cluster = &*place.insert(cluster);
        let process = cluster.network().process(Component::User);
        let administrator = UserInfo::authenticated("admin", &[GROUP_MASTERS]);
        let user = User::new(process.client(administrator), self.observer.clone());
        let has_expectations = script.steps.iter().any(|step| matches!(step, Step::Expect(_)));
        for (step, number) in script.steps.iter().zip(1..) {
            self.stop_if_failed().await;
            self.observer.outcome().steps = Some(number);
            self.trace("step", || format!("{number} {}", fields(&to_value(step))));
            match step {
                Step::Wait(span) => sleep(span.0).await,
                Step::WaitFor(writes) => self.wait_for(writes.clone()).await,
                Step::Do(action) | Step::Try(action) => {
                    let Err(error) = self.act(&user, action).await else { continue };
                    let detail = format!("step {number}: {error}");
                    self.observer.outcome().refused_steps.push(detail.clone());
                    if has_expectations && matches!(step, Step::Do(_)) {
                        self.observer.fail(Violation { rule: "refused".to_owned(), detail });
                    }
                }
                Step::Fault(fault) => cluster.inject(fault),
                Step::Expect(expectation) => {
                    if let Err(Violation { rule, detail }) = self.expect(expectation).await {
                        self.observer.fail(Violation { rule, detail: format!("step {number}: {detail}") });
                    }
                }
            }
        }
        self.stop_if_failed().await;
        self.trace("heal", || "the script has ended".to_owned());
        user.stop();
        let healed = timeout(START_MAX, cluster.heal()).await;
        require(healed.is_ok(), "heal", || "the faults did not end".to_owned())?;
        if let Some(violation) = self.settle().await {
            self.observer.fail(violation);
        }
        Ok(())
    }

    /// A step that does not wait can break a rule too.
    async fn stop_if_failed(&self) {
        if self.observer.has_failed() {
            std::future::pending::<()>().await;
        }
    }

    fn trace(&self, word: &str, text: impl FnOnce() -> String) {
        if self.options.trace {
            trace::line(word, text());
        }
    }

    /// Returns at the virtual instant of the last write. A message takes longer, so no component has reacted to it.
    async fn wait_for(&self, Writes { writes: mut left, of }: Writes) {
        if left == 0 {
            return;
        }
        let written = self.observer.until(move |occurrence, _| {
            if let Occurrence::Write(write) = occurrence
                && !write.is_routine()
                && write.sender().is_none_or(|sender| sender.component != Component::User)
                && of.as_ref().is_none_or(|resource| resource == write.resource)
            {
                left -= 1;
            }
            left == 0
        });
        let _ = timeout(Writes::WAIT_MAX.0, written).await;
    }

    async fn act(&self, user: &User, action: &Action) -> Result<(), String> {
        let result =
            timeout(ACTION_MAX, user.act(action)).await.unwrap_or_else(|_| Err("no response".into()));
        if let Err(error) = &result {
            self.trace("refused", || error.clone());
        }
        let action = to_value(action);
        let variant = action.as_object().and_then(|fields| fields.keys().next()).map(|name| &**name);
        let kind = variant.or(action.as_str()).unwrap_or_default();
        self.observer.outcome().statistics.count_action(kind, &result);
        result
    }

    async fn expect(&self, expectation: &Expectation) -> Verdict {
        if expectation.check(&self.observer.world()).is_err() {
            self.first_state(expectation, expectation.within.0, Verdict::is_ok).await?;
        }
        if expectation.lasts.0.is_zero() {
            return Ok(());
        }
        expectation.check(&self.observer.world())?;
        self.first_state(expectation, expectation.lasts.0, Verdict::is_err).await
    }

    /// The first verdict that is `wanted` after a change of the store, or that at the end of the time.
    async fn first_state(&self, of: &Expectation, time: Duration, wanted: fn(&Verdict) -> bool) -> Verdict {
        let (expectation, (sender, mut found)) = (of.clone(), tokio::sync::mpsc::channel(1));
        let reached = self.observer.until(move |occurrence, world: &World| {
            let is_change = match occurrence {
                Occurrence::Write(write) => write.kind == expectation.of.kind,
                other => matches!(other, Occurrence::Restored(_)),
            };
            let verdict = is_change.then(|| expectation.check(world));
            verdict.filter(wanted).is_some_and(|verdict| sender.try_send(verdict).is_ok())
        });
        let _ = timeout(time, reached).await;
        found.try_recv().unwrap_or_else(|_| of.check(&self.observer.world()))
    }

    /// Waits until all liveness rules hold at once, or returns the one that is in the way.
    async fn settle(&self) -> Option<Violation> {
        let mut tries: Vec<Vec<Violation>> = Vec::new();
        for left in (0..SETTLE_TRIES).rev() {
            sleep(SETTLE_INTERVAL).await;
            if self.observer.is_settled() {
                return None;
            }
            if left >= LAST_TRIES && !self.options.trace {
                continue;
            }
            let unsettled = self.observer.unsettled();
            for new in unsettled.iter().filter(|new| tries.last().is_none_or(|last| !last.contains(new))) {
                self.trace("unsettled", || format!("{}: {}", new.rule, new.detail));
            }
            tries.push(unsettled);
        }
        most_persistent(&tries[tries.len() - LAST_TRIES..]).cloned()
    }
}

/// The latest violation of the most frequent rule. Among equals, that of the first check.
fn most_persistent(tries: &[Vec<Violation>]) -> Option<&Violation> {
    let frequency = |rule: &str| tries.iter().flatten().filter(|other| other.rule == rule).count();
    tries.iter().flat_map(|found| found.iter().rev()).max_by_key(|violation| frequency(&violation.rule))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_violation_is_preferred_to_a_passing_one() {
        let broken = |rule: &str, detail: &str| Violation { rule: rule.into(), detail: detail.into() };
        let tries = [
            vec![broken("lasting", "old"), broken("consequence", "")],
            vec![broken("passing", ""), broken("lasting", "new"), broken("consequence", "")],
        ];
        assert_eq!(most_persistent(&tries), Some(&broken("lasting", "new")));
    }
}
