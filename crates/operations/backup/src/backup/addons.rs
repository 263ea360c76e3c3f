//! The server's add-on manifests, which a backup of the whole cluster has below `/cluster/addons`.

use std::fs;
use std::io;
use std::path::Path;

use anyhow::{Context, Result};
use isopod_addons::DIRECTORY;

/// A symbolic link may lead to a parent directory.
const DEPTH_MAX: usize = 16;

/// Copies the files that `to` lacks, as the server reads them: through symbolic links, and without hidden ones. Returns
/// their number.
fn copy_missing(from: &Path, to: &Path, depth: usize) -> io::Result<usize> {
    let mut copied = 0;
    if from.is_file() && to.symlink_metadata().is_err() {
        isopod_pki::write_private(to, &fs::read(from)?).map_err(io::Error::other)?;
        copied = 1;
    } else if from.is_file() && fs::read(to).ok() != Some(fs::read(from)?) {
        eprintln!(
            "warning: {} differs from the file in the backup and is kept; the server will apply the kept file",
            to.display()
        );
    } else if from.is_dir() && depth < DEPTH_MAX {
        isopod_pki::make_directory(to).map_err(io::Error::other)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            if !name.as_encoded_bytes().starts_with(b".") {
                copied += copy_missing(&from.join(&name), &to.join(&name), depth + 1)?;
            }
        }
    }
    Ok(copied)
}

pub(super) fn save(data_dir: &Path, files: &Path) -> Result<()> {
    copy_missing(&data_dir.join(DIRECTORY), &files.join(DIRECTORY), 0)
        .map(drop)
        .context("failed to save the add-ons")
}

/// A file that this server has already stays as it is.
pub(super) fn restore(files: &Path, data_dir: &Path) -> Result<()> {
    let to = data_dir.join(DIRECTORY);
    let count = copy_missing(&files.join(DIRECTORY), &to, 0).context("failed to restore the add-ons")?;
    if count > 0 {
        println!("restored {count} files to {}", to.display());
    }
    Ok(())
}
