//! Replays the scripts in `testdata/*.txt` against the planner. A script says which steps succeed, fail and finish.
//!
//! A script is a list of commands, each followed by `----` and the expected output up to a blank line. `UPDATE_EXPECT=1
//! cargo test -p isopod-kubelet-core` regenerates the expected output.

mod init_containers;
mod show;
mod statuses;
mod world;

use std::fmt::Write as _;

use world::World;

/// Replays one script; the text that it should be.
fn replay(text: &str) -> String {
    let mut world = World::default();
    let mut out = String::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            let _ = writeln!(out, "{line}");
            continue;
        }
        let mut body = String::new();
        for l in lines.by_ref() {
            if l == "----" {
                break;
            }
            let _ = writeln!(body, "{l}");
        }
        while lines.peek().is_some_and(|l| !l.is_empty()) {
            lines.next();
        }
        let answer = world.run(line, &body);
        let answer = if answer.is_empty() { "(nothing)\n".to_owned() } else { answer };
        let _ = write!(out, "{line}\n{body}----\n{answer}");
    }
    out
}

#[test]
#[allow(clippy::disallowed_methods, reason = "a setting of the tests")]
fn pod_lifecycle_scripts_replay_to_their_expected_output() {
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    let mut count = 0;
    for entry in std::fs::read_dir(dir).expect("testdata") {
        let path = entry.expect("an entry").path();
        let text = std::fs::read_to_string(&path).expect("a script");
        let got = replay(&text);
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            std::fs::write(&path, &got).expect("writable");
        } else {
            assert_eq!(
                got,
                text,
                "{} differs; run with UPDATE_EXPECT=1 and look at the difference",
                path.display()
            );
        }
        count += 1;
    }
    assert!(count > 0);
}
