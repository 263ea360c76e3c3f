//! Finds the commit of a source tree, for the build script.
//!
//! It reads git's files itself: `cargo install --git` works without the git program, and git refuses to run as root in
//! another user's checkout. It never looks above the tree, which may have been unpacked inside another repository.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// `git archive` writes the commit into this file; see `.gitattributes`.
const ARCHIVAL_FILE: &str = ".git_archival.txt";

/// The commit of a source tree.
pub(crate) struct Commit {
    /// The full hash.
    pub(crate) hash: String,
    /// One of these changes when the commit does. All exist, since a missing path makes Cargo rebuild every time.
    pub(crate) inputs: Vec<PathBuf>,
}

/// The commit of the checkout or source archive at `root`, if it is either.
pub(crate) fn find(root: &Path) -> Option<Commit> {
    let mut commit = of_archive(root).or_else(|| of_checkout(root))?;
    commit.inputs.retain(|path| path.exists());
    Some(commit)
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok().map(|text| text.trim().to_owned())
}

/// The hash, unless it is a placeholder or damaged.
fn checked(hash: &str, inputs: Vec<PathBuf>) -> Option<Commit> {
    let valid = matches!(hash.len(), 40 | 64) && hash.bytes().all(|digit| digit.is_ascii_hexdigit());
    valid.then(|| Commit { hash: hash.to_owned(), inputs })
}

fn of_archive(root: &Path) -> Option<Commit> {
    let path = root.join(ARCHIVAL_FILE);
    checked(read(&path)?.lines().find_map(|line| line.strip_prefix("node: "))?, vec![path])
}

fn of_checkout(root: &Path) -> Option<Commit> {
    // In a worktree or a submodule, `.git` is a file that names the directory.
    let own = match read(&root.join(".git")) {
        Some(link) => root.join(link.strip_prefix("gitdir: ")?),
        None => root.join(".git"),
    };
    let shared = read(&own.join("commondir")).map_or_else(|| own.clone(), |path| own.join(path));
    let head_file = own.join("HEAD");
    let head = read(&head_file)?;
    if shared.join("reftable").exists() {
        // A binary format, which is left to git.
        let output =
            Command::new("git").arg("--git-dir").arg(&own).args(["rev-parse", "HEAD"]).output().ok()?;
        let inputs = vec![own.join("reftable"), shared.join("reftable")];
        return checked(String::from_utf8_lossy(&output.stdout).trim(), inputs);
    }
    let Some(branch) = head.strip_prefix("ref: ") else { return checked(&head, vec![head_file]) };
    let loose = shared.join(branch);
    if let Some(hash) = read(&loose) {
        return checked(&hash, vec![head_file, loose]);
    }
    let packed = shared.join("packed-refs");
    let list = read(&packed)?;
    let hash = list.lines().find_map(|line| line.strip_suffix(branch)?.strip_suffix(' '))?;
    // The next commit creates the loose file.
    checked(hash, vec![head_file, packed, shared.join("refs/heads")])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script that may call git, without the user's configuration or repository.
    fn shell(directory: &Path, script: &str) -> String {
        let output = Command::new("sh")
            .args(["-ec", script])
            .current_dir(directory)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").expect("a PATH"))
            .output()
            .expect("a shell");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn repository() -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for name in [".gitattributes", ARCHIVAL_FILE] {
            fs::copy(project.join(name), directory.path().join(name)).expect("a file of the project");
        }
        // The project's own copy is already filled in if it came from a source archive.
        let script = r"sed -i 's/^node: [0-9a-f]*$/node: $Format:%H$/' .git_archival.txt
            git init -q && git config user.name a && git config user.email a@example.org
            git add . && git commit -qm first";
        shell(directory.path(), script);
        directory
    }

    #[test]
    fn the_commit_is_the_one_that_git_reports() {
        let repository = repository();
        for (script, tree) in [
            ("true", "."),
            ("git pack-refs --all", "."),
            ("git commit -q --allow-empty -m second", "."),
            ("git checkout -q --detach HEAD~", "."),
            (
                "git worktree add -q -b topic/a other && git -C other commit -q --allow-empty -m third",
                "other",
            ),
            ("git pack-refs --all", "other"),
        ] {
            shell(repository.path(), script);
            let tree = repository.path().join(tree);
            let commit = find(&tree).expect(script);
            assert_eq!(commit.hash, shell(&tree, "git rev-parse HEAD"), "{script}");
            assert!(commit.inputs.iter().any(|path| path.ends_with("HEAD")), "{script}");
        }
    }

    #[test]
    fn an_archive_has_its_own_commit_and_a_copy_has_none() {
        let repository = repository();
        let script = "git rev-parse HEAD
            mkdir archive copy && git archive HEAD | tar -xC archive && cp .git_archival.txt copy
            git commit -q --allow-empty -m second";
        let archived = shell(repository.path(), script);
        let hash_of = |tree: &str| find(&repository.path().join(tree)).map(|commit| commit.hash);
        assert_eq!(hash_of("archive"), Some(archived));
        assert_eq!(hash_of("copy"), None);
    }
}
