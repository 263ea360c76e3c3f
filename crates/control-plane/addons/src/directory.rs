//! Reads the manifest files of a directory and its subdirectories, following symbolic links.
//!
//! A file or subdirectory that another user controls counts as unreadable, so it is neither applied nor pruned.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use isopod_api::view::AnyObject;
use isopod_api::yaml;

use crate::manifest;

/// The name of the directory, in a server's data directory.
pub const DIRECTORY: &str = "addons";
/// Several times the largest published bundles of CRDs.
const FILE_BYTES_MAX: u64 = 32 << 20;
/// Ends a loop of symbolic links.
const DEPTH_MAX: usize = 8;
/// Guards against a link to a large tree.
const ENTRIES_MAX: usize = 10_000;

/// A manifest file, or an entry that could not be examined.
#[derive(Debug)]
pub(crate) struct File {
    /// The path below the directory.
    pub(crate) name: String,
    /// Changes whenever the file is written, replaced or touched.
    pub(crate) version: FileVersion,
    pub(crate) objects: Result<Vec<AnyObject>, Unreadable>,
    /// See [`manifest::Manifest::lookalike`].
    pub(crate) lookalike: Option<String>,
    /// As in k3s, `NAME.skip` beside it keeps it from being read. The objects that it had stay.
    pub(crate) is_skipped: bool,
}

impl File {
    /// Parses content in any Unicode encoding.
    pub(crate) fn new(name: &str, version: FileVersion, bytes: &[u8]) -> Self {
        let parsed = match yaml::text(bytes) {
            Ok(text) => manifest::parse(&text).map_err(|error| (error.to_string(), text)),
            Err(error) => Err((error.to_string(), String::from_utf8_lossy(bytes))),
        };
        let (objects, lookalike) = match parsed {
            Ok(manifest) => (Ok(manifest.objects), manifest.lookalike),
            Err((error, text)) => (Err(Unreadable { error, text: text.into_owned() }), None),
        };
        Self { name: name.to_owned(), version, objects, lookalike, is_skipped: false }
    }

    /// A file that was not read.
    fn unread(name: &str, objects: Result<Vec<AnyObject>, Unreadable>) -> Self {
        let (version, is_skipped) = (FileVersion::default(), objects.is_ok());
        Self { name: name.to_owned(), version, objects, lookalike: None, is_skipped }
    }
}

/// The inode, size and change time of a file.
pub(crate) type FileVersion = (u64, u64, i64, i64);

/// A file whose objects are unknown.
#[derive(Debug)]
pub(crate) struct Unreadable {
    pub(crate) error: String,
    /// As much of the content as could be read.
    pub(crate) text: String,
}

/// Whether a file of this name is read.
pub(crate) fn is_manifest(name: &str) -> bool {
    let extension = name.rsplit_once('.').map(|(_, extension)| extension.to_ascii_lowercase());
    !name.starts_with('.') && matches!(extension.as_deref(), Some("yaml" | "yml" | "json"))
}

/// The files in the order of their names. `watch` is called for each directory and symbolic link before it is read.
pub(crate) fn scan(directory: &Path, watch: &dyn Fn(&Path)) -> io::Result<Vec<File>> {
    scan_below(directory.parent().unwrap_or(directory), directory, watch)
}

/// `named` is the part of the directory's path that the administrator chose.
fn scan_below(named: &Path, directory: &Path, watch: &dyn Fn(&Path)) -> io::Result<Vec<File>> {
    let mut scan = Scan { named, watch, files: Vec::new(), entries: 0 };
    scan.directory(directory, "")?;
    if scan.entries > ENTRIES_MAX {
        return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} entries")));
    }
    scan.files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(scan.files)
}

/// The manifests in a directory of static pods that define other objects than pods.
pub fn files_with_other_kinds(directory: &Path) -> Vec<String> {
    let has_other = |file: &File| file.objects.iter().flatten().any(|object| object.kind() != "Pod");
    scan_below(directory, directory, &|_| {})
        .into_iter()
        .flatten()
        .filter(has_other)
        .map(|file| file.name)
        .collect()
}

struct Scan<'a> {
    named: &'a Path,
    watch: &'a dyn Fn(&Path),
    files: Vec<File>,
    entries: usize,
}

impl Scan<'_> {
    fn directory(&mut self, path: &Path, prefix: &str) -> io::Result<()> {
        if prefix.matches('/').count() > DEPTH_MAX {
            return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
        }
        (self.watch)(path);
        let entries = fs::read_dir(path)?;
        isopod_files::trusted::check_below(self.named, path)?;
        for entry in entries {
            self.entries += 1;
            if self.entries > ENTRIES_MAX {
                break;
            }
            let entry = entry?;
            let own = entry.file_name().to_string_lossy().into_owned();
            let name = format!("{prefix}{own}");
            if !own.starts_with('.')
                && let Err(error) = self.entry(&entry.path(), &name, is_manifest(&own))
            {
                let objects = Err(Unreadable { error: error.to_string(), text: String::new() });
                self.files.push(File::unread(&name, objects));
            }
        }
        Ok(())
    }

    fn entry(&mut self, path: &Path, name: &str, is_manifest: bool) -> io::Result<()> {
        if path.is_symlink() {
            (self.watch)(path);
        }
        let metadata = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => return Ok(()),
            other => other?,
        };
        if metadata.is_dir() {
            return self.directory(path, &format!("{name}/"));
        }
        if !is_manifest {
            return Ok(());
        }
        let mut marker = path.as_os_str().to_owned();
        marker.push(".skip");
        if Path::new(&marker).exists() {
            self.files.push(File::unread(name, Ok(Vec::new())));
            return Ok(());
        }
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "not a regular file of at most {} MiB",
                FILE_BYTES_MAX >> 20
            )));
        }
        let version = (metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec());
        self.files.push(File::new(name, version, &isopod_files::trusted::read_below(self.named, path)?));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\n---\napiVersion: v1\nkind: Pod\nmetadata:\n  name: b\n";

    #[test]
    fn scan_reads_only_manifests_and_lists_unreadable_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::create_dir(path("sub")).unwrap();
        for name in
            ["b.yaml", "sub/a.YML", ".b.yaml", "b.yaml~", "c.yaml", "c.yaml.skip", "d.yaml.skip", "README.md"]
        {
            fs::write(path(name), MAP).unwrap();
        }
        symlink("b.yaml", path("link.json")).unwrap();
        symlink("unmounted", path("dangling")).unwrap();
        symlink("/dev/zero", path("zero.yaml")).unwrap();
        let files = scan(directory.path(), &|_| {}).unwrap();
        let found: Vec<_> = files.iter().map(|file| (file.name.as_str(), file.objects.is_ok())).collect();
        let want = [
            ("b.yaml", true),
            ("c.yaml", true),
            ("dangling", false),
            ("link.json", true),
            ("sub/a.YML", true),
            ("zero.yaml", false),
        ];
        assert_eq!(found, want);
        assert!(files[1].is_skipped && !files[0].is_skipped && !files[2].is_skipped);
        assert_eq!(files_with_other_kinds(directory.path()), ["b.yaml", "link.json", "sub/a.YML"]);

        symlink("..", path("sub/loop")).unwrap();
        let files = scan(directory.path(), &|_| {}).unwrap();
        assert!(
            files.iter().any(|file| file.objects.as_ref().is_err_and(|fault| fault.error.contains("nested")))
        );
        assert!(scan(&path("missing"), &|_| {}).is_err());
    }

    #[test]
    fn manifest_encoding_variants_parse_alike_or_are_refused() {
        let read = |bytes: &[u8]| {
            let File { objects, lookalike, .. } = File::new("a", FileVersion::default(), bytes);
            lookalike.map_or(Ok(objects.map_err(|fault| fault.error)?), Err)
        };
        let text = MAP.replace("name: b", "name: b\n  annotations:\n    by: Amélie");
        let expected = read(text.as_bytes()).unwrap();
        for file in isopod_testkit::saved(&text) {
            file.check(read(&file.bytes), &expected);
        }
    }

    #[test]
    fn a_manifest_that_other_users_can_write_is_skipped() {
        let directory = tempfile::tempdir().unwrap();
        for (name, mode) in [("a.yaml", 0o644), ("b.yaml", 0o666)] {
            let path = directory.path().join(name);
            fs::write(&path, MAP).unwrap();
            fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
        }
        let files = scan(directory.path(), &|_| {}).unwrap();
        assert!(files[0].objects.is_ok());
        assert!(files[1].objects.as_ref().is_err_and(|fault| fault.error.contains("chmod go-w")));
    }
}
