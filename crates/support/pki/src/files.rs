//! Private files: atomic writes with owner-only access.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use isopod_files::atomic::Options;

use crate::error::Error;

const DIRECTORY_MODE: u32 = 0o700;

pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
    move |source| Error::Io { operation, path: path.to_owned(), source }
}

/// Creates an owner-only directory and its parents. An existing directory is left unchanged.
///
/// # Errors
/// The parent is not writable, or a file or a dangling symlink is in the way.
pub fn make_directory(path: &Path) -> Result<(), Error> {
    let created = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path);
    created.map_err(|error| dangling_symlink(path).unwrap_or(error)).map_err(io("create directory", path))
}

/// The kernel reports only "File exists" for a data directory that links to a disk that is not mounted.
fn dangling_symlink(path: &Path) -> Option<std::io::Error> {
    let link = path.ancestors().find(|path| path.is_symlink() && matches!(path.try_exists(), Ok(false)))?;
    let (target, link) = (fs::read_link(link).ok()?, link.display());
    let message =
        format!("{link} is a symlink to {}, which does not exist; is its disk mounted?", target.display());
    Some(std::io::Error::new(ErrorKind::NotFound, message))
}

/// Atomically writes a file with mode 0600: after a crash it has either the old or the new content.
///
/// # Errors
/// The directory is not writable or the disk is full. The old content is then unchanged.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), Error> {
    isopod_files::atomic::write(path, content, Options::PRIVATE).map_err(io("write", path))
}

/// The content, or `None` when there is no such file.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io("read", path)(error)),
    }
}

/// The text, or `None` when there is no such file.
pub(crate) fn read_text(path: &Path) -> Result<Option<String>, Error> {
    let corrupt = |_| Error::Corrupt { path: path.to_owned(), reason: "not valid UTF-8".into() };
    read(path)?.map(String::from_utf8).transpose().map_err(corrupt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dangling_symlink_is_named_as_the_cause() {
        let top = tempfile::tempdir().unwrap();
        let link = top.path().join("data");
        std::os::unix::fs::symlink(top.path().join("disk/data"), &link).unwrap();
        for path in [link.clone(), link.join("pki")] {
            let Err(Error::Io { source, .. }) = make_directory(&path) else { panic!("{path:?} was created") };
            assert!(source.to_string().contains("disk/data, which does not exist"), "{source}");
        }
    }
}
