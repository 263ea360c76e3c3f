//! Files that the pod network can run without.

use crate::Error;
use isopod_files::atomic::{Options, is_full};
use std::path::Path;

/// Writes such a file unless the disk is full: a node must start, to free space.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), Error> {
    let directory = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    match directory.and_then(|()| isopod_files::atomic::write(path, text, Options::VOLATILE)) {
        Err(error) if is_full(&error) => {
            tracing::warn!(path = %path.display(), %error, "failed to write a file of the pod network");
            Ok(())
        }
        written => written.map_err(Error::io("write", path)),
    }
}
