//! Runs the fuzz targets on their seeds and on a few thousand deterministic mutations.

use isopod_fuzzing::run_mutations;

use super::TARGETS;

#[test]
fn directories() {
    run_mutations(TARGETS, "log", 4000);
}

#[test]
fn checkpoints() {
    run_mutations(TARGETS, "checkpoint", 4000);
}

#[test]
fn snapshots() {
    run_mutations(TARGETS, "snapshot", 2000);
}

#[test]
fn streams_of_peers() {
    run_mutations(TARGETS, "frames", 4000);
}

#[test]
fn members_among_peers() {
    run_mutations(TARGETS, "peers", 4000);
}

#[test]
fn requests_of_clients() {
    run_mutations(TARGETS, "requests", 150);
}
