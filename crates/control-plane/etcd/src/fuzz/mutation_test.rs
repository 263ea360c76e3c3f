//! Runs the fuzz targets on their seeds and on a few thousand deterministic mutations.

use isopod_fuzzing::run_mutations;

use super::TARGETS;

#[test]
fn mutated_data_directories_do_not_panic() {
    run_mutations(TARGETS, "log", 4000);
}

#[test]
fn mutated_checkpoints_do_not_panic() {
    run_mutations(TARGETS, "checkpoint", 4000);
}

#[test]
fn mutated_snapshots_do_not_panic() {
    run_mutations(TARGETS, "snapshot", 2000);
}

#[test]
fn mutated_peer_frames_do_not_panic() {
    run_mutations(TARGETS, "frames", 4000);
}

#[test]
fn mutated_peer_messages_do_not_panic() {
    run_mutations(TARGETS, "peers", 4000);
}

#[test]
fn mutated_client_requests_do_not_panic() {
    run_mutations(TARGETS, "requests", 150);
}
