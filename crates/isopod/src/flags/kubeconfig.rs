//! Where the admin kubeconfig is written, and who may read it.

use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_files::atomic::Options;
use isopod_installation::directories::DATA_DIR;
use std::fs::{DirBuilder, Permissions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// The default for a file that other users may read, since they cannot enter the data directory.
const SHARED_PATH: &str = "/etc/isopod/admin.kubeconfig";

/// The permission bits of a file. A type of its own, so that a configuration file's value is read as text.
#[derive(Debug, Clone, Copy)]
struct FileMode(u32);

fn file_mode(text: &str) -> Result<FileMode> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.map(FileMode).with_context(|| format!("{text:?} is not an octal mode such as 644"))
}

/// Flags for the admin kubeconfig.
#[derive(Args, Debug, Clone)]
pub(crate) struct KubeconfigFlags {
    /// Path to write the admin kubeconfig to [default: <data-dir>/admin.kubeconfig, or /etc/isopod/admin.kubeconfig if
    /// other users may read it]
    #[arg(long, value_name = "FILE", help_heading = "API server")]
    write_kubeconfig: Option<PathBuf>,
    /// Mode of the admin kubeconfig; whoever can read it controls the cluster and is root on its nodes
    #[arg(long, default_value = "600", value_parser = file_mode, value_name = "MODE", help_heading = "API server")]
    write_kubeconfig_mode: FileMode,
    /// Group of the admin kubeconfig: an ID, or a name in /etc/group [default: the server's group]
    #[arg(long, value_name = "GROUP", help_heading = "API server")]
    write_kubeconfig_group: Option<String>,
}

/// The ID of a group in the text of /etc/group. The static binary has no NSS.
fn group_id(groups: &str, name: &str) -> Option<u32> {
    let mut entries = groups.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    name.parse().ok().or_else(|| entries.next()?.split(':').nth(1)?.parse().ok())
}

impl KubeconfigFlags {
    /// Checks the flags, and returns the file's path.
    pub(crate) fn path(&self, data_dir: &Path) -> Result<PathBuf> {
        self.group()?;
        let is_shared = self.write_kubeconfig_mode.0 & 0o044 != 0;
        let path = match &self.write_kubeconfig {
            Some(path) => path.clone(),
            None if is_shared && data_dir == Path::new(DATA_DIR) => SHARED_PATH.into(),
            None => data_dir.join("admin.kubeconfig"),
        };
        ensure!(
            !(is_shared && path.starts_with(data_dir)),
            "--write-kubeconfig-mode: other users cannot enter {}: pass --write-kubeconfig with a path outside it",
            data_dir.display()
        );
        Ok(path)
    }

    fn group(&self) -> Result<Option<u32>> {
        let find = |name: &String| {
            let groups = std::fs::read_to_string("/etc/group").unwrap_or_default();
            group_id(&groups, name)
                .with_context(|| format!("--write-kubeconfig-group: {name:?} is not in /etc/group"))
        };
        self.write_kubeconfig_group.as_ref().map(find).transpose()
    }

    /// Replaces the file. It has its group and mode before it has content.
    pub(crate) fn write(&self, path: &Path, text: &str) -> Result<()> {
        if let Some(parent) = path.parent().filter(|_| path == Path::new(SHARED_PATH)) {
            DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
        }
        let group = self.group()?;
        let written = isopod_files::atomic::write_with(path, Options::PRIVATE, |file| {
            if group.is_some() {
                fchown(&*file, None, group)?;
            }
            file.set_permissions(Permissions::from_mode(self.write_kubeconfig_mode.0))?;
            file.write_all(text.as_bytes())
        });
        match written {
            // The server must start, to free space.
            Err(error) if isopod_files::atomic::is_full(&error) && path.is_file() => {
                tracing::warn!(path = %path.display(), %error, "failed to rewrite the admin kubeconfig");
                Ok(())
            }
            written => Ok(written?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::{parse, with_file};

    #[test]
    fn a_shared_kubeconfig_is_written_outside_the_data_directory() {
        let path = |line: &[&str], data_dir: &str| {
            parse::<KubeconfigFlags>(line).args.path(Path::new(data_dir)).ok()
        };
        assert_eq!(path(&["--write-kubeconfig-mode=400"], "/d"), Some("/d/admin.kubeconfig".into()));
        assert_eq!(path(&["--write-kubeconfig-mode=644"], DATA_DIR), Some(SHARED_PATH.into()));
        assert_eq!(path(&["--write-kubeconfig-mode=640"], "/d"), None);
        assert_eq!(path(&["--write-kubeconfig-mode=640", "--write-kubeconfig=/k"], "/d"), Some("/k".into()));
        assert_eq!(path(&["--write-kubeconfig-group=no such group"], "/d"), None);
    }

    #[test]
    fn the_mode_is_octal_however_yaml_reads_it() {
        for text in ["644", "0644", "\"0644\""] {
            let flags = with_file(&format!("write-kubeconfig-mode: {text}"), &[]).expect(text);
            assert_eq!(flags.args.kubeconfig.write_kubeconfig_mode.0, 0o644, "{text}");
        }
        assert!(file_mode("4755").is_err() && file_mode("rw").is_err());
    }

    #[test]
    fn groups_resolve_by_name_or_id() {
        let groups = "kube-admins:x:7:ann\nkube:x:8:\n";
        assert_eq!(["kube", "9", "ann"].map(|name| group_id(groups, name)), [Some(8), Some(9), None]);
    }
}
