//! Reads the node's SELinux context for container files.

use std::fs;
use std::path::Path;

/// The SELinux context of container files, such as `system_u:object_r:container_file_t:s0`; `None` if SELinux is
/// disabled.
pub(super) fn file_context(root: &Path) -> Option<String> {
    if !root.join("sys/fs/selinux/enforce").exists() {
        return None;
    }
    let etc = root.join("etc/selinux");
    let policy = value(&fs::read_to_string(etc.join("config")).ok()?, "SELINUXTYPE")?;
    let contexts = fs::read_to_string(etc.join(policy).join("contexts/lxc_contexts")).ok()?;
    value(&contexts, "file")
}

/// The value of `NAME = "VALUE"`, with quotes or without.
fn value(text: &str, name: &str) -> Option<String> {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let found = pairs.into_iter().find(|(key, _)| key.trim() == name)?;
    Some(found.1.trim().trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_context_is_read_from_the_policy_only_if_selinux_is_enabled() {
        let tmp = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = tmp.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("etc/selinux/config", "# SELINUXTYPE= can be\nSELINUX=enforcing\nSELINUXTYPE=targeted\n");
        let contexts = "process = \"system_u:system_r:container_t:s0\"\nfile = \"system_u:object_r:container_file_t:s0\"\n";
        write("etc/selinux/targeted/contexts/lxc_contexts", contexts);
        assert_eq!(file_context(tmp.path()), None, "installed, and not on");
        write("sys/fs/selinux/enforce", "1");
        assert_eq!(file_context(tmp.path()).unwrap(), "system_u:object_r:container_file_t:s0");
    }
}
