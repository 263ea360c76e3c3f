//! Reports the last crash of the server or agent, and a crash loop. Pure.

use crate::report::ProcessRole;
use isopod_cli::output::age;
use isopod_installation::runs::{Crash, KILLED};
use jiff::Timestamp;

/// A crash loop is this many crashes within [`LOOP_SECONDS`], which allows for the back-off of a pod that causes them.
const LOOP_CRASHES_MIN: usize = 3;
const LOOP_SECONDS: i64 = 15 * 60;
/// A loop is over once the process has run for longer than the longest back-off of a pod.
const STABLE_SECONDS: i64 = 6 * 60;
/// How long a crash is a warning.
const WARNING_SECONDS: i64 = 7 * 24 * 3600;

/// `log` says where the log is.
pub(super) fn assess(
    crashes: &[Crash],
    role: ProcessRole,
    log: &str,
    now: Timestamp,
    problems: &mut Vec<String>,
    warnings: &mut Vec<String>,
) {
    let seconds_ago = |crash: &Crash| now.as_second() - crash.at.as_second();
    let Some(last) = crashes.last().filter(|last| seconds_ago(last) < WARNING_SECONDS) else { return };
    let (role, Crash { signal, commit, .. }) = (role.name(), last);
    let ago = age(seconds_ago(last).max(0));
    let what = if signal == KILLED {
        format!(
            "was killed by {signal} (noticed {ago} ago, commit {commit}): unless you sent that signal, \
             or the disk rejected writes when it stopped, \
             look for the OOM killer in `dmesg`"
        )
    } else {
        format!(
            "crashed with {signal} ({ago} ago, commit {commit}): see {log}, and report it with `isopod support-bundle`"
        )
    };
    let recent = crashes.iter().filter(|crash| (0..LOOP_SECONDS).contains(&seconds_ago(crash))).count();
    if recent >= LOOP_CRASHES_MIN && seconds_ago(last) < STABLE_SECONDS {
        let minutes = LOOP_SECONDS / 60;
        problems.push(format!(
            "the {role} is in a crash loop, with {recent} crashes in {minutes} minutes; it last {what}"
        ));
    } else {
        warnings.push(format!("the {role} {what}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_is_a_warning_and_a_loop_a_problem_until_the_process_is_stable() {
        let now = Timestamp::from_second(1_000_000).unwrap();
        for (seconds_ago, wanted) in [
            (&[][..], (0, 0)),
            (&[WARNING_SECONDS], (0, 0)),
            (&[20, 10], (0, 1)),
            (&[30, 20, 10], (1, 0)),
            (&[LOOP_SECONDS, 20, 10], (0, 1)),
            (&[STABLE_SECONDS + 2, STABLE_SECONDS + 1, STABLE_SECONDS], (0, 1)),
        ] {
            let crash = |ago: &i64| Crash {
                at: Timestamp::from_second(now.as_second() - ago).unwrap(),
                signal: "SIGFPE".into(),
                commit: "abc123".into(),
            };
            let crashes: Vec<Crash> = seconds_ago.iter().map(crash).collect();
            let (mut problems, mut warnings) = (Vec::new(), Vec::new());
            assess(&crashes, ProcessRole::Server, "the log", now, &mut problems, &mut warnings);
            assert_eq!((problems.len(), warnings.len()), wanted, "{seconds_ago:?}");
            assert!(
                problems
                    .iter()
                    .chain(&warnings)
                    .all(|text| text.contains("SIGFPE") && text.contains("abc123"))
            );
        }
    }
}
