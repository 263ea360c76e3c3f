//! The command-line flags of a server's last start, with which `isopod up` brings back the same cluster.
//!
//! A flag on the command line takes precedence, then the configuration file, which is read again, and then the
//! remembered flag. `isopod server` uses none of them, so that its unit or script is the whole truth.

use crate::flags::{ServerArgs, config_file};
use anyhow::{Context, Result};
use isopod_cli::config_file::{CONFIG, drop_in_directory};
use isopod_cli::flags::{ParsedFlags, SECRET_FLAGS};
use isopod_installation::default_file::DefaultFile;
use isopod_installation::directories::DATA_DIR;
use isopod_installation::role::Role;
use isopod_installation::saved_flags::SavedFlags;
use isopod_installation::{data_dir, last_start};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The environment variable in which `isopod up` passes on what to remember. The server's own command line does not show
/// which values came from the configuration file, and a flag for this would keep an older release from starting.
pub(crate) const VARIABLE: &str = "ISOPOD_UP_FLAGS";
/// Secrets, flags that only the first start needs, and those in the [node record](isopod_installation::node_record).
pub(crate) const NOT_REMEMBERED: [&str; 10] = [
    "agent-token",
    "cluster-cidr",
    "cluster-init",
    CONFIG,
    "data-dir",
    "kubernetes-version",
    "node-name",
    "server",
    "service-cluster-ip-range",
    "token",
];

/// What to remember of flags that have been merged with their configuration file.
pub(crate) fn of(flags: &ParsedFlags<ServerArgs>) -> Result<SavedFlags> {
    let mut saved = SavedFlags::new(flags)?;
    saved.0.retain(|name, _| !NOT_REMEMBERED.contains(&name.as_str()));
    // `isopod up` prints what it reuses, so a secret is remembered only as `@FILE`.
    let is_reference = |values: &[String]| values.iter().all(|value| value.starts_with('@'));
    saved.0.retain(|name, values| !SECRET_FLAGS.contains(&name.as_str()) || is_reference(values));
    // A pipe or an open file cannot be read by another process.
    let is_lasting = |path: &PathBuf| {
        (path.is_file() || drop_in_directory(path).is_dir())
            && !path.starts_with("/dev")
            && !path.starts_with("/proc")
    };
    let file = flags.merged_file.as_ref().and_then(|path| std::path::absolute(path).ok()).filter(is_lasting);
    saved.0.extend(file.and_then(|path| Some((CONFIG.to_owned(), vec![path.to_str()?.to_owned()]))));
    Ok(saved)
}

/// What the server of this process is to remember.
pub(crate) fn of_this_process(flags: &ParsedFlags<ServerArgs>) -> Result<SavedFlags> {
    match std::env::var(VARIABLE) {
        Ok(text) => serde_json::from_str(&text).context(VARIABLE),
        Err(_) => of(flags),
    }
}

/// Merges the flags of `isopod up` with the configuration file and the remembered flags. Also returns what the user should
/// know about the latter. The flags for an agent's data directory are returned as they are.
pub(crate) fn recall(
    mut command_line: ParsedFlags<ServerArgs>,
) -> Result<(ParsedFlags<ServerArgs>, Vec<String>)> {
    let mut merged = config_file::merge(command_line.clone())?;
    let data_dir = merged.args.directories.data_dir.clone();
    data_dir::require_entry(&data_dir)?;
    if matches!(Role::of(&data_dir)?, Role::Agent(_)) {
        return Ok((command_line, Vec::new()));
    }
    let path = last_start::path(&data_dir);
    // Unit tests must not depend on a cluster that runs on the same machine.
    if !path.is_file() || cfg!(test) && data_dir == Path::new(DATA_DIR) {
        return Ok((merged, Vec::new()));
    }
    let (mut saved, mut used, mut remarks) = (SavedFlags::read(&path)?, SavedFlags::default(), Vec::new());
    let hint =
        "a flag of the last start cannot be used: pass that flag with another value, or use --reset-flags";
    if let Some(file) = saved.0.remove(CONFIG).and_then(|mut files| files.pop())
        && !command_line.values.0.contains_key(CONFIG)
        && merged.merged_file.as_deref() != Some(Path::new(&file))
        && (Path::new(&file).exists() || !DefaultFile::default().is(Path::new(&file)))
    {
        command_line.args.config = Some(file.clone().into());
        merged = config_file::merge(command_line).context(hint)?;
        used.0.insert(CONFIG.to_owned(), vec![file]);
    }
    let ParsedFlags { mut values, locations, notes, merged_file, .. } = merged;
    for (name, remembered) in saved.0 {
        let texts: Vec<OsString> = remembered.iter().map(OsString::from).collect();
        match values.0.get(&name) {
            Some(other) if *other != texts && locations.has(&name) => {
                remarks.push(format!(
                    "the configuration file overrides --{name}={} of the last start",
                    remembered.join(",")
                ));
            }
            Some(_) => {}
            None => {
                values.0.insert(name.clone(), texts);
                used.0.insert(name, remembered);
            }
        }
    }
    if !used.0.is_empty() {
        let words: Vec<String> = used.words().collect();
        remarks.insert(0, format!("as at the last start (--reset-flags drops them): {}", words.join(" ")));
    }
    let recalled = config_file::parse(&values).context(hint)?;
    Ok((ParsedFlags { locations, notes, merged_file, ..recalled }, remarks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::command::AgentArgs;
    use crate::cli::{Cli, Command};
    use crate::config::Config;
    use crate::flags::tests::parse;
    use clap::Parser;
    use isopod_installation::last_start::save;
    use isopod_pki::shared::Settings;
    use isopod_snapshot_commands::restored::adopt;
    use isopod_store_snapshot::Origin;

    #[test]
    fn flags_override_the_file_which_overrides_the_last_start() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("settings.yaml");
        let data_dir = format!("--data-dir={}", directory.path().display());
        // Starts a server as `isopod up` does, and returns its settings.
        let up = |line: &[&str]| {
            let (flags, remarks) = recall(parse(&[line, &[&data_dir]].concat()))?;
            save(&of(&flags)?, directory.path())?;
            let args = flags.args;
            let settings =
                format!("{:?} {} {:?} {:?}", args.api_vip, args.https_port, args.tls_san, args.token);
            anyhow::Ok((settings, remarks.join("; ")))
        };
        std::fs::write(&file, "tls-san: [a]")?;
        up(&[
            "--api-vip=192.0.2.9",
            "--https-port=1",
            "--token=secret",
            &format!("--config={}", file.display()),
        ])?;
        let (settings, remarks) = up(&[])?;
        assert_eq!(settings, r#"Some(192.0.2.9) 1 ["a"] None"#);
        assert!(remarks.contains("--api-vip=192.0.2.9") && !remarks.contains("tls-san"), "{remarks}");
        assert_eq!(up(&["--https-port=2"])?.0, r#"Some(192.0.2.9) 2 ["a"] None"#);

        std::fs::write(&file, "https-port: 3")?;
        let (settings, remarks) = up(&[])?;
        assert_eq!(settings, "Some(192.0.2.9) 3 [] None");
        assert!(remarks.ends_with("overrides --https-port=2 of the last start"), "{remarks}");

        std::fs::remove_file(&file)?;
        assert!(up(&[]).is_err_and(|error| error.to_string().contains("--reset-flags")));
        assert_eq!(up(&["--config=/dev/null"])?.0, "Some(192.0.2.9) 6443 [] None");
        Ok(())
    }

    fn saved_flags(line: &str) -> SavedFlags {
        saved_arguments(line.split(' ').map(Into::into))
    }

    fn saved_arguments(arguments: impl Iterator<Item = std::ffi::OsString>) -> SavedFlags {
        match Cli::try_parse_from(arguments).unwrap().command {
            Command::Agent(flags) => SavedFlags::new(&flags).unwrap(),
            Command::Up(args) => SavedFlags::new(&args.server).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn up_repeats_an_agents_last_flags_except_for_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let first = "isopod agent --server https://a:6443 --token secret --data-dir /old --run-dir r --max-pods 7 \
                     --node-labels a=b,c=d --single-process-oom-kill --cni-conf-dir cni --log-level debug";
        saved_flags(first).save(dir.path()).unwrap();
        let mut flags = SavedFlags::load(dir.path()).unwrap();
        flags
            .override_with::<AgentArgs>(saved_flags(
                "isopod up --data-dir /new --no-context --log-level warn",
            ))
            .unwrap();
        let arguments = flags.arguments();
        let here = std::env::current_dir().unwrap();
        assert_eq!(
            arguments.join(" ".as_ref()).to_str().unwrap().replace(here.to_str().unwrap(), "$PWD"),
            "agent --cni-conf-dir=$PWD/cni --data-dir=/new --log-level=warn --max-pods=7 --node-labels=a=b \
             --node-labels=c=d --run-dir=$PWD/r --single-process-oom-kill=true"
        );
        assert_eq!(saved_arguments(std::iter::once("isopod".into()).chain(arguments)), flags);
    }

    #[test]
    fn up_refuses_server_flags_for_an_agent() {
        for (line, wanted) in [
            ("--cluster-init", "--cluster-init is only valid for servers"),
            (
                "--server https://a --token t",
                "--server was not applied: this agent has already joined, and `isopod rejoin` joins it again",
            ),
        ] {
            let error = SavedFlags::default()
                .override_with::<AgentArgs>(saved_flags(&format!("isopod up {line}")))
                .unwrap_err();
            assert_eq!(error.to_string(), wanted);
        }
    }

    #[test]
    fn a_restored_machine_adopts_the_snapshots_node_name_and_settings() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let settings = Settings {
            cluster_cidr: "10.9.0.0/16".into(),
            service_cidr: "10.8.0.0/16".into(),
            cluster_domain: "example.org".into(),
        };
        let origin = Origin { node: "old".into(), settings, flags: vec!["--api-vip=192.0.2.9".into()] };
        let output = adopt(directory.path(), &origin, false)?.join("\n");
        assert!(
            output.contains("takes the name old") && output.ends_with(": --api-vip=192.0.2.9"),
            "{output}"
        );
        let (flags, _) = recall(parse(&[format!("--data-dir={}", directory.path().display())]))?;
        let config = Config::load(flags)?;
        assert_eq!(
            (config.node_name.as_str(), crate::high_availability::settings(&config)),
            ("old", origin.settings)
        );
        Ok(())
    }
}
