//! Detects tasks that keep an async worker for long without yielding, for the load test.
//!
//! If a test names a file in [`VARIABLE`], a component appends a line to it for each such poll: the CPU time in
//! milliseconds, and the place where the task was spawned. `isopod_files::blocking` has the remedies. CPU time is
//! counted because the test's clients share the cores.

use nix::time::{ClockId, clock_gettime};
use std::cell::Cell;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Builder;

const VARIABLE: &str = "ISOPOD_TEST_LONG_POLLS";
const POLL_MAX: Duration = Duration::from_millis(20);
/// How often a worker reads its CPU time at most, since that is a system call.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);

/// The state of a thread shortly before its current poll.
#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    cpu_time: Duration,
    replacements: u64,
}

thread_local! {
    static BEFORE: Cell<Option<Sample>> = const { Cell::new(None) };
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from).unwrap_or_default()
}

/// Adds the detector to a runtime, if a test has asked for it.
pub(crate) fn detect(runtime: &mut Builder) -> std::io::Result<()> {
    std::env::var_os(VARIABLE).map_or(Ok(()), |file| report_to(file.as_ref(), runtime))
}

fn report_to(file: &Path, runtime: &mut Builder) -> std::io::Result<()> {
    let report = File::options().create(true).append(true).open(file)?;
    runtime.on_before_task_poll(|_| {
        let at = Instant::now();
        let recent = BEFORE.get().filter(|before| at - before.at < SAMPLE_INTERVAL);
        let (at, cpu_time) = recent.map_or_else(|| (at, cpu_time()), |recent| (recent.at, recent.cpu_time));
        BEFORE.set(Some(Sample { at, cpu_time, replacements: isopod_files::blocking::replacements() }));
    });
    runtime.on_after_task_poll(move |task| {
        if let Some(before) = BEFORE.get()
            && before.at.elapsed() > POLL_MAX
            && before.replacements == isopod_files::blocking::replacements()
            && let used = cpu_time().saturating_sub(before.cpu_time)
            && used > POLL_MAX
        {
            let _ = (&report).write_all(format!("{} {}\n", used.as_millis(), task.spawned_at()).as_bytes());
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compute(time: Duration) {
        let end = cpu_time() + time;
        while cpu_time() < end {}
    }

    #[test]
    fn only_a_task_that_computes_on_a_worker_without_yielding_is_reported() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut builder = Builder::new_multi_thread();
        report_to(file.path(), builder.worker_threads(1)).unwrap();
        let runtime = builder.build().unwrap();
        let (hog, line) = (runtime.spawn(async { compute(2 * POLL_MAX) }), line!());
        let replaced = runtime.spawn(async { isopod_files::blocking::run(|| compute(2 * POLL_MAX)) });
        let yielding = runtime.spawn(async {
            for _ in 0..20 {
                compute(POLL_MAX / 10);
                tokio::task::yield_now().await;
            }
        });
        runtime.block_on(async { tokio::try_join!(hog, replaced, yielding) }).unwrap();
        drop(runtime);
        let report = std::fs::read_to_string(file.path()).unwrap();
        let place = format!(" {}:{line}:", file!());
        assert!(
            matches!(report.lines().collect::<Vec<_>>()[..], [only] if only.contains(&place)),
            "{report}"
        );
    }
}
