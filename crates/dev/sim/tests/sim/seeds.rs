//! Runs one cluster per seed under all faults, and verifies that the checkers detect injected bugs.

use isopod_sim::world::{Options, Report, Sabotage, members_of_seed, run};

/// Seeds of one test run. Code that is not optimised is some twenty times slower.
const SEEDS: u64 = if cfg!(debug_assertions) { 150 } else { 1000 };
/// Threads that share them.
const JOBS: u64 = 2;
/// A deliberate bug must be detected within this many seeds.
const SEEDS_TO_CATCH: u64 = 40;

fn options(seed: u64) -> Options {
    Options::new(seed, members_of_seed(seed))
}

fn assert_no_violations(seed: u64, report: &Report) {
    let lines: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
    assert!(
        lines.is_empty(),
        "seed {seed}: replay with `cargo run --release -p isopod-sim -- --seeds 1 --from {seed}`\n{}",
        lines.join("\n")
    );
}

#[test]
fn all_invariants_hold_for_every_seed() {
    std::thread::scope(|scope| {
        for job in 0..JOBS {
            scope.spawn(move || {
                for seed in (job..SEEDS).step_by(JOBS as usize) {
                    // Printed with the test's output if the run panics.
                    println!("seed {seed}");
                    assert_no_violations(seed, &run(&options(seed)));
                }
            });
        }
    });
}

#[test]
fn a_member_that_breaks_during_a_replacement_is_removed_first() {
    for seed in [12_918, 13_348] {
        assert_no_violations(seed, &run(&options(seed)));
    }
}

#[test]
fn runs_with_the_same_seed_are_identical() {
    for seed in [3, 4, 5] {
        let (first, second) = (run(&options(seed)), run(&options(seed)));
        assert_eq!(first.trace, second.trace, "seed {seed}");
        assert_eq!(first.stats, second.stats, "seed {seed}");
        assert!(first.stats.evicted_bytes > 0, "seed {seed}: values are read from disk");
        assert!(first.stats.answered > 50, "seed {seed}: {:?}", first.stats);
    }
    assert_ne!(run(&options(3)).trace, run(&options(5)).trace);
}

/// Runs seeds until the client-side checkers detect the bug with one of these messages.
fn assert_detected(sabotage: Sabotage, words: &[&str]) {
    for seed in 0..SEEDS_TO_CATCH {
        let options = Options { sabotage: Some(sabotage), only_clients: true, ..Options::new(seed, 3) };
        let found = run(&options).violations.iter().any(|violation| {
            let text = violation.to_string();
            words.iter().any(|words| text.contains(words))
        });
        if found {
            return;
        }
    }
    panic!("{sabotage:?} was not found in {SEEDS_TO_CATCH} seeds");
}

#[test]
fn an_acknowledgement_before_fsync_is_caught() {
    // A log that was not synced is torn in places where no crash of an honest member tears it.
    assert_detected(Sabotage::NoSync, &["does not start", "lost: "]);
}

#[test]
fn a_disk_that_loses_synced_writes_is_caught() {
    assert_detected(Sabotage::LyingDisks, &["lost: "]);
}

#[test]
fn a_stale_read_is_caught() {
    assert_detected(Sabotage::StaleReads, &["is stale"]);
}

#[test]
fn a_skipped_event_is_caught() {
    assert_detected(Sabotage::SkippedEvents, &["watch of "]);
}

#[test]
fn a_lost_vote_is_caught() {
    assert_detected(Sabotage::LostVote, &["lost: ", "is stale", "wrong response: "]);
}

/// The corruption check names the member that got the altered value, and no other. That member may be intact (if the
/// message was lost or overwritten), or the only one that still has the value that the others replaced.
#[test]
fn the_corruption_check_finds_a_diverged_member() {
    let (mut altered, mut named) = (0, 0);
    for seed in 0..SEEDS_TO_CATCH / 2 {
        let sabotage = Some(Sabotage::AlteredWrite);
        let report = run(&Options { sabotage, only_clients: true, ..Options::new(seed, 3) });
        altered += u32::from(report.altered.is_some());
        named += u32::from(report.altered.is_some_and(|member| report.corrupt.contains(&member)));
        let blamed = report.corrupt.iter().filter(|member| **member != 0 && Some(**member) != report.altered);
        assert!(report.altered.is_some() || report.corrupt.is_empty(), "seed {seed}: {:?}", report.corrupt);
        assert!(blamed.count() < 2, "seed {seed}: {:?} for {:?}", report.corrupt, report.altered);
    }
    assert!(altered > 10 && named * 3 > altered, "{named} of {altered} were found");
}
