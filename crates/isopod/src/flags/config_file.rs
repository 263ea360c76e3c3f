//! The `--config` file of `isopod server` and `isopod agent`. Its keys are [the flag names](isopod_cli::config_file), or
//! those of k3s's `config.yaml`.

use super::{ComponentFlags, NodeFlags, ServerArgs};
use crate::components::upstream::k3s::K3sFlags;
use anyhow::{Context, Result, ensure};
use clap::{Args, Command};
use isopod_api::yaml::Document;
use isopod_api::{Map, Value};
use isopod_cli::config_file::{CONFIG, FileSettings, document, invalid};
use isopod_cli::flag_file;
use isopod_cli::flags::{FlagValues, ParsedFlags, declarations, names_of};
use isopod_installation::default_file::DefaultFile;
use std::path::{Path, PathBuf};

/// The flags of a command that runs a node.
pub(crate) trait NodeCommand: Args {
    fn node(&mut self) -> &mut NodeFlags;
    fn components(&self) -> &ComponentFlags;
}

impl NodeCommand for ServerArgs {
    fn node(&mut self) -> &mut NodeFlags {
        &mut self.node
    }

    fn components(&self) -> &ComponentFlags {
        &self.components
    }
}

/// Selects the default file for a server, unless `--config` or `--data-dir` rules it out.
pub(crate) fn with_default(mut flags: ParsedFlags<ServerArgs>) -> ParsedFlags<ServerArgs> {
    flags.args.config = DefaultFile::default().select(&flags.values);
    flags
}

/// Keeps a server that is started with these values from adding those of the default file.
pub(crate) fn without_default(mut values: FlagValues) -> FlagValues {
    values.0.insert(CONFIG.to_owned(), vec!["/dev/null".into()]);
    values
}

/// Adds the file's values for the flags that are not on the command line. The result has no `--config` flag.
pub(crate) fn merge(mut flags: ParsedFlags<ServerArgs>) -> Result<ParsedFlags<ServerArgs>> {
    let Some(path) = flags.args.config.take() else { return Ok(flags) };
    flags.values.0.remove(CONFIG);
    let merged = merge_node_document(flags.values, &path, document(&path)?)?;
    Ok(ParsedFlags { merged_file: Some(path), ..merged })
}

/// [`merge`] for an agent, which keeps `--config`. The default file may be shared with servers, so their keys in it only
/// add warnings to `notes`.
pub(crate) fn merge_agent<A: NodeCommand>(
    flags: ParsedFlags<A>,
    notes: &mut Vec<String>,
) -> Result<ParsedFlags<A>> {
    let Some(path) = DefaultFile::default().select(&flags.values) else { return Ok(flags) };
    let mut document = document(&path)?;
    if !flags.values.0.contains_key(CONFIG) {
        let (server, agent) = (declarations::<ServerArgs>(), declarations::<A>());
        let foreign: Vec<&str> = keys(&server).filter(|key| keys(&agent).all(|own| own != *key)).collect();
        for (name, line) in document.take(&foreign).names() {
            let location = flag_file::location(&path, Some(line), name);
            notes.push(format!("{location} has no effect: it applies only to servers"));
        }
    }
    let mut merged = merge_node_document(flags.values, &path, document)?;
    notes.append(&mut merged.notes);
    Ok(merged)
}

/// [`merge_document`] for a server or agent, whose file may also have the keys of k3s's `config.yaml`.
fn merge_node_document<A: NodeCommand>(
    given: FlagValues,
    path: &Path,
    mut document: Document,
) -> Result<ParsedFlags<A>> {
    let (command, k3s) = (declarations::<A>(), K3sFlags::new());
    let is_declared = |name: &str| keys(&command).any(|key| key == name);
    let undeclared: Vec<String> = document
        .names()
        .filter(|(name, _)| k3s.contains(name) && !is_declared(name))
        .map(|(name, _)| name.to_owned())
        .collect();
    let undeclared = document.take(&undeclared.iter().map(String::as_str).collect::<Vec<_>>());
    let (mut file, mut notes) = (FileSettings::read::<A>(path, &document)?, Vec::new());
    for (name, value) in undeclared.to::<Map>().with_context(|| invalid(path))? {
        let location = flag_file::location(path, undeclared.line_of(&name), &name);
        let text = match &value {
            Value::Null => continue,
            Value::String(text) => text.to_string(),
            other => other.to_string(),
        };
        match k3s.convert(&name, &text, &location, &mut notes)? {
            Some((flag, value)) if is_declared(flag) => {
                file.values.0.entry(flag.to_owned()).or_default().push(value.into());
                file.locations.add(flag, flag, location);
            }
            Some(_) => notes.push(format!("{location} has no effect: it applies only to servers")),
            None => {}
        }
    }
    Ok(ParsedFlags { notes, ..file.merge(given, parse)? })
}

fn keys(command: &Command) -> impl Iterator<Item = &str> {
    command.get_arguments().flat_map(names_of)
}

/// Parses values that were merged from the command line and from files.
pub(crate) fn parse<A: NodeCommand>(values: &FlagValues) -> Result<ParsedFlags<A>> {
    // clap would name only the missing flag, which has no line in the file.
    let paired = !values.0.contains_key("server") || values.0.contains_key("token");
    ensure!(paired, "--server and --token must be specified together");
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
    use std::ffi::OsString;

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

        std::fs::create_dir_all(data_dir.join("pki"))?;
        assert_eq!((select(&[]), with_directories("down")), (None, Some("down".into())));
        Ok(())
    }
}
