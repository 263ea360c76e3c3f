//! The simulation through its program. All simulation tests of `make test` together get a minute in a debug build.

use std::fs;
use std::path::Path;
use std::process::Command;

use isopod_cluster_sim::script::{Script, Step};
use parking_lot::Mutex;

/// The program's exit code, and all that it has printed.
fn simulate(arguments: &[&str]) -> (Option<i32>, String) {
    let program = env!("CARGO_BIN_EXE_isopod-cluster-sim");
    let output = Command::new(program).args(arguments).output().expect("the program starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn digest(arguments: &[&str]) -> String {
    let (_, output) = simulate(arguments);
    output.lines().find(|line| line.starts_with("digest ")).unwrap_or_else(|| panic!("{output}")).to_owned()
}

#[test]
fn a_run_depends_only_on_its_seed() {
    let first = digest(&["run", "1"]);
    assert_eq!(first, digest(&["run", "1", "--trace", "--log", "info", "--dump", "Pod"]));
    assert_ne!(first, digest(&["run", "2"]));
}

#[test]
fn a_few_seeds_pass() {
    let (code, output) = simulate(&["search", "--from", "1", "--seeds", "4", "--jobs", "2", "--no-shorten"]);
    assert!(code == Some(0) && output.starts_with("4 seeds, 0 failed"), "{output}");
}

#[test]
fn every_script_passes() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts");
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    assert!(!paths.is_empty());
    let (paths, failures) = (Mutex::new(paths), Mutex::new(Vec::new()));
    let work = || {
        for path in std::iter::from_fn(|| paths.lock().pop()) {
            let (code, output) = simulate(&["run", path.to_str().unwrap()]);
            if code != Some(0) {
                failures.lock().push(format!("{}:\n{output}", path.display()));
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        work();
    });
    let failures = failures.into_inner();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn a_false_expectation_fails_and_is_shortened() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let expectation = "{of: {kind: Node, name: n0}, has: {spec: {unschedulable: true}}, within: 1s}";
    let text = format!("setup: {{nodes: 1}}\nsteps:\n- wait: 1s\n- expect: {expectation}\n- wait: 1s\n");
    fs::write(&file, text).unwrap();
    let (code, output) = simulate(&["shorten", file.path().to_str().unwrap()]);
    assert!(code == Some(1) && output.starts_with("# expect-fields: step 1: Node n0 has"), "{output}");
    assert!(matches!(output.parse::<Script>().unwrap().steps[..], [Step::Expect(_)]), "{output}");
}

#[test]
fn a_refusal_fails_a_script_with_an_expectation_unless_it_is_tried() {
    let run = |verb: &str, rest: &str| {
        let file = tempfile::NamedTempFile::new().unwrap();
        let action = "{create: {kind: ConfigMap, metadata: {name: a}, dtaa: {}}}";
        fs::write(&file, format!("setup: {{nodes: 1}}\nsteps:\n- {verb}: {action}\n{rest}")).unwrap();
        simulate(&["run", file.path().to_str().unwrap()])
    };
    let expectation = "- expect: {of: {kind: ConfigMap, name: a}, count: 0}";
    for (verb, rest, expected, result) in [
        ("do", expectation, 1, "FAILED refused: step 1: 400"),
        ("try", expectation, 0, "passed\nrefused: step 1: 400"),
        ("do", "", 0, "passed\nrefused: step 1: 400"),
    ] {
        let (code, output) = run(verb, rest);
        assert!(code == Some(expected) && output.contains(result) && output.contains("dtaa"), "{output}");
    }
}
