//! Compares the views that `facts/casts.txt` lets code cast to each other, and the versions of each field.

use std::collections::{BTreeMap, BTreeSet};

use crate::table::{Groups, Name, Shape, Struct, name};

const FILE: &str = "facts/casts.txt";

struct Comparison<'g> {
    groups: &'g Groups,
    /// The declared differences, by source and target.
    declared: BTreeMap<(Name, Name), Vec<&'g str>>,
}

impl Comparison<'_> {
    fn fields(&self, name: &Name) -> &Struct {
        let known = self.groups.get(&name.group).and_then(|group| group.structs.get(&name.name));
        known.unwrap_or_else(|| panic!("{FILE}: {}:{} is not a type", name.group, name.name))
    }

    /// The fields of `target` that `source` lacks or has with another type.
    fn differences(&self, source: &Name, target: &Name) -> Vec<&str> {
        let own = &self.fields(source).fields;
        let wanted = self.fields(target).fields.iter();
        let differing =
            wanted.filter(|(name, to)| own.get(*name).is_none_or(|from| !self.fits(&from.shape, &to.shape)));
        differing.map(|(name, _)| name.as_str()).collect()
    }

    fn fits(&self, source: &Shape, target: &Shape) -> bool {
        match (source, target) {
            _ if source == target => true,
            (Shape::List(from), Shape::List(to)) | (Shape::Map(from), Shape::Map(to)) => self.fits(from, to),
            (Shape::Struct(from), Shape::Struct(to)) => {
                self.declared.contains_key(&(from.clone(), to.clone()))
                    || self.differences(from, to).is_empty()
            }
            _ => false,
        }
    }
}

/// The pairs of source and target. Fails the build if the file does not state the differences that the tables have.
pub(crate) fn read(groups: &Groups) -> Vec<(Name, Name)> {
    println!("cargo:rerun-if-changed={FILE}");
    let text = std::fs::read_to_string(FILE).expect("a file of this crate");
    let (mut declared, mut retyped) = (BTreeMap::new(), BTreeSet::new());
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["C", group, source, target, ref fields @ ..] => {
                declared.insert((name(group, source), name(group, target)), fields.to_vec());
            }
            ["R", _, _, _] => _ = retyped.insert(line.to_owned()),
            _ => panic!("{FILE}: invalid line {line:?}"),
        }
    }
    let mut actual = BTreeSet::new();
    for (group, types) in groups {
        for (name, own) in &types.structs {
            let fields = own.fields.iter().filter(|(_, field)| field.is_retyped);
            actual.extend(fields.map(|(field, _)| format!("R {group} {name} {field}")));
        }
    }
    assert_eq!(
        retyped, actual,
        "{FILE} (left) must list the fields whose types differ between versions (right)"
    );
    let comparison = Comparison { groups, declared };
    for ((source, target), fields) in &comparison.declared {
        let (actual, pair) = (comparison.differences(source, target), [&source.name, &target.name]);
        assert_eq!(*fields, actual, "{FILE} (left) must list the fields that differ (right) for {pair:?}");
    }
    comparison.declared.into_keys().collect()
}
