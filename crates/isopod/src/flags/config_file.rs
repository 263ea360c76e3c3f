//! The `--config` file of `isopod server` and `isopod agent`. Its keys are the flag names, and each flag's declared type
//! decides how its value is read: `"10"` is accepted as a number and `010` as a string.

use super::values::{declarations, has_type, names_of};
use super::{CommaSeparated, ComponentFlags, DefaultFile, FlagValues, NodeFlags, ParsedFlags, ServerArgs};
use crate::components::upstream::k3s::K3sFlags;
use crate::flag_file::{self, SettingLocations};
use anyhow::{Context, Result, anyhow, ensure};
use clap::{Arg, ArgAction, Args, Command};
use isopod_api::yaml::{self, Document};
use isopod_api::{Map, Value};
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use std::ffi::OsString;
use std::fmt;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The flag that names the file, and the only one that is not a key in it.
pub(crate) const CONFIG: &str = "config";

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

/// The context of an error in the file.
pub(crate) fn invalid(path: &Path) -> String {
    format!("{} is not valid", path.display())
}

/// Reads the file.
pub(crate) fn document(path: &Path) -> Result<Document> {
    Document::parse(&flag_file::bytes(CONFIG, path)?).with_context(|| invalid(path))
}

/// Adds the document's values to those of the command line, and passes the result to `parse`.
pub(crate) fn merge_document<A: Args>(
    given: FlagValues,
    path: &Path,
    document: &Document,
    parse: fn(&FlagValues) -> Result<ParsedFlags<A>>,
) -> Result<ParsedFlags<A>> {
    FileSettings::read::<A>(path, document)?.merge(given, parse)
}

/// What a file sets, and where.
struct FileSettings {
    values: FlagValues,
    locations: SettingLocations,
}

impl FileSettings {
    fn read<A: Args>(path: &Path, document: &Document) -> Result<Self> {
        let values = read::<A>(document).with_context(|| invalid(path))?;
        let (command, mut locations) = (declarations::<A>(), SettingLocations::default());
        for (key, line) in document.names() {
            let flag = command.get_arguments().find(|flag| names_of(flag).any(|name| name == key));
            let name = flag.and_then(Arg::get_long).unwrap_or(key);
            locations.add(name, name, flag_file::location(path, Some(line), key));
        }
        Ok(Self { values, locations })
    }

    fn merge<A: Args>(
        self,
        given: FlagValues,
        parse: fn(&FlagValues) -> Result<ParsedFlags<A>>,
    ) -> Result<ParsedFlags<A>> {
        let Self { mut values, mut locations } = self;
        given.0.keys().for_each(|flag| locations.remove(flag));
        values.0.extend(given.0);
        match parse(&values) {
            Ok(merged) => Ok(ParsedFlags { locations, ..merged }),
            Err(error) => Err(anyhow!(locations.annotate(error.to_string()))),
        }
    }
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

/// The values in a file. A key with null or an empty list is unset.
pub(super) fn read<A: Args>(document: &Document) -> Result<FlagValues, yaml::Error> {
    document.to().map(|file: FlagFile<A>| file.0)
}

/// A file whose keys are the flags of `A`.
struct FlagFile<A>(FlagValues, PhantomData<A>);

impl<'de, A: Args> Deserialize<'de> for FlagFile<A> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let command = declarations::<A>();
        let flags: Vec<&Arg> =
            command.get_arguments().filter(|flag| flag.get_long() != Some(CONFIG)).collect();
        FileSeed(&flags).deserialize(from).map(|values| Self(values, PhantomData))
    }
}

/// Lists alternatives as serde's errors do.
fn one_of<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<String> = names.map(|name| format!("`{name}`")).collect();
    if names.len() > 2 { format!("one of {}", names.join(", ")) } else { names.join(" or ") }
}

/// Implements `DeserializeSeed` for a `Visitor` by naming the kind of value that it expects.
macro_rules! seed {
    ($visitor:ident, $method:ident) => {
        impl<'de> DeserializeSeed<'de> for $visitor<'_> {
            type Value = <Self as Visitor<'de>>::Value;

            fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
                from.$method(self)
            }
        }
    };
}

/// Reads the whole file.
struct FileSeed<'a>(&'a [&'a Arg]);
seed!(FileSeed, deserialize_map);

impl<'de> Visitor<'de> for FileSeed<'_> {
    type Value = FlagValues;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping of flag names to values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<FlagValues, A::Error> {
        let mut values = FlagValues::default();
        while let Some(flag) = entries.next_key_seed(KeySeed(self.0))? {
            let is_address_list = has_type::<IpAddr>(flag) && flag.get_value_delimiter().is_some();
            let mut items: Vec<OsString> = if has_type::<CommaSeparated>(flag) || is_address_list {
                entries.next_value::<StringOrList>()?.0.into_iter().collect()
            } else if matches!(flag.get_action(), ArgAction::Append) {
                entries.next_value_seed(ListSeed(flag))?
            } else {
                entries.next_value_seed(OptionSeed(flag))?.into_iter().collect()
            };
            // An empty path is unset, except for the data and run directories, which must not fall back to the default.
            if has_type::<PathBuf>(flag) && !flag.is_global_set() {
                items.retain(|path| !path.is_empty());
            }
            if !items.is_empty() {
                values.0.entry(flag.get_long().unwrap_or_default().to_owned()).or_default().extend(items);
            }
        }
        Ok(values)
    }
}

/// Reads a key and finds its flag.
struct KeySeed<'a>(&'a [&'a Arg]);
seed!(KeySeed, deserialize_identifier);

impl<'a> Visitor<'_> for KeySeed<'a> {
    type Value = &'a Arg;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("field identifier")
    }

    fn visit_str<E: de::Error>(self, key: &str) -> Result<&'a Arg, E> {
        self.0.iter().copied().find(|flag| names_of(flag).any(|name| name == key)).ok_or_else(|| {
            let names = one_of(self.0.iter().filter_map(|flag| flag.get_long()));
            E::custom(format!("unknown field `{key}`, expected {names}"))
        })
    }
}

/// Reads the value of a flag that takes one.
struct OptionSeed<'a>(&'a Arg);
seed!(OptionSeed, deserialize_option);

impl<'de> Visitor<'de> for OptionSeed<'_> {
    type Value = Option<OsString>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value or null")
    }

    fn visit_none<E: de::Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        ScalarSeed(self.0).deserialize(from).map(Some)
    }
}

/// Reads the values of a flag that can be repeated.
struct ListSeed<'a>(&'a Arg);
seed!(ListSeed, deserialize_any);

impl<'de> Visitor<'de> for ListSeed<'_> {
    type Value = Vec<OsString>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence or a string")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
        Ok(Vec::new())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(if text.is_empty() { Vec::new() } else { vec![ScalarSeed(self.0).visit_str::<E>(text)?] })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| list.next_element_seed(ScalarSeed(self.0)).transpose()).collect()
    }
}

/// Reads one value as the flag's type, and returns it in command-line syntax. Other types are read as strings, which
/// the flag's own parser checks later.
struct ScalarSeed<'a>(&'a Arg);

impl<'de> DeserializeSeed<'de> for ScalarSeed<'_> {
    type Value = OsString;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<OsString, D::Error> {
        macro_rules! read_as {
            ($($type:ty),*) => {$(
                if has_type::<$type>(self.0) {
                    return Ok(<$type>::deserialize(from)?.to_string().into());
                }
            )*};
        }
        read_as!(bool, u8, u16, u32, u64, usize, i32, i64, f32, f64, IpAddr);
        if has_type::<PathBuf>(self.0) {
            return Ok(PathBuf::deserialize(from)?.into());
        }
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for ScalarSeed<'_> {
    type Value = OsString;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<OsString, E> {
        let choices = self.0.get_possible_values();
        let is_choice =
            |item: &str| choices.iter().any(|choice| choice.matches(item, self.0.is_ignore_case_set()));
        if choices.is_empty() || text.split(|c| Some(c) == self.0.get_value_delimiter()).all(is_choice) {
            return Ok(text.into());
        }
        let names = one_of(choices.iter().map(|choice| choice.get_name()));
        Err(E::custom(format!("unknown variant `{text}`, expected {names}")))
    }
}

/// The value of a [`CommaSeparated`] flag or a list of IP addresses. A list is joined, so that it counts as one
/// occurrence of the flag.
struct StringOrList(Option<OsString>);

impl<'de> Deserialize<'de> for StringOrList {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(StringOrList(None))
    }
}

impl<'de> Visitor<'de> for StringOrList {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a list of strings")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Self, E> {
        Ok(Self(None))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self, E> {
        Ok(Self(Some(text.into())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self, A::Error> {
        let items: Vec<String> =
            std::iter::from_fn(|| list.next_element().transpose()).collect::<Result<_, _>>()?;
        Ok(Self((!items.is_empty()).then(|| items.join(",").into())))
    }
}
