//! `--feature-gates` for all components: the upstream gates that can be toggled, and the handling of the rest.

use anyhow::{Context, Result, bail};
use isopod_apiserver::{Gate, Gates};
use isopod_metrics::Feature;
use std::collections::HashMap;

/// Gates that upstream requires in addition to `--runtime-config` to serve an API. In isopod `--runtime-config` is
/// enough.
const SERVED: [&str; 5] = [
    "ClusterTrustBundle",
    "DRADeviceTaintRules",
    "DRAResourcePoolStatus",
    "StorageVersionAPI",
    "StorageVersionMigrator",
];

/// Gates that cannot be toggled, grouped by their [`Support`].
const OTHERS: &str = include_str!("upstream/gates.txt");

/// All gates, grouped by their stage.
const STAGES: &str = include_str!("upstream/stages.txt");

/// How much of a feature isopod has, with the reason for what it lacks.
#[derive(Debug, Clone, Copy)]
enum Support {
    Implemented,
    Partial(&'static str),
    Missing(&'static str),
    Inapplicable(&'static str),
}

/// The support for a gate that cannot be toggled here; `None` for an unknown gate.
fn support_of(name: &str) -> Option<Support> {
    let mut support = None;
    for line in OTHERS.lines() {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("implemented", _) => support = Some(Support::Implemented),
            ("partial", why) => support = Some(Support::Partial(why)),
            ("missing", why) => support = Some(Support::Missing(why)),
            ("inapplicable", why) => support = Some(Support::Inapplicable(why)),
            ("", gates) if gates.split_whitespace().any(|gate| gate == name) => return support,
            _ => {}
        }
    }
    None
}

/// Reads the flag.
pub(crate) fn parse(pairs: &[String]) -> Result<Gates> {
    let mut gates = Gates::DEFAULT;
    for pair in pairs.iter().filter(|pair| !pair.is_empty()) {
        let (name, on) = switch(pair)?;
        match Gate::named(name) {
            Some(gate) => gates = gates.with(gate, on),
            None if SERVED.contains(&name) || support_of(name).is_some() => {}
            None => bail!("--feature-gates: unrecognized feature gate: {name}"),
        }
    }
    if gates.has(Gate::GangScheduling) && !gates.has(Gate::GenericWorkload) {
        bail!(
            "--feature-gates: GangScheduling is enabled, but depends on features that are disabled: [GenericWorkload]"
        );
    }
    Ok(gates)
}

/// Whether each feature is in effect with this `--feature-gates`, for `kubernetes_feature_enabled`. Those that depend on
/// `--runtime-config` are left out.
pub(crate) fn states(flag: &str) -> Vec<Feature> {
    let switches = flag.split(',').filter_map(|pair| switch(pair).ok());
    let switches = switches.filter_map(|(name, on)| Some((Gate::named(name)?, on)));
    let gates = switches.fold(Gates::DEFAULT, |gates, (gate, on)| gates.with(gate, on));
    let mut enabled: HashMap<_, _> = Gate::ALL.iter().map(|(name, gate)| (*name, gates.has(*gate))).collect();
    let is_there = |group: &str| group.starts_with("implemented") || group.starts_with("partial");
    enabled.extend(grouped(OTHERS).map(|(group, name)| (name, is_there(group))));
    let feature = |(stage, name): (&'static str, &'static str)| {
        Some(Feature { name, stage: if stage == "GA" { "" } else { stage }, enabled: *enabled.get(name)? })
    };
    grouped(STAGES).filter_map(feature).collect()
}

/// The gates in a file, each with the first line of its group.
fn grouped(file: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let mut group = "";
    file.lines().flat_map(move |line| {
        let gates = line.strip_prefix("  ").unwrap_or_else(|| {
            group = line;
            ""
        });
        std::iter::repeat(group).zip(gates.split_whitespace())
    })
}

/// A warning for each gate setting that does not have its full effect.
pub(super) fn notes<'a>(place: &str, pairs: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let note = |pair: &str| {
        let (name, on) = switch(pair).ok()?;
        if Gate::named(name).is_some() || SERVED.contains(&name) {
            return None;
        }
        let why = match (support_of(name), on) {
            (Some(Support::Implemented), true) | (Some(Support::Missing(_)), false) => return None,
            (Some(Support::Partial(why)), true) => {
                return Some(format!("{place}: {name} is only partly implemented: {why}"));
            }
            (Some(Support::Implemented | Support::Partial(_)), false) => {
                "the feature is always enabled in isopod".to_owned()
            }
            (Some(Support::Missing(why)), true) => format!("isopod does not implement the feature: {why}"),
            (Some(Support::Inapplicable(why)), _) => why.to_owned(),
            (None, _) => "unknown feature gate".to_owned(),
        };
        Some(format!("{place}: {pair} has no effect: {why}"))
    };
    pairs.into_iter().filter_map(note).collect()
}

/// Logs a warning for each gate setting that has no effect.
pub(crate) fn warn_about_ignored(pairs: &[String]) {
    notes("--feature-gates", pairs.iter().map(String::as_str))
        .iter()
        .for_each(|note| tracing::warn!("{note}"));
}

/// One `NAME=true` of the flag.
pub(super) fn switch(pair: &str) -> Result<(&str, bool)> {
    let (gate, value) =
        pair.split_once('=').with_context(|| format!("--feature-gates: {pair:?} is not NAME=true"))?;
    // Upstream allows a component prefix; `kube` is the only component.
    let gate = gate.trim().trim_start_matches("kube:");
    let on = isopod_api::boolean::parse_bool(value.trim());
    Ok((gate, on.with_context(|| format!("--feature-gates: {pair:?} must be true or false"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_of_a_gate_wins_and_errors_name_the_flag() {
        let parse = |pairs: &[&str]| parse(&pairs.iter().map(|p| (*p).to_owned()).collect::<Vec<_>>());
        assert_eq!(
            parse(&["StorageVersionMigrator=true", "kube:NodeSwap=true", " SidecarContainers = True", ""])
                .expect("so anyway"),
            Gates::DEFAULT
        );
        let (on, off) = ("MaxUnavailableStatefulSet=true", "MaxUnavailableStatefulSet=false");
        assert!(parse(&[off, on]).expect("on").has(Gate::MaxUnavailableStatefulSet));
        for (pair, fault) in [
            ("Nonsense=true", "unrecognized feature gate: Nonsense"),
            ("GenericWorkload=false,GangScheduling=true", "depends on"),
            ("x", "not NAME=true"),
            ("x=yes", "must be true or false"),
        ] {
            let pairs: Vec<&str> = pair.split(',').collect();
            let error = parse(&pairs).expect_err(pair).to_string();
            assert!(error.contains(fault) && error.contains("--feature-gates"), "{error}");
        }
    }

    #[test]
    fn gates_without_full_effect_are_reported() {
        let pairs = [
            "NodeSwap=true",
            "NodeSwap=false",
            "AllAlpha=false",
            "KMSv1=true",
            "GangScheduling=true",
            "X=true",
            "DetectCacheInconsistency=true",
            "DetectCacheInconsistency=false",
            "AnonymousAuthConfigurableEndpoints=true",
            "WinDSR=true",
        ];
        let warnings = notes("x.yaml", pairs);
        let want = [
            "x.yaml: NodeSwap=false has no effect: the feature is always enabled in isopod",
            "x.yaml: KMSv1=true has no effect: isopod does not implement the feature: only KMS v2 plugins are supported",
            "x.yaml: X=true has no effect: unknown feature gate",
            "x.yaml: DetectCacheInconsistency=true has no effect: isopod does not implement the feature: the watch cache \
             is not compared with etcd",
            "x.yaml: AnonymousAuthConfigurableEndpoints is only partly implemented: anonymous access can be restricted, \
             but not extended to other paths",
            "x.yaml: WinDSR=true has no effect: it applies to Windows nodes",
        ];
        assert_eq!(warnings, want);
    }

    #[test]
    fn gate_states_reflect_the_flag_and_implementation_status() {
        let states = states("GangScheduling=true,NodeSwap=false,x");
        for (name, stage, enabled) in
            [("GangScheduling", "ALPHA", true), ("NodeSwap", "", true), ("KMSv1", "DEPRECATED", false)]
        {
            assert!(states.contains(&Feature { name, stage, enabled }), "{name}");
        }
        assert!(Gate::ALL.iter().all(|(name, _)| states.iter().any(|state| state.name == *name)));
    }

    #[test]
    fn each_feature_gate_is_listed_once() {
        let all: Vec<&str> = OTHERS
            .lines()
            .filter_map(|line| line.strip_prefix("  "))
            .flat_map(str::split_whitespace)
            .collect();
        assert!(all.len() > 200);
        for (at, name) in all.iter().enumerate() {
            let own = Gate::named(name).is_some() || SERVED.contains(name);
            assert!(!own && !all[at + 1..].contains(name), "{name}");
        }
        // A misspelt state would put its gates into the group before it.
        for head in OTHERS.lines().filter(|line| line.starts_with(char::is_alphabetic)) {
            let state = head.split_once(' ').map(|(state, _)| state);
            assert!(
                head == "implemented" || matches!(state, Some("partial" | "missing" | "inapplicable")),
                "{head}"
            );
        }
    }
}
