//! Reads the facts of a Kubernetes checkout: from the lists that upstream generates, and flags from its Go code.
//!
//! The generated YAML has one value on a line and a fixed indentation, so it is read by lines.

use super::{Facts, permission, read, sources};
use anyhow::{Context, Result};
use serde_json::Value;
use std::path::Path;

const ROLES: &str = "plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata";
/// Where the list of metrics is or was.
const METRICS: [&str; 2] = [
    "hack/tools/instrumentation/documentation/documentation-list.yaml",
    "test/instrumentation/documentation/documentation-list.yaml",
];
/// The directories and files that declare flags, by the components that have them.
const FLAGS: [(&str, &[&str]); 6] = [
    (
        "kube-apiserver",
        &["cmd/kube-apiserver", "pkg/controlplane/apiserver/options", "pkg/kubeapiserver/options"],
    ),
    (
        "kube-controller-manager",
        &[
            "cmd/kube-controller-manager",
            "staging/src/k8s.io/controller-manager/options",
            "staging/src/k8s.io/cloud-provider/options/kubecloudshared.go",
        ],
    ),
    ("kube-scheduler", &["cmd/kube-scheduler"]),
    ("kubelet", &["cmd/kubelet"]),
    ("kube-proxy", &["cmd/kube-proxy"]),
    ("shared", &["staging/src/k8s.io/apiserver/pkg/server/options", "staging/src/k8s.io/component-base"]),
];

/// The types, as `MODEL`, and their fields, as `MODEL.FIELD`.
pub(super) fn types(tree: &Path) -> Result<Facts> {
    let document: Value = serde_json::from_str(&read(tree, "api/openapi-spec/swagger.json")?)?;
    let mut facts = Facts::new();
    for (model, schema) in document["definitions"].as_object().context("swagger.json has no definitions")? {
        facts.insert(model.clone(), String::new());
        for (field, property) in schema["properties"].as_object().into_iter().flatten() {
            let is_required =
                schema["required"].as_array().is_some_and(|all| all.iter().any(|name| name == field));
            facts.insert(
                format!("{model}.{field}"),
                type_of(property) + if is_required { ", required" } else { "" },
            );
        }
    }
    Ok(facts)
}

fn type_of(property: &Value) -> String {
    match (property["$ref"].as_str(), property["type"].as_str()) {
        (Some(reference), _) => reference.rsplit('.').next().unwrap_or_default().to_owned(),
        (_, Some("array")) => format!("[]{}", type_of(&property["items"])),
        (_, Some("object")) => format!("map of {}", type_of(&property["additionalProperties"])),
        (_, name) => property["format"].as_str().or(name).unwrap_or("any").to_owned(),
    }
}

/// The items of the outermost list, each with its first line indented like the others.
fn items(text: &str) -> impl Iterator<Item = String> {
    let start = if text.starts_with("- ") { Some(2) } else { text.find("\n- ").map(|at| at + 3) };
    start.into_iter().flat_map(|start| text[start..].split("\n- ")).map(|item| format!("  {item}"))
}

fn unquoted(text: &str) -> &str {
    text.trim().trim_matches(['"', '\''])
}

/// The last value of a key, which is given with its indentation. A long one is folded over several lines.
fn value(item: &str, key: &str) -> Option<String> {
    let (lines, deeper): (Vec<&str>, _) =
        (item.lines().collect(), " ".repeat(key.len() - key.trim_start().len() + 1));
    let at =
        lines.iter().rposition(|line| line.strip_prefix(key).is_some_and(|rest| rest.starts_with(": ")))?;
    let rest = lines[at + 1..].iter().take_while(|line| line.starts_with(&deeper) && !key.contains('-'));
    let words: Vec<&str> =
        std::iter::once(&lines[at][key.len() + 2..]).chain(rest.map(|line| line.trim())).collect();
    Some(unquoted(&words.join(" ")).to_owned())
}

/// Each gate with its newest stage and default.
pub(crate) fn gates(tree: &Path) -> Result<Facts> {
    Ok(parse_gates(&read(tree, "test/compatibility_lifecycle/reference/versioned_feature_list.yaml")?))
}

fn parse_gates(text: &str) -> Facts {
    let gate = |item: String| {
        let default = if value(&item, "  - default")? == "true" { "on" } else { "off" };
        let lock = if value(&item, "    lockToDefault")? == "true" { ", locked" } else { "" };
        Some((value(&item, "  name")?, format!("{}, {default}{lock}", value(&item, "    preRelease")?)))
    };
    items(text).filter_map(gate).collect()
}

/// As `COMPONENT --NAME`. A flag whose name is computed is not found.
pub(super) fn flags(tree: &Path) -> Result<Facts> {
    let mut facts = Facts::new();
    for (component, directories) in FLAGS {
        for directory in directories {
            let is_code = |name: &str| {
                name.ends_with(".go") && !name.ends_with("_test.go") && !name.contains("windows")
            };
            for text in sources(&tree.join(directory), &is_code)? {
                facts.extend(
                    parse_flags(&text)
                        .into_iter()
                        .map(|(name, state)| (format!("{component} --{name}"), state)),
                );
            }
        }
    }
    Ok(facts)
}

fn parse_flags(text: &str) -> Facts {
    let first_string = |call: &str| -> Option<String> {
        let name = call.lines().take(2).flat_map(|line| line.split('"').nth(1)).next()?;
        let is_name = name.starts_with(|first: char| first.is_ascii_lowercase())
            && name
                .chars()
                .all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-');
        is_name.then(|| name.to_owned())
    };
    let calls = |function: &'static str| text.split(function).skip(1).filter_map(first_string);
    let mut flags: Facts = calls("Var(").chain(calls("VarP(")).map(|name| (name, String::new())).collect();
    flags.extend(calls("MarkDeprecated(").map(|name| (name, "deprecated".to_owned())));
    flags
}

/// Each permission of each bootstrap role, with the default feature gates.
pub(super) fn roles(tree: &Path) -> Result<Facts> {
    let mut facts = Facts::new();
    for file in ["cluster-roles", "controller-roles", "namespace-roles"] {
        facts.extend(parse_roles(&read(tree, &format!("{ROLES}/{file}.yaml"))?));
    }
    Ok(facts)
}

fn parse_roles(text: &str) -> Facts {
    let mut facts = Facts::new();
    for item in items(text) {
        let namespace = value(&item, "    namespace").map(|name| format!("{name}/")).unwrap_or_default();
        let role = namespace + &value(&item, "    name").unwrap_or_default();
        let rules = item.split_once("\n  rules:").map_or("", |(_, rules)| rules);
        for rule in rules.split("\n  - ").skip(1) {
            let list = |key: &str| -> Vec<&str> {
                let lines =
                    rule.lines().skip_while(|line| line.trim().strip_suffix(':') != Some(key)).skip(1);
                lines.map_while(|line| line.strip_prefix("    - ")).map(unquoted).collect()
            };
            let mut subjects: Vec<String> = list("nonResourceURLs").into_iter().map(str::to_owned).collect();
            for group in
                list("apiGroups").into_iter().map(|group| if group.is_empty() { "core" } else { group })
            {
                subjects.extend(list("resources").iter().map(|resource| format!("{group}/{resource}")));
            }
            facts.extend(
                permissions(&role, &list("verbs"), &subjects, &list("resourceNames"))
                    .map(|name| (name, String::new())),
            );
        }
    }
    facts
}

/// All that a rule allows.
pub(super) fn permissions(
    role: &str,
    verbs: &[&str],
    subjects: &[String],
    names: &[&str],
) -> impl Iterator<Item = String> {
    let mut all = Vec::new();
    for (verb, subject) in verbs.iter().flat_map(|verb| subjects.iter().map(move |subject| (verb, subject))) {
        all.extend(names.is_empty().then(|| permission(role, verb, subject, None)));
        all.extend(names.iter().map(|name| permission(role, verb, subject, Some(name))));
    }
    all.into_iter()
}

pub(super) fn metrics(tree: &Path) -> Result<Facts> {
    let file = METRICS.into_iter().find(|file| tree.join(file).exists()).unwrap_or(METRICS[0]);
    let metric = |item: String| {
        let name: Vec<String> =
            ["  namespace", "  subsystem", "  name"].iter().filter_map(|key| value(&item, key)).collect();
        let deprecated = value(&item, "  deprecatedVersion").map_or("", |_| ", deprecated");
        Some((
            name.join("_"),
            format!("{}, {}{deprecated}", value(&item, "  type")?, value(&item, "  stabilityLevel")?),
        ))
    };
    Ok(items(&read(tree, file)?).filter_map(metric).collect())
}

pub(super) fn conformance(tree: &Path) -> Result<Facts> {
    let text = read(tree, "test/conformance/testdata/conformance.yaml")?;
    Ok(items(&text).filter_map(|item| value(&item, "  codename").zip(value(&item, "  release"))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(facts: Facts) -> Vec<String> {
        facts.into_iter().map(|(name, properties)| format!("{name} {properties}").trim().to_owned()).collect()
    }

    #[test]
    fn a_gate_has_the_stage_of_its_newest_version() {
        let version = |default, stage| {
            format!("  - default: {default}\n    lockToDefault: {default}\n    preRelease: {stage}\n")
        };
        let text = format!(
            "# A list.\n- name: Example\n  versionedSpecs:\n{}{}",
            version(false, "Alpha"),
            version(true, "GA")
        );
        assert_eq!(lines(parse_gates(&text)), ["Example GA, on, locked"]);
    }

    #[test]
    fn a_folded_value_is_one_line() {
        let item = items("- codename: 'one\n    two'\n  release: v1\n").next().unwrap();
        assert_eq!(value(&item, "  codename").as_deref(), Some("one two"));
    }

    #[test]
    fn flags_are_the_first_strings_of_their_declarations() {
        let text = "fs.IntVar(&o.A, \"a-1\", 0, \"Help.\")\nfs.Var(list(&o.B),\n \"b\", \"\")\nfs.MarkDeprecated(\"b\", \"No.\")\n\
                    fs.BoolVar(&o.C, name, false, \"Not a name.\")";
        assert_eq!(lines(parse_flags(text)), ["a-1", "b deprecated"]);
    }

    #[test]
    fn a_rule_is_split_into_its_permissions() {
        let text = "items:\n- kind: Role\n  metadata:\n    name: r\n    namespace: n\n  rules:\n  - apiGroups:\n    - \"\"\n    \
                    resourceNames:\n    - x\n    resources:\n    - pods\n    verbs:\n    - get\n    - list\n  - nonResourceURLs:\n    \
                    - '*'\n    verbs:\n    - get\nkind: List\n";
        assert_eq!(
            lines(parse_roles(text)),
            ["n/r may get *", "n/r may get core/pods named x", "n/r may list core/pods named x"]
        );
    }
}
