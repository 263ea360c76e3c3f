//! `test = false` and `doctest = false` save building what has no tests, and must not hide a test.

use std::path::Path;

use super::{files, metadata};

/// Words of a code fence with which rustdoc still compiles the block.
const RUST_FENCES: [&str; 5] = ["", "rust", "no_run", "should_panic", "compile_fail"];

fn has_unit_test(source: &str) -> bool {
    let starts = ["#[test]", "#[tokio::test", "#[cfg(test)]"];
    source.lines().any(|line| starts.iter().any(|start| line.trim_start().starts_with(start)))
}

fn has_doc_test(source: &str) -> bool {
    let docs = source.lines().map(str::trim_start);
    let docs = docs.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    // Every other fence closes a block.
    let mut opening = docs.filter_map(|line| line.trim().strip_prefix("```")).step_by(2);
    opening.any(|info| info.split(',').any(|word| RUST_FENCES.contains(&word.trim())))
}

#[test]
fn unit_tests_and_doc_tests_are_recognized() {
    assert!(has_unit_test("mod a {\n    #[tokio::test(start_paused = true)]\n"));
    assert!(!has_unit_test("// #[test]\n"));
    assert!(has_doc_test("//! ```text\n//! ```\n    /// ```no_run\n    /// ```\n"));
    assert!(has_doc_test("/// ```\n/// ```\n"));
    assert!(!has_doc_test("//! ```text\n//! ```\n// ```\n"));
}

#[test]
fn targets_that_are_not_tested_contain_no_tests() {
    let (metadata, mut faults) = (metadata(), Vec::new());
    for package in metadata["packages"].as_array().expect("packages") {
        let targets = package["targets"].as_array().expect("targets");
        let has_library = targets.iter().any(|target| target["kind"][0] == "lib");
        for target in targets {
            let (kind, mut sources) = (&target["kind"][0], Vec::new());
            let main = Path::new(target["src_path"].as_str().expect("a path"));
            if kind == "bin" && has_library {
                // The other files are the library's.
                sources.push(main.to_owned());
            } else if kind == "bin" || kind == "lib" {
                files(main.parent().expect("a directory"), "rs", &mut sources);
            }
            for path in sources {
                let source = std::fs::read_to_string(&path).expect("a text");
                if target["test"] == false && has_unit_test(&source) {
                    faults.push(format!("{}: has a test; remove `test = false`", path.display()));
                }
                if kind == "lib" && target["doctest"] == false && has_doc_test(&source) {
                    faults.push(format!("{}: has a doc test; remove `doctest = false`", path.display()));
                }
            }
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}
