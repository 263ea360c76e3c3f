//! Finds the flags of `isopod up` that the running server or agent does not have, so that none is dropped.

use crate::flags::config_file::{self, NodeCommand};
use isopod_api::Value;
use isopod_cli::config_file::{CONFIG, with_drop_ins};
use isopod_cli::flags::{ParsedFlags, TOKEN_FLAGS, declarations};
use isopod_installation::default_file::DefaultFile;
use isopod_installation::process::Process;
use isopod_installation::saved_flags::SavedFlags;
use std::ffi::OsStr;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Flags that select the process, or that have been checked against its data directory.
const SELECTING: [&str; 4] = [CONFIG, "data-dir", "node-name", "rootless"];

/// The environment variable in which `isopod up` notes a process's configuration files, one on each line.
const CONFIG_FILES: &str = "ISOPOD_UP_CONFIG_FILES";

/// Flags whose file a process writes, or reads again by itself.
const NOT_READ_ONCE: [&str; 9] = [
    CONFIG,
    "audit-log-path",
    "authentication-config",
    "authorization-config",
    "log-file",
    "pod-manifest-path",
    "private-registry",
    "write-kubeconfig",
    "write-node-token",
];

/// Whether the configuration file counts for a process that has not read it since it was changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EditedFile {
    Ignore,
    Read,
}

/// The flags with which a process was started, including those of its configuration file. Whatever cannot be read counts
/// as unset.
pub(super) fn of_process<A: NodeCommand>(
    process: Process,
    data_dir: &Path,
    edited: EditedFile,
) -> SavedFlags {
    let Ok(flags) = ParsedFlags::<A>::parse(process.arguments().into_iter().skip(1)) else {
        return SavedFlags::default();
    };
    let is_read = |path: &Path| edited == EditedFile::Read || !is_edited(path, data_dir);
    let file =
        DefaultFile::default().select(&flags.values).filter(|path| path != "/dev/null" && is_read(path));
    let merged = file.and_then(|_| config_file::merge_agent(flags.clone(), &mut Vec::new()).ok());
    SavedFlags::with_file(&merged.unwrap_or(flags)).unwrap_or_default()
}

/// Whether a configuration file or one of its drop-ins has changed since the running process was started.
pub(super) fn is_edited(file: &Path, data_dir: &Path) -> bool {
    let started = isopod_installation::process::started_at(data_dir);
    let is_newer = |file: &PathBuf| {
        file.metadata().is_ok_and(|found| found.is_file() && found.modified().ok() > started)
    };
    with_drop_ins(file).is_ok_and(|files| files.iter().any(is_newer))
}

/// The variable for a process that is started with a configuration file and its drop-ins.
pub(super) fn config_files_variable(file: Option<&Path>) -> (String, String) {
    let files = file.and_then(|file| with_drop_ins(file).ok()).unwrap_or_default();
    let paths = files.iter().filter(|file| file.is_file()).filter_map(|file| std::path::absolute(file).ok());
    // Those are pipes and open files of this command.
    let paths = paths.filter(|path| !path.starts_with("/dev") && !path.starts_with("/proc"));
    let lines: Vec<String> = paths.filter_map(|path| path.into_os_string().into_string().ok()).collect();
    (CONFIG_FILES.to_owned(), lines.join("\n"))
}

/// Whether a configuration file or drop-in has been deleted since `isopod up` started the process.
pub(super) fn has_lost_config_file(process: Process) -> bool {
    let is_lost = |files: &str| files.lines().any(|file| !Path::new(file).exists());
    process.variables().iter().any(|(name, files)| name == CONFIG_FILES && is_lost(files))
}

/// The `running` flags that name a file which has changed since the process `started`. isopod itself maintains the files
/// in the data directory.
pub(super) fn with_edited_file(running: &SavedFlags, started: SystemTime, data_dir: &Path) -> Vec<String> {
    let is_edited = |name: &str, value: &str| {
        // A component's flag, as in `--kubelet-arg=config=FILE`.
        let own = value.split_once('=').filter(|_| name.ends_with("-arg"));
        let is_read_once = own.map_or(!NOT_READ_ONCE.contains(&name), |(name, _)| {
            !NOT_READ_ONCE[1..].contains(&name.trim_start_matches('-'))
        });
        let file = Path::new(own.map_or(value, |(_, value)| value).trim_start_matches('@'));
        // The inode's time, since `mv` and `cp -p` keep that of the content.
        let changed = |found: Metadata| {
            let since_epoch = Duration::new(found.ctime().unsigned_abs(), found.ctime_nsec() as u32);
            found.is_file() && SystemTime::UNIX_EPOCH + since_epoch > started
        };
        is_read_once
            && file.is_absolute()
            && !file.starts_with(data_dir)
            && with_included(own.map_or(name, |(name, _)| name), file)
                .iter()
                .any(|file| file.metadata().is_ok_and(changed))
    };
    let edited = running.0.iter().filter(|(name, values)| values.iter().any(|value| is_edited(name, value)));
    edited.map(|(name, _)| name.clone()).collect()
}

/// The file of a flag, and those that it names for the plugins if it configures admission.
fn with_included(flag: &str, file: &Path) -> Vec<PathBuf> {
    let text = flag.ends_with("admission-control-config-file").then(|| std::fs::read(file).ok()).flatten();
    let config: Value = text.and_then(|text| isopod_api::yaml::from_slice(&text).ok()).unwrap_or_default();
    let plugins = config["plugins"].as_array().into_iter().flatten();
    let named = plugins.flat_map(|plugin| [&plugin["path"], &plugin["configuration"]["kubeConfigFile"]]);
    let beside = |name: &str| file.parent().unwrap_or(file).join(name);
    named.filter_map(Value::as_str).map(beside).chain([file.to_owned()]).collect()
}

/// The `running` flags whose configuration file no longer exists, with that file.
pub(super) fn missing_files(running: &SavedFlags) -> impl Iterator<Item = (&str, &Path)> {
    let is_configuration =
        |name: &str| ["-config", "-config-file", "-policy-file"].iter().any(|end| name.ends_with(end));
    let files =
        running.0.iter().filter_map(|(name, values)| Some((name.as_str(), Path::new(values.last()?))));
    files.filter(move |(name, file)| is_configuration(name) && file.is_absolute() && !file.exists())
}

/// The names of the `wanted` flags that differ from the `running` ones or their defaults. If the server `is_member` of the HA cluster
/// that they found or join, those flags have had their effect.
pub(super) fn differing<A: NodeCommand>(
    wanted: &SavedFlags,
    running: &SavedFlags,
    is_member: bool,
) -> Vec<String> {
    let command = declarations::<A>();
    let default = |name: &str| {
        let flag = command.get_arguments().find(|flag| flag.get_long() == Some(name))?;
        let values: Vec<&OsStr> = flag.get_default_values().iter().map(AsRef::as_ref).collect();
        Some(values.join(OsStr::new(",")).to_string_lossy().into_owned())
    };
    let is_done = |name: &str| {
        is_member
            && (["cluster-init", "server"].contains(&name)
                || name == "token" && wanted.0.contains_key("server"))
    };
    let differs = |(name, values): &(&String, &Vec<String>)| {
        let current = running.0.get(*name).map(|values| values.join(",")).or_else(|| default(name));
        // A process has a token only as the name of a file, whose content may have changed.
        TOKEN_FLAGS.contains(&name.as_str()) || current != Some(values.join(","))
    };
    let candidates =
        wanted.0.iter().filter(|(name, _)| !SELECTING.contains(&name.as_str()) && !is_done(name));
    candidates.filter(differs).map(|(name, _)| name.clone()).collect()
}

/// Flag names for a sentence.
pub(super) fn list(names: &[String]) -> String {
    names.iter().map(|name| format!("--{name}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::ServerArgs;
    use crate::flags::tests::parse;

    #[test]
    fn only_flags_that_would_change_the_running_server_differ() {
        let flags = |line: &str| {
            SavedFlags::new(&parse::<ServerArgs>(&line.split_whitespace().collect::<Vec<_>>())).unwrap()
        };
        for (wanted, running, is_member, names) in [
            ("", "--registry", false, ""),
            ("--registry --max-pods=9", "--max-pods=9", false, "--registry"),
            ("--tls-san=a,b", "--tls-san=a --tls-san=b", false, ""),
            ("--tls-san=a", "--tls-san=a,b", false, "--tls-san"),
            ("--https-port=6443 --manage-firewall --data-dir=/d", "", false, ""),
            ("--https-port=6443", "--https-port=1", false, "--https-port"),
            ("--cluster-init", "", false, "--cluster-init"),
            ("--server=https://a --token=t", "", false, "--server, --token"),
            ("--server=https://a --token=t", "", true, ""),
            ("--cluster-init --token=@f", "--token=@f", true, "--token"),
        ] {
            let found = differing::<ServerArgs>(&flags(wanted), &flags(running), is_member);
            assert_eq!(list(&found), names, "{wanted} beside {running}");
        }
    }

    #[test]
    fn only_a_newer_file_that_the_server_reads_once_counts_as_edited() {
        let (file, elsewhere) = (tempfile::NamedTempFile::new().unwrap(), Path::new("/var/lib/isopod"));
        let flags = [
            "audit-policy-file",
            "audit-log-path",
            "authorization-config",
            "kubelet-arg=config",
            "kube-apiserver-arg=audit-log-path",
        ];
        let flags = flags.map(|flag| format!("--{flag}={}", file.path().display()));
        let running = SavedFlags::new(&parse::<ServerArgs>(&flags.each_ref().map(String::as_str))).unwrap();
        let edited = |started, data_dir| list(&with_edited_file(&running, started, data_dir));
        assert_eq!(edited(SystemTime::UNIX_EPOCH, elsewhere), "--audit-policy-file, --kubelet-arg");
        assert_eq!(
            edited(file.path().metadata().unwrap().modified().unwrap() + Duration::from_secs(1), elsewhere),
            ""
        );
        assert_eq!(edited(SystemTime::UNIX_EPOCH, file.path().parent().unwrap()), "");
    }

    #[test]
    fn the_files_of_admission_plugins_count_and_a_deleted_file_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("admission.yaml");
        let flag = format!("--admission-control-config-file={}", file.display());
        let running = SavedFlags::new(&parse::<ServerArgs>(&[&flag])).unwrap();
        assert_eq!(missing_files(&running).count(), 1);
        std::fs::write(&file, "plugins: [{name: PodSecurity, path: psa.yaml}]").unwrap();
        assert_eq!(
            with_included("admission-control-config-file", &file),
            [directory.path().join("psa.yaml"), file]
        );
        assert_eq!(missing_files(&running).count(), 0);
    }
}
