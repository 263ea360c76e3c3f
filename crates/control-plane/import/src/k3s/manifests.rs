//! The user's files in k3s' auto-deploying manifests directory, which become add-ons.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::cluster::DataFile;
use crate::error::Error;
use crate::root::read_text;

/// What k3s writes there at every start, without the extensions.
const PACKAGED: [&str; 8] = [
    "ccm",
    "coredns",
    "gateway-api-crd",
    "local-storage",
    "metrics-server",
    "rolebindings",
    "runtimes",
    "traefik",
];
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];
/// Ends a cycle of symlinks.
const DEPTH_MAX: usize = 8;

/// The files that k3s applies, other than its own. Those that cannot be read are added to `notes`.
pub(super) fn read(
    directory: &Path,
    disabled: &[String],
    notes: &mut Vec<String>,
) -> Result<Vec<DataFile>, Error> {
    let mut files = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(parent) = pending.pop() {
        let listed = directory.join(&parent);
        let entries = match fs::read_dir(&listed) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries.map_err(Error::io("list", &listed))?,
        };
        for entry in entries {
            let name = entry.map_err(Error::io("list", &listed))?.file_name();
            let (relative, path) = (parent.join(&name), listed.join(&name));
            let is = |other: &str| relative.with_extension("") == Path::new(other);
            let is_hidden = name.as_encoded_bytes().starts_with(b".");
            if is_hidden || PACKAGED.into_iter().any(is) || disabled.iter().any(|other| is(other)) {
                continue;
            }
            if path.is_dir() {
                pending.extend((relative.components().count() < DEPTH_MAX).then_some(relative));
            } else if is_manifest(&path) && !path.with_added_extension("skip").exists() {
                match read_text(&path) {
                    Ok(content) => {
                        files.push(DataFile { path: Path::new("addons").join(relative), content, flag: None })
                    }
                    Err(error) => notes.push(format!("A manifest, whose objects remain: {error}.")),
                }
            }
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|found| EXTENSIONS.iter().any(|known| found.eq_ignore_ascii_case(known)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packaged_skipped_and_disabled_files_are_left_out() {
        let directory = tempfile::tempdir().unwrap();
        let names = "traefik.yaml traefik-config.yaml metrics-server/a.yaml apps/coredns.yml off/a.yaml old.yaml \
                     old.yaml.skip .hidden.yaml README.md";
        for path in names.split(' ').map(|name| directory.path().join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "{}").unwrap();
        }
        std::os::unix::fs::symlink("missing", directory.path().join("dangling.yaml")).unwrap();
        let mut notes = Vec::new();
        let files = read(directory.path(), &["off".to_owned()], &mut notes).unwrap();
        let paths: Vec<_> = files.iter().map(|file| file.path.to_str().unwrap()).collect();
        assert_eq!(paths, ["addons/apps/coredns.yml", "addons/traefik-config.yaml"]);
        assert!(notes.len() == 1 && notes[0].contains("dangling.yaml"), "{notes:?}");
    }
}
