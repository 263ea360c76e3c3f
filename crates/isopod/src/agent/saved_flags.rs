//! The flags that an agent last ran with, so that `isopod up` starts it the same way.

use crate::flags::ParsedFlags;
use anyhow::{Context, Result, bail};
use clap::Args;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

/// File in the data directory.
const FILE: &str = "agent-flags.json";
/// Flags that only the first start needs; the token is a secret.
const JOIN: [&str; 2] = ["server", "token"];

/// Values by flag name.
#[derive(Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct SavedFlags(pub(crate) BTreeMap<String, Vec<String>>);

impl SavedFlags {
    /// The flags of the command line, with absolute paths. A configuration file is read again at the next start.
    pub(crate) fn new<A: Args>(flags: &ParsedFlags<A>) -> Result<Self> {
        let mut saved = BTreeMap::new();
        for (name, values) in
            flags.absolute_values()?.0.into_iter().filter(|(name, _)| !flags.locations.has(name))
        {
            let values: Option<Vec<String>> =
                values.into_iter().map(|value| value.into_string().ok()).collect();
            let values = values.with_context(|| format!("--{name} is not UTF-8"))?;
            saved.insert(name, values);
        }
        Ok(Self(saved))
    }

    /// Records the flags of a running agent.
    pub(crate) fn save(mut self, data_dir: &Path) -> Result<()> {
        self.0.retain(|name, _| !JOIN.contains(&name.as_str()) && name != "data-dir");
        self.write(&data_dir.join(FILE))
    }

    /// Writes a file of flags, unless it has them already.
    pub(crate) fn write(&self, path: &Path) -> Result<()> {
        if Self::read(path).is_ok_and(|saved| saved == *self) {
            return Ok(());
        }
        Ok(isopod_pki::write_private(path, &serde_json::to_vec_pretty(self)?)?)
    }

    /// The recorded flags; none if the agent has not recorded any.
    pub(crate) fn load(data_dir: &Path) -> Result<Self> {
        Self::read(&data_dir.join(FILE))
    }

    /// The flags in a file; none if it does not exist.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        match isopod_trusted_file::read_entry(path) {
            Ok(bytes) => serde_json::from_slice(&bytes).with_context(|| {
                format!("{} is corrupt: remove it and pass the flags again", path.display())
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| format!("failed to read {}", path.display())),
        }
    }

    /// Replaces recorded flags by those given to `isopod up`. A flag that the agent's `A` lacks is an error.
    pub(crate) fn override_with<A: Args>(&mut self, given: Self) -> Result<()> {
        let agent = A::augment_args(clap::Command::new("agent"));
        for (name, values) in given.0 {
            if JOIN.contains(&name.as_str())
                || !agent.get_arguments().any(|flag| flag.get_long() == Some(&name))
            {
                bail!("--{name} is only valid for servers");
            }
            self.0.insert(name, values);
        }
        Ok(())
    }

    /// The arguments that start the agent.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        std::iter::once("agent".to_owned()).chain(self.words()).map(OsString::from).collect()
    }

    /// The flags as `--name=value`.
    pub(crate) fn words(&self) -> impl Iterator<Item = String> {
        self.0.iter().flat_map(|(name, values)| values.iter().map(move |value| format!("--{name}={value}")))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use super::*;
    use crate::agent::command::AgentArgs;
    use crate::cli::{Cli, Command};
    use clap::Parser;

    fn given(line: &str) -> SavedFlags {
        match Cli::try_parse_from(line.split(' ')).unwrap().command {
            Command::Agent(flags) => SavedFlags::new(&flags).unwrap(),
            Command::Up(args) => SavedFlags::new(&args.server).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn up_repeats_the_last_flags_except_for_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let first = "isopod agent --server https://a:6443 --token secret --data-dir /old --run-dir r --max-pods 7 \
                     --node-labels a=b,c=d --single-process-oom-kill --cni-conf-dir cni --log-level debug";
        given(first).save(dir.path()).unwrap();
        let mut flags = SavedFlags::load(dir.path()).unwrap();
        flags
            .override_with::<AgentArgs>(given("isopod up --data-dir /new --no-context --log-level warn"))
            .unwrap();
        let arguments = flags.arguments();
        let here = std::env::current_dir().unwrap();
        assert_eq!(
            arguments.join(" ".as_ref()).to_str().unwrap().replace(here.to_str().unwrap(), "$PWD"),
            "agent --cni-conf-dir=$PWD/cni --data-dir=/new --log-level=warn --max-pods=7 --node-labels=a=b \
             --node-labels=c=d --run-dir=$PWD/r --single-process-oom-kill=true"
        );
        assert_eq!(given(&format!("isopod {}", arguments.join(" ".as_ref()).display())), flags);
    }

    #[test]
    fn flags_for_servers_are_refused() {
        for (line, flag) in
            [("--cluster-init", "--cluster-init"), ("--server https://a --token t", "--server")]
        {
            let error = SavedFlags::default()
                .override_with::<AgentArgs>(given(&format!("isopod up {line}")))
                .unwrap_err();
            assert_eq!(error.to_string(), format!("{flag} is only valid for servers"));
        }
    }
}
