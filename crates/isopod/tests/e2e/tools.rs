//! The versions of the programs that `scripts/install-deps` takes from Debian testing, where no version can be pinned.

use anyhow::{Context, Result, ensure};
use std::ops::RangeInclusive;
use std::path::Path;

/// The directory below `target/tools`, the package, its major version, and the minor versions that the tests work with.
const NEEDED: [(&str, &str, u32, RangeInclusive<u32>); 3] = [
    // kubectl supports the API servers within one minor version, and the tests run v1.36 by default.
    ("kubectl", "kubectl", 1, 35..=37),
    ("containerd-2.1", "containerd", 2, 1..=u32::MAX),
    // The first release with version 1.1 of the CNI specification.
    ("cni", "containernetworking-plugins", 1, 6..=u32::MAX),
];

#[test]
fn programs_from_debian_testing_have_the_versions_that_the_tests_need() -> Result<()> {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools");
    for (directory, package, major, minors) in NEEDED {
        let list = tools.join(directory).join("versions");
        let list = std::fs::read_to_string(&list).with_context(|| format!("read {}", list.display()))?;
        let found = list.lines().find_map(|line| line.strip_prefix(package)?.strip_prefix(' '));
        let found = found.with_context(|| format!("target/tools/{directory} has no {package}"))?;
        let mut numbers = found.rsplit(':').next().unwrap_or(found).split('.').map(str::parse::<u32>);
        let last = match minors.end() {
            &u32::MAX => "x".to_owned(),
            last => last.to_string(),
        };
        ensure!(
            numbers.next() == Some(Ok(major))
                && matches!(numbers.next(), Some(Ok(minor)) if minors.contains(&minor)),
            "the tests need {package} {major}.{} to {major}.{last}, but target/tools/{directory} has {found}",
            minors.start()
        );
    }
    Ok(())
}
