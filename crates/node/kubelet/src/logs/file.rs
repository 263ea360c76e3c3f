//! Opens a container's log for reading.
//!
//! A pod that can write to `/var/log` could replace its log with a symlink or a device node, and have the kubelet read
//! any file of the node. Upstream follows such symlinks. Here only the one that cri-dockerd makes is followed.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

/// The current log file of a container instance.
pub(crate) struct LogFile {
    pub(crate) path: PathBuf,
    pub(crate) container_id: String,
}

impl LogFile {
    pub(crate) fn open(&self) -> io::Result<File> {
        let of_docker = format!("{}-json.log", self.container_id);
        let target = fs::read_link(&self.path).ok().filter(|target| target.ends_with(&of_docker));
        let path =
            target.map_or_else(|| self.path.clone(), |target| self.path.with_file_name("").join(target));
        isopod_dir_tree::open_regular(&path, File::options().read(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_symlink_to_the_containers_docker_log_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for name in ["key", "own-json.log", "other-json.log"] {
            fs::write(at(name), name).unwrap();
        }
        fs::create_dir(at("planted")).unwrap();
        std::os::unix::fs::symlink(at("key"), at("planted/own-json.log")).unwrap();
        let log = LogFile { path: at("0.log"), container_id: "own".to_owned() };
        let read_through = |target: &str| {
            let _ = fs::remove_file(&log.path);
            std::os::unix::fs::symlink(at(target), &log.path).unwrap();
            log.open().and_then(io::read_to_string).ok()
        };
        assert_eq!(read_through("own-json.log").as_deref(), Some("own-json.log"));
        for target in ["key", "other-json.log", "planted/own-json.log"] {
            assert_eq!(read_through(target), None, "{target}");
        }
    }
}
