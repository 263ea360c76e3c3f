//! The table of upstream flags that isopod does not declare, and how each is handled.

use std::collections::BTreeMap;

const FLAGS: &str = include_str!("flags.txt");

/// How an undeclared flag is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handling {
    /// The flag is accepted silently.
    Same,
    /// The flag has no effect, and a warning is logged.
    Ignored,
    /// The component refuses to start.
    Refused,
}

/// An upstream flag that isopod's component does not declare.
#[derive(Debug, Clone)]
pub(super) struct Flag<'a> {
    pub(super) name: &'a str,
    /// A boolean flag, which does not consume the next argument.
    pub(super) switch: bool,
    /// Values that match isopod's behaviour.
    pub(super) harmless: Vec<&'a str>,
    pub(super) handling: Handling,
    pub(super) reason: &'a str,
}

/// The undeclared flags of one component.
#[derive(Debug)]
pub(super) struct Table<'a>(BTreeMap<&'a str, Flag<'a>>);

impl Table<'static> {
    /// Parses a component's section of the table, once at its start.
    pub(super) fn of(part: &str) -> Self {
        Self::parse(FLAGS, part)
    }

    /// Parses a section of any table in that format.
    pub(super) fn parse(text: &'static str, part: &str) -> Self {
        let mut flags = BTreeMap::new();
        let (mut ours, mut group) = (false, (Handling::Same, ""));
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
            match first {
                "part" => ours = rest.split(' ').any(|name| name == part),
                "same" => group = (Handling::Same, rest),
                "ignored" => group = (Handling::Ignored, rest),
                "refused" => group = (Handling::Refused, rest),
                _ if ours => flags.extend(rest.split_whitespace().map(|word| {
                    let flag = Flag::read(word, group);
                    (flag.name, flag)
                })),
                _ => {}
            }
        }
        Self(flags)
    }
}

impl<'a> Table<'a> {
    /// A flag by its name.
    pub(super) fn flag(&self, name: &str) -> Option<Flag<'a>> {
        self.0.get(name).filter(|flag| !flag.name.starts_with('.')).cloned()
    }

    /// The names of its flags.
    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.0.keys().copied().filter(|name| !name.starts_with('.'))
    }

    /// Looks up a field that has no flag, by its path or that of an ancestor.
    pub(super) fn field(&self, path: &str) -> Option<Flag<'a>> {
        let whole = format!(".{path}");
        let mut part = whole.as_str();
        while !part.is_empty() {
            if let Some(flag) = self.0.get(part) {
                return Some(flag.clone());
            }
            part = part.rsplit_once('.')?.0;
        }
        None
    }
}

#[cfg(test)]
impl Table<'_> {
    /// Whether the flag's entry is shared by several components, some of which may declare it.
    pub(super) fn is_shared(name: &str) -> bool {
        super::COMPONENTS.iter().filter(|part| Table::of(part).flag(name).is_some()).count() > 1
    }
}

impl<'a> Flag<'a> {
    fn read(word: &'a str, (handling, reason): (Handling, &'a str)) -> Self {
        let (name, values) = word.split_once('=').map_or((word, None), |(name, values)| (name, Some(values)));
        let harmless = values.map(|values| values.split('|').collect()).unwrap_or_default();
        let switch = name.ends_with('?');
        Self { name: name.trim_end_matches('?'), switch, harmless, handling, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_entry_has_a_reason_and_consistent_handling() {
        for part in super::super::COMPONENTS {
            let table = Table::of(part);
            for flag in table.0.values() {
                assert!(!flag.reason.is_empty(), "{part}: {}", flag.name);
                assert!(flag.handling != Handling::Same || flag.harmless.is_empty(), "{part}: {}", flag.name);
            }
        }
    }

    #[test]
    fn a_nested_field_inherits_its_parents_handling() {
        let table = Table::of("kube-proxy");
        let flag = table.field("winkernel.enableDSR").expect("a field");
        assert_eq!((flag.name, flag.handling), (".winkernel", Handling::Same));
        assert!(table.field("nope.endpoint").is_none() && table.flag(".winkernel").is_none());
    }
}
