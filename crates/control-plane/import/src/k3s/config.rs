//! Finds the flags with which k3s ran: in its systemd unit and its configuration files, or else on its Node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use isopod_api::kind::ApiObject;
use isopod_api::view::AnyObject;
use isopod_api::{Value, yaml};

use super::flags::{Flags, is_known_variable};
use super::unit::Unit;
use crate::error::Error;
use crate::root::{Root, list_files, read_optional, read_text};

const DEFAULT_FILE: &str = "/etc/rancher/k3s/config.yaml";
/// In the order of precedence.
const UNIT_DIRECTORIES: [&str; 4] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
/// The command line of the last start, with the configuration files merged in and secrets masked.
const NODE_ARGUMENTS: &str = "k3s.io/node-args";

/// What the machine's files say about k3s.
pub(super) struct Config {
    pub(super) flags: Flags,
    /// Whether the command line is part of `flags`.
    pub(super) has_unit: bool,
    /// The names of the unit's environment variables that are not part of `flags`, such as those of an HTTP proxy.
    pub(super) other_variables: Vec<String>,
}

impl Config {
    /// `file` overrides the path of the configuration file.
    pub(super) fn read(root: &Root, file: Option<&Path>) -> Result<Self, Error> {
        let unit = read_unit(root)?;
        let arguments = unit.server_arguments();
        let command_line = Flags::from_arguments(arguments.as_deref().unwrap_or_default());
        let named =
            unit.environment.get("K3S_CONFIG_FILE").map(String::as_str).or(command_line.get("config"));
        let files = match file {
            Some(file) => read_text(file).and_then(|_| read_files(file))?,
            None => read_files(&root.join(named.unwrap_or(DEFAULT_FILE)))?,
        };
        Ok(Self {
            flags: Flags::from_environment(&unit.environment).then(files).then(command_line),
            has_unit: arguments.is_some(),
            other_variables: unit
                .environment
                .keys()
                .filter(|name| !is_known_variable(name))
                .cloned()
                .collect(),
        })
    }
}

/// The flags that a server recorded on its Node.
pub(super) fn recorded_flags(node: &AnyObject) -> Option<Flags> {
    let arguments = node.annotations().get(NODE_ARGUMENTS)?;
    let arguments: Vec<String> = serde_json::from_str(arguments).ok()?;
    let start = arguments.iter().position(|argument| argument == "server")?;
    Some(Flags::from_arguments(&arguments[start + 1..]))
}

fn read_unit(root: &Root) -> Result<Unit, Error> {
    let directories = UNIT_DIRECTORIES.map(|directory| root.join(directory));
    // A masked unit is a symlink to /dev/null, which is not a file.
    let main = directories.iter().map(|directory| directory.join("k3s.service")).find(|path| path.is_file());
    let mut drop_ins = BTreeMap::new();
    for directory in directories.iter().rev() {
        let files = files_with_extension(&directory.join("k3s.service.d"), &["conf"])?;
        drop_ins.extend(files.into_iter().map(|path| (path.file_name().map(ToOwned::to_owned), path)));
    }
    let mut unit = Unit::default();
    for path in main.into_iter().chain(drop_ins.into_values()) {
        unit.merge(&read_text(&path)?);
    }
    for path in unit.environment_files.clone() {
        unit.merge_environment(&read_optional(&root.join(path))?.unwrap_or_default());
    }
    Ok(unit)
}

/// Reads a configuration file and its drop-ins, none of which need exist.
fn read_files(file: &Path) -> Result<Flags, Error> {
    let drop_ins = files_with_extension(&file.with_added_extension("d"), &["yaml", "yml"])?;
    let mut flags = Flags::default();
    for path in [file.to_owned()].into_iter().chain(drop_ins) {
        let Some(text) = read_optional(&path)? else { continue };
        let keys: Value = yaml::read(text.as_bytes()).map_err(|error| Error::damaged(&path, error))?.value;
        if !keys.is_object() && !keys.is_null() {
            return Err(Error::damaged(&path, "it is not a map of flags"));
        }
        flags.merge_file(&keys);
    }
    Ok(flags)
}

fn files_with_extension(directory: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>, Error> {
    let mut files = list_files(directory)?;
    files.retain(|path| {
        extensions.iter().any(|known| path.extension().is_some_and(|e| e.eq_ignore_ascii_case(known)))
    });
    Ok(files)
}
