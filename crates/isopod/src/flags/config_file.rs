//! The `--config` file of `isopod server` and `isopod agent`. Its keys are [the flag names](isopod_cli::config_file), or
//! those of k3s's `config.yaml`.
//!
//! As in k3s, the files in `FILE.d` are read after it. A key replaces that of an earlier file, unless it ends in `+`.
//!
//! k3s skips unknown keys. Here they prevent startup, so that a typo cannot disable a setting.

use super::{ComponentFlags, NodeFlags, ServerArgs, k3s_variables};
use crate::components::upstream::k3s::{self, K3sFlags};
use crate::components::upstream::own;
use anyhow::{Context, Result};
use clap::{Arg, ArgAction, Args, Command};
use isopod_api::Value;
use isopod_api::boolean::parse_bool;
use isopod_api::yaml::Document;
use isopod_cli::config_file::{CONFIG, FileSettings, document, invalid, read, with_drop_ins};
use isopod_cli::flag_file::{self, SettingLocations};
use isopod_cli::flags::{FlagValues, ParsedFlags, declarations, has_type, names_of};
use isopod_installation::default_file::DefaultFile;
use isopod_installation::service_flags::DropIn;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The flags of a command that runs a node.
pub(crate) trait NodeCommand: Args + Clone {
    fn node(&mut self) -> &mut NodeFlags;
    fn components(&self) -> &ComponentFlags;
    fn data_dir(&self) -> &Path;
}

impl NodeCommand for ServerArgs {
    fn node(&mut self) -> &mut NodeFlags {
        &mut self.node
    }

    fn components(&self) -> &ComponentFlags {
        &self.components
    }

    fn data_dir(&self) -> &Path {
        &self.directories.data_dir
    }
}

/// Selects the default file for a server, unless `--config` or `--data-dir` rules it out, and otherwise k3s's.
pub(crate) fn with_default(mut flags: ParsedFlags<ServerArgs>) -> ParsedFlags<ServerArgs> {
    let of_k3s = k3s_variables::config_file().filter(|_| flags.merged_file.is_none());
    flags.args.config = DefaultFile::default().select(&flags.values).or(of_k3s);
    flags
}

/// Keeps a server that is started with these values from adding those of the default file.
pub(crate) fn without_default(mut values: FlagValues) -> FlagValues {
    values.0.insert(CONFIG.to_owned(), vec!["/dev/null".into()]);
    values
}

/// Adds the file's values for the flags that are not on the command line. The result has no `--config` flag.
pub(crate) fn merge(flags: ParsedFlags<ServerArgs>) -> Result<ParsedFlags<ServerArgs>> {
    merge_without(flags, None)
}

/// [`merge`], except for one of the file's drop-ins.
pub(crate) fn merge_without(
    mut flags: ParsedFlags<ServerArgs>,
    drop_in: Option<&Path>,
) -> Result<ParsedFlags<ServerArgs>> {
    let Some(path) = flags.args.config.take() else { return Ok(flags) };
    flags.values.0.remove(CONFIG);
    let mut files = with_drop_ins(&path)?;
    files.retain(|file| Some(file.as_path()) != drop_in);
    let merged = merge_files(flags.values, &files, &[])?;
    Ok(ParsedFlags { merged_file: Some(path), ..merged })
}

/// [`merge`] for an agent, which keeps `--config`. The file may be shared with servers, so their keys in it only add
/// warnings to `notes`.
pub(crate) fn merge_agent<A: NodeCommand>(
    flags: ParsedFlags<A>,
    notes: &mut Vec<String>,
) -> Result<ParsedFlags<A>> {
    let selected = DefaultFile::default().select(&flags.values).or_else(k3s_variables::config_file);
    let Some(path) = selected else { return Ok(flags) };
    let (server, agent, k3s) = (declarations::<ServerArgs>(), declarations::<A>(), K3sFlags::new());
    // A key that k3s's agent has too is meant for this agent, unless it is in the default file.
    let is_meant = |key: &str| {
        (flags.values.0.contains_key(CONFIG) || !DefaultFile::default().is(&path)) && k3s.contains(key)
    };
    let foreign: Vec<&str> =
        keys(&server).filter(|key| own(&agent, key).is_none() && !is_meant(key)).collect();
    let mut merged = merge_files(flags.values, &with_drop_ins(&path)?, &foreign)?;
    notes.append(&mut merged.notes);
    Ok(merged)
}

/// The values of a key in flag syntax, and the last place that sets it.
#[derive(Default, Clone)]
struct Entry {
    values: Vec<OsString>,
    location: String,
}

/// Entries by the long name of their flag, which is isopod's or one that only k3s has.
type Entries = BTreeMap<String, Entry>;

/// Whether the value is written as the flag's type. k3s turns every value into text, so that it also takes `1` for a
/// boolean, a list for a single value, and an empty string for none.
fn is_typed(flag: &Arg, value: &Value) -> bool {
    match value {
        // The data and run directories must not fall back to their defaults.
        Value::String(text) if text.is_empty() => flag.is_global_set(),
        Value::Array(_) => matches!(flag.get_action(), ArgAction::Append),
        other => !has_type::<bool>(flag) || parse_bool(&text_of(other)).is_none(),
    }
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The items of a value as k3s would put them on its command line.
fn untyped(flag: Option<&Arg>, value: &Value) -> Vec<OsString> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let texts = items.iter().filter(|item| !item.is_null()).map(text_of).filter(|text| !text.is_empty());
    let spelled = |text: String| match parse_bool(&text).filter(|_| flag.is_some_and(has_type::<bool>)) {
        Some(on) => on.to_string(),
        None => text,
    };
    texts.map(spelled).map(OsString::from).collect()
}

/// Adds the keys of one file to those of the earlier ones. The `foreign` keys are accepted without being flags of `A`.
fn read_file<A: NodeCommand>(path: &Path, foreign: &[&str], entries: &mut Entries) -> Result<()> {
    let (command, k3s, mut rest) = (declarations::<A>(), K3sFlags::new(), document(path)?);
    let typed = |document: &Document| read::<A>(document).with_context(|| invalid(path));
    let lines: Vec<(String, usize)> = rest.names().map(|(key, line)| (key.to_owned(), line)).collect();
    let mut replaced = BTreeSet::new();
    for (key, line) in &lines {
        let single = rest.take(&[key.as_str()]);
        if single.names().next().is_none() {
            // The key is repeated, and was read at its first line.
            continue;
        }
        let spelled = k3s::long_name(key.trim_end_matches('+'));
        let flag = own(&command, spelled).filter(|_| spelled != CONFIG);
        let name = flag.and_then(Arg::get_long).unwrap_or(spelled);
        let plain = single.to::<Value>().map(|entry| entry[key.as_str()].clone());
        let fits = |flag: &Arg| spelled == key.as_str() && plain.iter().all(|value| is_typed(flag, value));
        let values = match flag {
            Some(flag) if fits(flag) => typed(&single)?.0,
            None if !k3s.contains(name) && !foreign.contains(&name) => typed(&single)?.0,
            _ => BTreeMap::from([(name.to_owned(), untyped(flag, &plain.with_context(|| invalid(path))?))]),
        };
        if !key.ends_with('+') && replaced.insert(name.to_owned()) {
            entries.remove(name);
        }
        for (name, values) in values.into_iter().filter(|(_, values)| !values.is_empty()) {
            let entry = entries.entry(name).or_default();
            entry.values.extend(values);
            entry.location = flag_file::location(path, Some(*line), key);
        }
    }
    // A document that is no mapping has no keys to take.
    typed(&rest).map(drop)
}

/// The `earlier` entries whose values are not all among the `later` ones.
fn overridden<'a>(earlier: &'a Entries, later: &'a Entries) -> impl Iterator<Item = &'a Entry> {
    let is_kept = |name: &str, entry: &Entry| {
        later.get(name).is_some_and(|later| entry.values.iter().all(|value| later.values.contains(value)))
    };
    earlier.iter().filter(move |(name, entry)| !is_kept(name, entry)).map(|(_, entry)| entry)
}

/// Adds the values of a file and its drop-ins to those of the `command_line`. The `foreign` keys only yield warnings.
fn merge_files<A: NodeCommand>(
    command_line: FlagValues,
    files: &[PathBuf],
    foreign: &[&str],
) -> Result<ParsedFlags<A>> {
    let (mut entries, mut notes, of_up) = (Entries::new(), Vec::new(), DropIn::LASTING.path());
    for file in files {
        // The user has not written this drop-in, and may not know of it.
        let earlier = (*file == of_up).then(|| entries.clone());
        read_file::<A>(file, foreign, &mut entries)?;
        for Entry { location, .. } in earlier.iter().flat_map(|earlier| overridden(earlier, &entries)) {
            notes.push(format!(
                "{location} has no effect: a flag of `isopod up` overrides it until you remove that flag from {}",
                file.display()
            ));
        }
    }
    let (command, k3s) = (declarations::<A>(), K3sFlags::new());
    let mut file = FileSettings { values: FlagValues::default(), locations: SettingLocations::default() };
    for (name, Entry { values, location }) in entries {
        let only_servers = || format!("{location} has no effect: it applies only to servers");
        if foreign.contains(&name.as_str()) {
            notes.push(only_servers());
            continue;
        }
        for value in values {
            let setting = match own(&command, &name) {
                Some(_) => Some((name.as_str(), value)),
                None => k3s
                    .convert(&name, &value.to_string_lossy(), &location, &mut notes)?
                    .map(|(flag, value)| (flag, OsString::from(value))),
            };
            let Some((flag, value)) = setting else { continue };
            let Some(declared) = own(&command, flag) else {
                notes.push(only_servers());
                continue;
            };
            // k3s would add the two lists up.
            let is_list = matches!(declared.get_action(), ArgAction::Append);
            if is_list && command_line.0.get(flag).is_some_and(|list| !list.contains(&value)) {
                notes.push(format!("{location} has no effect: --{flag} on the command line replaces it"));
            }
            file.values.0.entry(flag.to_owned()).or_default().push(value);
            file.locations.add(flag, flag, location.clone());
        }
    }
    notes.dedup();
    Ok(ParsedFlags { notes, ..file.merge(command_line, parse)? })
}

fn keys(command: &Command) -> impl Iterator<Item = &str> {
    command.get_arguments().flat_map(names_of)
}

/// Parses values that were merged from the command line and from files.
pub(crate) fn parse<A: NodeCommand>(values: &FlagValues) -> Result<ParsedFlags<A>> {
    let mut merged = ParsedFlags::<A>::parse(values.arguments())?;
    // A list item in the file is one path, even if it contains a comma.
    if let Some(paths) = values.0.get("cni-bin-dir") {
        merged.args.node().cni_bin_dir = paths.iter().map(PathBuf::from).collect();
        merged.values.0.insert("cni-bin-dir".to_owned(), paths.clone());
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use crate::flags::tests::parse;
    use clap::CommandFactory;

    #[test]
    fn a_key_is_overridden_unless_the_later_one_has_all_its_values() {
        let entries = |values: &str| {
            let values: Vec<OsString> = values.split_whitespace().map(OsString::from).collect();
            let entry = (!values.is_empty()).then(|| Entry { values, location: String::new() });
            entry.map(|entry| ("tls-san".to_owned(), entry)).into_iter().collect::<Entries>()
        };
        for (earlier, later, count) in
            [("a", "a", 0), ("a", "b a", 0), ("", "a", 0), ("a b", "a", 1), ("a", "", 1)]
        {
            assert_eq!(
                overridden(&entries(earlier), &entries(later)).count(),
                count,
                "{earlier} and {later}"
            );
        }
    }

    #[test]
    fn the_default_file_applies_only_to_its_own_data_directory() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let (file, data_dir) = (directory.path().join("isopod.yaml"), directory.path().join("data"));
        let default = DefaultFile { file: &file, data_dir: &data_dir };
        let select = |line: &[&str]| default.select(&parse::<ServerArgs>(line).values);
        let with_directories = |line: &str| {
            let mut arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let command = Cli::command().find_subcommand(&arguments[0]).expect("a command").clone();
            default.add_directories(&command, &mut arguments, 1).ok().map(|()| arguments.join(" ".as_ref()))
        };
        let explicit = format!("--data-dir={}", data_dir.display());
        assert_eq!(select(&[]), None);

        std::fs::write(&file, "# nothing")?;
        assert_eq!((select(&[]), select(&[&explicit])), (Some(file.clone()), Some(file.clone())));
        assert_eq!((select(&["--data-dir=/other"]), select(&["--config=/c"])), (None, Some("/c".into())));
        assert_eq!(with_directories("down --purge"), Some("down --purge".into()));

        std::fs::write(&file, "node-name: n\ndata-dir: /srv")?;
        assert_eq!((select(&[]), select(&[&explicit])), (Some(file.clone()), None));
        assert_eq!(with_directories("token list"), Some("token --data-dir /srv list".into()));
        for unchanged in ["up", "etcd", "down --data-dir=/d --purge"] {
            assert_eq!(with_directories(unchanged), Some(unchanged.into()));
        }
        assert_eq!(with_directories("down --purge"), None);

        std::fs::remove_file(&file)?;
        std::fs::create_dir(directory.path().join("isopod.yaml.d"))?;
        std::fs::write(directory.path().join("isopod.yaml.d/a.yaml"), "data-dir: /mnt")?;
        assert_eq!(select(&[]), Some(file.clone()));
        assert_eq!(with_directories("token list"), Some("token --data-dir /mnt list".into()));

        std::fs::create_dir_all(data_dir.join("pki"))?;
        assert_eq!((select(&[]), with_directories("down")), (None, Some("down".into())));
        Ok(())
    }
}
