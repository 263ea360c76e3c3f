//! isopod's own labels and annotations are spelt only where they are declared, so that the reference page has them all.

use super::check;

/// The module that declares them.
const KEYS: &str = "crates/protocols/api/src/keys/";
/// What such a key contains, also if it has a subdomain or is completed at run time.
const MARKS: [&str; 3] = ["isopod.io", "isopod.dev", "kubernetes.io/isopod"];

/// Whether a file is shipped. Tests spell keys out, and so notice if one changes.
fn is_product(path: &str) -> bool {
    let is_test = path.split(['/', '.']).any(|part| ["tests", "benches", "fuzz"].contains(&part));
    let is_shipped = ["crates/", "packaging/", "install.sh"].iter().any(|start| path.starts_with(start));
    is_shipped && !is_test && !path.starts_with("crates/dev/") && !path.starts_with("crates/testing/")
}

/// The number of the first line with a key, apart from comments and the unit tests at the end.
fn line_with_key(text: &str) -> Option<usize> {
    let mut lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    let has_key =
        |line: &str| !line.trim_start().starts_with("//") && MARKS.iter().any(|mark| line.contains(mark));
    lines.position(has_key).map(|index| index + 1)
}

#[test]
fn product_code_spells_own_keys_only_in_their_module() {
    assert_eq!(line_with_key("// isopod.io/a\nformat!(\"b.isopod.dev/{c}\")"), Some(2));
    assert_eq!(line_with_key("mod tests {\n\"isopod.io/a\""), None);
    assert!(is_product("crates/node/dns/src/lib.rs") && !is_product("crates/node/dns/src/tests.rs"));
    for extension in ["rs", "js", "json", "txt", "yaml", "sh"] {
        check(extension, |path, text| {
            let path = path.to_string_lossy();
            if !is_product(&path) || path.starts_with(KEYS) {
                return None;
            }
            Some(format!("line {} spells a key: declare it in {KEYS}mod.rs", line_with_key(text)?))
        });
    }
}
