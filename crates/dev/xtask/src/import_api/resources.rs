//! Writes the resources table from upstream's discovery documents, its generated API lifecycles, and what
//! [`super::known`] adds.

use super::go::Packages;
use super::{PackageDir, known};
use anyhow::{Context, Result};
use base64::Engine as _;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

const HEADER: &str = "\
# Resources of the Kubernetes API. Made by `cargo xtask import-api`; do not edit.
# G group(- is core) priority version…           group with its versions, preferred first
# R group version plural Kind N|C served verbs storage-group/version storage-path short-names categories
# S name group version Kind verbs                subresource of the resource above
# D since removed [apiVersion Kind]              deprecation of the resource above, and its replacement
# X group version                                version that isopod does not implement
";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResourceList {
    group_version: String,
    resources: Vec<Resource>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Resource {
    name: String,
    group: Option<String>,
    version: Option<String>,
    kind: String,
    namespaced: bool,
    verbs: Vec<String>,
    short_names: Vec<String>,
    categories: Vec<String>,
    storage_version_hash: String,
}

/// The resources and subresources of each group and version.
type Discovery = BTreeMap<(String, String), Vec<Resource>>;

fn discovery(tree: &Path) -> Result<Discovery> {
    let mut found = Discovery::new();
    let directory = tree.join("api/discovery");
    for entry in std::fs::read_dir(&directory).with_context(|| format!("read {}", directory.display()))? {
        let path = entry?.path();
        let name = super::file_name(&path);
        if name.starts_with("api__") || name.matches("__").count() == 2 {
            let mut list: ResourceList = serde_json::from_slice(&std::fs::read(&path)?).context(name)?;
            list.resources.sort_by(|a, b| a.name.split('/').cmp(b.name.split('/')));
            let (group, version) = list.group_version.split_once('/').unwrap_or(("", &list.group_version));
            found.insert((group.to_owned(), version.to_owned()), list.resources);
        }
    }
    Ok(found)
}

pub(crate) fn render(tree: &Path, minor: u8, dirs: &[PackageDir], packages: &Packages) -> Result<String> {
    let (missing, discovery): (Discovery, Discovery) = discovery(tree)?
        .into_iter()
        .partition(|((group, version), _)| known::is_unimplemented(group, version));
    let mut out = String::from(HEADER);
    render_groups(&discovery, &mut out)?;
    for (group, version) in missing.keys() {
        writeln!(out, "X {group} {version}")?;
    }
    for ((group, version), resources) in &discovery {
        let is_home = |dir: &&PackageDir| {
            packages[&dir.import].group == *group && dir.key.ends_with(&format!("/{version}"))
        };
        let home = dirs.iter().find(is_home).with_context(|| format!("no types for {group}/{version}"))?;
        let lifecycles = std::fs::read_to_string(home.dir.join("zz_generated.prerelease-lifecycle.go"));
        let lifecycles = lifecycles.unwrap_or_default();
        for resource in resources {
            if let Some((_, name)) = resource.name.split_once('/') {
                let group = dash(resource.group.as_ref().unwrap_or(group));
                let version = resource.version.as_ref().unwrap_or(version);
                writeln!(out, "S {name} {group} {version} {} {}", resource.kind, list(&resource.verbs))?;
                continue;
            }
            render_resource(packages, (group, version), resource, &mut out)?;
            let deprecation = deprecation(&lifecycles, &resource.kind, minor);
            let deprecation = deprecation.or(known::deprecation(group, &resource.name).map(str::to_owned));
            deprecation.map_or(Ok(()), |deprecation| writeln!(out, "D {deprecation}"))?;
        }
    }
    Ok(out)
}

fn render_groups(discovery: &Discovery, out: &mut String) -> Result<()> {
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (group, version) in discovery.keys() {
        groups.entry(group).or_default().push(version);
    }
    let mut ordered: Vec<_> = groups.into_iter().collect();
    ordered.sort_by_key(|(group, _)| std::cmp::Reverse(known::group_priority(group)));
    for (group, mut versions) in ordered {
        versions.sort_by_key(|version| std::cmp::Reverse(known::version_rank(version)));
        writeln!(out, "G {} {} {}", dash(group), known::group_priority(group), versions.join(" "))?;
    }
    Ok(())
}

fn render_resource(
    packages: &Packages,
    (group, version): (&str, &str),
    resource: &Resource,
    out: &mut String,
) -> Result<()> {
    let Resource { name: plural, kind, .. } = resource;
    let storage_group = known::storage_group(group, plural);
    // Discovery gives the storage version only as a hash.
    let is_stored = |version: &&str| {
        let digest = Sha256::digest(format!("{storage_group}/{version}/{kind}"));
        base64::engine::general_purpose::STANDARD.encode(&digest[..8]) == resource.storage_version_hash
    };
    let stored = match resource.storage_version_hash.as_str() {
        "" => Some(version),
        // Upstream stores them in v1beta1, which it no longer serves, and reads v1 too.
        _ if group == "apiextensions.k8s.io" => Some(version),
        _ => packages.values().filter_map(|package| package.key.rsplit('/').next()).find(is_stored),
    };
    writeln!(
        out,
        "R {} {version} {plural} {kind} {} {} {} {}/{} {} {} {}",
        dash(group),
        if resource.namespaced { "N" } else { "C" },
        u8::from(!version.contains("alpha") && !version.contains("beta")),
        list(&resource.verbs),
        dash(storage_group),
        stored.with_context(|| format!("no storage version of {plural}.{group} has the published hash"))?,
        known::storage_path(group, plural),
        list(&resource.short_names),
        list(&resource.categories),
    )?;
    Ok(())
}

/// The words of a `D` line, if the kind is deprecated in the release `minor`.
fn deprecation(lifecycles: &str, kind: &str, minor: u8) -> Option<String> {
    let returned = |method: &str| {
        let (_, body) = lifecycles.split_once(&format!("func (in *{kind}) APILifecycle{method}("))?;
        body.split_once("return ")?.1.lines().next()
    };
    let release = |method: &str| returned(method)?.strip_prefix("1, ")?.parse::<u8>().ok();
    let since = release("Deprecated").filter(|since| *since <= minor)?;
    let removed = release("Removed").map_or("-".to_owned(), |removed| removed.to_string());
    let replacement: Vec<&str> =
        returned("Replacement").unwrap_or_default().split('"').skip(1).step_by(2).collect();
    Some(match replacement[..] {
        [group, version, kind] => format!("{since} {removed} {group}/{version} {kind}"),
        _ => format!("{since} {removed}"),
    })
}

fn list(words: &[String]) -> String {
    dash(&words.join(",")).to_owned()
}

fn dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}
