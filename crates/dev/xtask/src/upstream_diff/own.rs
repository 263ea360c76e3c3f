//! Looks up upstream's facts in isopod's tables and sources. That a name is there does not show that it behaves alike.

use super::upstream::permissions;
use super::{Support, read, sources};
use anyhow::Result;
use std::collections::{HashMap, HashSet};
use std::path::Path;

const TABLES: &str = "crates/isopod/src/components/upstream";

fn among(names: HashSet<String>) -> Support {
    Box::new(move |name, _| Some(names.contains(name)))
}

/// The lines of a table for all its releases, without the marks of releases and gates.
fn facts(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty());
    lines.filter_map(|line| line.split(" r=").next()?.split(" if=").next())
}

/// By name: a field whose type has changed counts as present.
pub(super) fn types(checkout: &Path) -> Result<Support> {
    let text = read(checkout, "crates/protocols/api/facts/types.txt")?;
    // The model name and the lines of each `PACKAGE:TYPE`.
    let mut types: HashMap<String, (String, Vec<Vec<&str>>)> = HashMap::new();
    let (mut package, mut prefix, mut current) = ("", "", String::new());
    for line in facts(&text) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ref field if line.starts_with(' ') => {
                types.entry(current.clone()).or_default().1.push(field.to_vec())
            }
            ["P", key, models, ..] => (package, prefix) = (key, models),
            ["T", name, ref flags @ ..] => {
                current = format!("{package}:{name}");
                let has_kind = flags.iter().any(|flags| flags.contains('k'));
                let header = ["apiVersion", "kind"].into_iter().filter(|_| has_kind).map(|field| vec![field]);
                types.insert(current.clone(), (format!("{prefix}.{name}"), header.collect()));
            }
            _ => {}
        }
    }
    let mut names = HashSet::new();
    for (key, (model, _)) in &types {
        names.insert(model.clone());
        let mut inlined = vec![key.clone()];
        while let Some(key) = inlined.pop() {
            for field in types.get(&key).into_iter().flat_map(|(_, fields)| fields) {
                match (field[0].starts_with('@'), field.get(2).map(|kind| kind.trim_start_matches('*'))) {
                    (true, Some(kind)) if kind.contains(':') => inlined.push(kind.to_owned()),
                    (true, Some(kind)) => {
                        inlined.push(format!("{}:{kind}", key.split(':').next().unwrap_or_default()))
                    }
                    _ => drop(names.insert(format!("{model}.{}", field[0]))),
                }
            }
        }
    }
    Ok(among(names))
}

/// The first word of the heading above each indented word.
fn headings(text: &str) -> HashMap<String, String> {
    let (mut found, mut heading) = (HashMap::new(), "");
    for line in facts(text) {
        match line.starts_with(' ') {
            true => found.extend(line.split_whitespace().map(|word| (word.to_owned(), heading.to_owned()))),
            false => heading = line.split(' ').next().unwrap_or_default(),
        }
    }
    found
}

/// isopod has a gate if it knows it at that stage, and implements it or has no use for it.
pub(super) fn gates(checkout: &Path) -> Result<Support> {
    let table = read(checkout, "crates/protocols/api/facts/gates.txt")?;
    let stages: HashSet<String> =
        facts(&table).map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect();
    let states = headings(&read(checkout, &format!("{TABLES}/gates.txt"))?);
    Ok(Box::new(move |name, properties| {
        let stage = properties.split(',').next().unwrap_or_default();
        let is_known = stages.contains(&format!("{name} {stage}"));
        Some(is_known && states.get(name).is_none_or(|state| state != "missing"))
    }))
}

/// isopod has a flag if any component declares it or says what happens to it.
pub(super) fn flags(checkout: &Path) -> Result<Support> {
    let listed = headings(&read(checkout, &format!("{TABLES}/flags.txt"))?).into_keys();
    let mut names: HashSet<String> =
        listed.filter_map(|word| word.split(['?', '=']).next().map(str::to_owned)).collect();
    let reference = read(checkout, "docs/command-line.md")?;
    let components = reference
        .split("\n## isopod ")
        .filter(|section| section.starts_with("kube-") || section.starts_with("kubelet"));
    let words = components
        .flat_map(|section| section.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-'));
    names.extend(words.filter_map(|word| word.strip_prefix("--")).map(str::to_owned));
    Ok(Box::new(move |name, _| Some(name.split_once(" --").is_some_and(|(_, flag)| names.contains(flag)))))
}

pub(super) fn roles(checkout: &Path) -> Result<Support> {
    const READ: &str = "get list watch";
    const WRITE: &str = "create delete deletecollection patch update";
    const EVENTS: &str = "create patch update : core events.k8s.io : events";
    let text = read(checkout, "crates/control-plane/apiserver-core/src/rbac/bootstrap.txt")?;
    let (mut names, mut role) = (HashSet::new(), None);
    for line in facts(&text) {
        let Some(rule) = line.strip_prefix("  ") else {
            role = line.strip_prefix("role ").and_then(|rest| rest.split(' ').next());
            continue;
        };
        let (rule, is_path) = (if rule == "events" { EVENTS } else { rule }, rule.contains(" @ "));
        let mut parts =
            rule.split(if is_path { " @ " } else { " : " }).map(|part| part.split(' ').collect::<Vec<_>>());
        let mut next = || parts.next().unwrap_or_default();
        let expand = |verb| match verb {
            "read" => vec![READ],
            "write" => vec![WRITE],
            "all" => vec![READ, WRITE],
            verb => vec![verb],
        };
        let verbs: Vec<&str> =
            next().into_iter().flat_map(expand).flat_map(|verbs| verbs.split(' ')).collect();
        let (first, resources) = (next(), next());
        let subjects: Vec<String> = match is_path {
            true => first.into_iter().map(str::to_owned).collect(),
            false => first
                .iter()
                .flat_map(|group| resources.iter().map(move |name| format!("{group}/{name}")))
                .collect(),
        };
        if let Some(role) = role {
            names.extend(permissions(role, &verbs, &subjects, &next()));
        }
    }
    Ok(among(names))
}

/// isopod has a metric if its name is a string in the product's code.
pub(super) fn metrics(checkout: &Path) -> Result<Support> {
    let texts = sources(&checkout.join("crates"), &|name| name.ends_with(".rs"))?;
    let is_name = |word: &&str| {
        word.contains('_') && word.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
    };
    Ok(among(texts.iter().flat_map(|text| text.split('"').filter(is_name)).map(str::to_owned).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_of_this_checkout_are_understood() {
        let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let check = |support: fn(&Path) -> Result<Support>, present: [&str; 2], absent: [&str; 2]| {
            let has = support(&checkout).unwrap();
            assert_eq!(
                [present, absent].map(|[name, properties]| has(name, properties)),
                [Some(true), Some(false)],
                "{present:?}"
            );
        };
        check(
            types,
            ["io.k8s.api.core.v1.Volume.emptyDir", ""],
            ["io.k8s.api.core.v1.Volume.volumeSource", ""],
        );
        check(types, ["io.k8s.api.core.v1.Pod.kind", ""], ["io.k8s.api.core.v1.PodSpec.kind", ""]);
        check(gates, ["KubeletTracing", "GA, on"], ["KubeletTracing", "Alpha, off"]);
        check(flags, ["kubelet --max-pods", ""], ["kubelet --no-such-flag", ""]);
        check(roles, ["system:discovery may get /api", ""], ["system:discovery may post /api", ""]);
        check(roles, ["system:node may patch core/events", ""], ["system:node may delete core/events", ""]);
        check(metrics, ["node_collector_zone_size", ""], [&["node", "no", "such", "metric"].join("_"), ""]);
    }
}
