//! Opens a path that is confined to a directory.

use std::os::fd::{AsFd, OwnedFd};

use nix::NixPath;
use nix::fcntl::OpenHow;

/// A confined lookup through `..` fails with EAGAIN if anything on the host was renamed or mounted meanwhile.
const ATTEMPTS: usize = 1024;

/// Calls `openat2` again for as long as the kernel asks for that.
pub fn open_confined<P: NixPath + ?Sized>(dir: impl AsFd, path: &P, how: OpenHow) -> nix::Result<OwnedFd> {
    let mut attempts = (0..ATTEMPTS).map(|_| nix::fcntl::openat2(dir.as_fd(), path, how));
    attempts
        .find(|opened| !matches!(opened, Err(nix::Error::EAGAIN | nix::Error::EINTR)))
        .unwrap_or(Err(nix::Error::EAGAIN))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use nix::fcntl::ResolveFlag;

    use super::*;

    #[test]
    fn a_path_with_parent_components_opens_while_other_files_are_renamed() {
        let directory = tempfile::tempdir().unwrap();
        let [one, two, inner] = ["one", "two", "inner"].map(|name| directory.path().join(name));
        [&one, &inner].into_iter().try_for_each(fs::create_dir).unwrap();
        let (root, path) = (File::open(&directory).unwrap(), "inner/../".repeat(20));
        let renames = std::thread::spawn(move || {
            (0..2_000).try_for_each(|_| fs::rename(&one, &two).and_then(|()| fs::rename(&two, &one)))
        });
        while !renames.is_finished() {
            open_confined(&root, path.as_str(), OpenHow::new().resolve(ResolveFlag::RESOLVE_IN_ROOT))
                .unwrap();
        }
        renames.join().unwrap().unwrap();
    }
}
