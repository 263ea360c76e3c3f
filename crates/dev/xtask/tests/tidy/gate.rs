//! The end-to-end tests of `make test`, which `.config/nextest.toml` lists by name, cover every feature.

use std::collections::BTreeSet;

use super::{files, root};

/// The tests that guard users' data: an upgrade with a rollback, a restore after quorum loss, and a power failure.
const REQUIRED: [&str; 3] = [
    "upgrade::failures::a_failed_upgrade_is_rolled_back",
    "recovery::high_availability::a_restore_and_a_recovery_from_quorum_loss_keep_every_servers_volumes",
    "database::every_committed_row_survives_a_power_failure_and_is_in_the_backup",
];

/// The module without a test in the gate: it needs micromamba and other projects' files.
const LEFT_OUT: &str = "compat";

fn end_to_end_tests() -> BTreeSet<String> {
    let (directory, mut sources, mut tests) =
        (root().join("crates/isopod/tests/e2e"), Vec::new(), BTreeSet::new());
    files(&directory, "rs", &mut sources);
    for path in sources {
        let module = path.strip_prefix(&directory).expect("a file below it").with_extension("");
        let module = module.to_string_lossy().trim_end_matches("/mod").replace('/', "::");
        let text = std::fs::read_to_string(&path).expect("a text");
        let names =
            text.split("\n#[test]\n").skip(1).filter_map(|test| test.split_once("fn ")?.1.split_once('('));
        tests.extend(names.map(|(name, _)| format!("{module}::{name}")));
    }
    tests
}

#[test]
fn the_gate_has_the_required_tests_and_one_of_each_module() {
    let config = std::fs::read_to_string(root().join(".config/nextest.toml")).expect("a text");
    let gate: BTreeSet<&str> =
        config.split("test(=").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0)).collect();
    let tests = end_to_end_tests();
    let unknown: Vec<_> = gate.iter().filter(|name| !tests.contains(**name)).collect();
    assert!(unknown.is_empty(), ".config/nextest.toml names tests that do not exist: {unknown:#?}");
    assert!(REQUIRED.iter().all(|name| gate.contains(name)), "the gate must have {REQUIRED:#?}");
    let module = |name: &str| name.split("::").next().unwrap_or_default().to_owned();
    let covered: BTreeSet<String> = gate.iter().copied().chain([LEFT_OUT]).map(module).collect();
    let missing: BTreeSet<String> =
        tests.iter().map(|name| module(name)).filter(|name| !covered.contains(name)).collect();
    assert!(missing.is_empty(), "add a test of each of {missing:?} to the gate in .config/nextest.toml");
}
