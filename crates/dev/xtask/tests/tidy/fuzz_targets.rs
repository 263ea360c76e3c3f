//! The fuzz targets in the code are those in fuzz/README.md, by which `scripts/fuzz` finds them.

use std::collections::BTreeSet;

use super::{files, root};

const LIST: &str = "\npub const TARGETS: &[Target] =";

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).expect("a text")
}

/// The name and the crate's directory of each target in a `TARGETS` list.
fn in_code() -> BTreeSet<(String, String)> {
    let (mut sources, mut targets) = (Vec::new(), BTreeSet::new());
    files(&root().join("crates"), "rs", &mut sources);
    for path in sources {
        let text = std::fs::read_to_string(&path).expect("a text");
        let Some((_, rest)) = text.split_once(LIST) else { continue };
        let (list, _) = rest.split_once("];").expect("the end of the list");
        let path = path.strip_prefix(root()).expect("a file of the workspace").to_string_lossy();
        let (directory, _) = path.split_once("/src/").expect("a source file");
        targets
            .extend(list.split('"').skip(1).step_by(2).map(|name| (name.to_owned(), directory.to_owned())));
    }
    targets
}

#[test]
fn the_readme_lists_exactly_the_fuzz_targets() {
    let row = |line: &str| {
        let (name, rest) = line.strip_prefix("| `")?.split_once("` | `")?;
        Some((name.to_owned(), rest.split_once('`')?.0.to_owned()))
    };
    let (listed, targets): (BTreeSet<_>, _) =
        (read("fuzz/README.md").lines().filter_map(row).collect(), in_code());
    let different: Vec<_> = listed.symmetric_difference(&targets).collect();
    assert!(different.is_empty(), "only in fuzz/README.md, or only in the code: {different:?}");
    let names: BTreeSet<_> = targets.iter().map(|(name, _)| name).collect();
    assert_eq!(names.len(), targets.len(), "two targets have one name");
}

#[test]
fn libfuzzer_has_every_crate_with_fuzz_targets() {
    let (manifest, program, targets) = (read("fuzz/Cargo.toml"), read("fuzz/src/main.rs"), in_code());
    assert!(!targets.is_empty());
    for (_, directory) in targets {
        let name = directory.rsplit('/').next().expect("a name");
        let feature = format!("\n{name} = [\"dep:isopod-{name}\"]");
        assert!(manifest.contains(&feature), "fuzz/Cargo.toml lacks {feature}");
        let list =
            format!("#[cfg(feature = {name:?})]\n    targets.extend(isopod_{}::", name.replace('-', "_"));
        assert!(program.contains(&list), "fuzz/src/main.rs lacks {list}");
    }
    let mut sources = Vec::new();
    files(&root().join("crates"), "rs", &mut sources);
    let lists = sources.iter().filter(|path| std::fs::read_to_string(path).expect("a text").contains(LIST));
    assert_eq!(program.matches("fuzz::TARGETS").count(), lists.count(), "fuzz/src/main.rs lacks a list");
}
