//! CONTRIBUTING.md says where things go. Each row of its table names an example, which stands in all places of that row
//! and nowhere else.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{files, root};

/// What stands in backquotes.
fn code(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// One spelling for `node-files`, `node_files` and `NodeFiles`.
fn plain(text: &str) -> String {
    text.to_lowercase().replace(['-', '_'], "")
}

/// The file or the folder in `directory` that is named after an example.
fn own(directory: &Path, example: &str) -> Option<PathBuf> {
    let module = plain(example.split("::").next().unwrap_or(example));
    let mut entries =
        std::fs::read_dir(directory).expect("a folder").map(|entry| entry.expect("an entry").path());
    entries.find(|path| path.file_stem().is_some_and(|stem| plain(&stem.to_string_lossy()) == module))
}

#[test]
fn the_contributing_table_of_locations_matches_the_sources() {
    let page = std::fs::read_to_string(root().join("CONTRIBUTING.md")).expect("CONTRIBUTING.md");
    let mut sources = Vec::new();
    // Tables too: roles are in one.
    for extension in ["rs", "txt"] {
        files(&root().join("crates"), extension, &mut sources);
    }
    sources.retain(|path| {
        let in_product = path
            .strip_prefix(root())
            .expect("a file of the workspace")
            .components()
            .any(|part| part.as_os_str() == "src" || part.as_os_str() == "facts");
        // Upstream's flags are named after upstream's controllers.
        in_product
            && !path.starts_with(root().join("crates/dev/testkit"))
            && !path.starts_with(root().join("crates/dev/cluster-sim"))
            && !path.parent().is_some_and(|folder| folder.ends_with("components/upstream"))
    });
    let sources: Vec<(PathBuf, String)> = sources
        .into_iter()
        .map(|path| {
            let text = std::fs::read_to_string(&path).expect("a text");
            (path, plain(&text))
        })
        .collect();

    let (_, section) = page.split_once("## Where things go").expect("the section");
    let section = section.split_once("\n## ").map_or(section, |(own, _)| own);
    let rows: Vec<&str> = section.lines().filter(|line| line.starts_with('|')).collect();
    // Titles and a line come first.
    assert!(rows.len() > 2, "the table is gone");
    for row in &rows[2..] {
        let cells: Vec<&str> = row.trim_matches('|').split('|').collect();
        let [_, write, name, example] = cells[..] else { panic!("{row}: not four cells") };
        let example = code(example).next().unwrap_or_else(|| panic!("{row}: no example"));
        // A command writes by itself.
        let folders = code(write).filter(|folder| !folder.starts_with("cargo "));
        let folders: Vec<PathBuf> = folders.map(|folder| root().join(folder)).collect();
        let written: Vec<PathBuf> = folders
            .iter()
            .map(|folder| {
                own(folder, example)
                    .unwrap_or_else(|| panic!("{example} has no file in {}", folder.display()))
            })
            .collect();
        // A name without its folder is that of a file beside those written.
        let named: BTreeSet<PathBuf> = code(name)
            .flat_map(|file| match file.contains('/') {
                true => vec![root().join(file)],
                false => {
                    folders.iter().map(|folder| folder.join(file)).filter(|path| path.exists()).collect()
                }
            })
            .collect();
        let word = plain(example);
        let found: BTreeSet<PathBuf> = sources
            .iter()
            .filter(|(path, text)| text.contains(&word) && !written.iter().any(|own| path.starts_with(own)))
            .map(|(path, _)| path.clone())
            .collect();
        assert_eq!(found, named, "{example} is named on the left, and CONTRIBUTING.md says on the right");
    }
}
