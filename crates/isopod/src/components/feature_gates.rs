//! `--feature-gates` for all components: the upstream gates that can be toggled, and the handling of the rest.
//!
//! Unlike upstream, a change of a locked gate, or a gate of another Kubernetes release, is logged and is no error, so
//! that flags that were written for other releases keep working.

use anyhow::{Context, Result, bail};
use isopod_api::release::{Gate, GateSpec, Release, Selection, Stage};
use isopod_cli::suggestion::did_you_mean;
use isopod_metrics::Feature;
use std::collections::HashMap;

/// Gates that upstream requires in addition to `--runtime-config` to serve an API. In isopod `--runtime-config` is
/// enough.
const SERVED: [&str; 2] = ["DRAResourcePoolStatus", "StorageVersionAPI"];

/// The gates that the kubelet reads.
const OF_NODES: [Gate; 4] =
    [Gate::ExtendWebSocketsToKubelet, Gate::KubeletInUserNamespace, Gate::MemoryQoS, Gate::PodsAPI];

/// Gates that cannot be toggled, grouped by their [`Support`].
const OTHERS: &str = include_str!("upstream/gates.txt");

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

/// Applies the flag to a selection. A gate of any release is accepted, since a flag must not keep a server from starting
/// once its release is raised.
pub(crate) fn apply(mut selection: Selection, pairs: &[String]) -> Result<Selection> {
    for pair in pairs.iter().filter(|pair| !pair.is_empty()) {
        let (name, on) = switch(pair)?;
        match Gate::named(name) {
            Some(gate) if gate.can_be_switched_in(selection.emulated) => {
                selection = selection.with_gate(gate, on)
            }
            Some(_) => {}
            None if SERVED.contains(&name) || support_of(name).is_some() => {}
            None => {
                let next = did_you_mean(name, GateSpec::all(selection.emulated).map(|gate| gate.name));
                bail!("--feature-gates: unrecognized feature gate: {name}{}", next.unwrap_or_default())
            }
        }
    }
    let has_gangs = selection.gates.has(Gate::GangScheduling) && selection.gates.has(Gate::GenericWorkload);
    Ok(selection.with_gate(Gate::GangScheduling, has_gangs))
}

/// Like [`apply`], but fails for a gate whose dependency is off.
pub(crate) fn check(selection: Selection, pairs: &[String]) -> Result<Selection> {
    let applied = apply(selection, pairs)?;
    let with_dependency = apply(selection, &[pairs, &["GenericWorkload=true".to_owned()]].concat())?;
    if with_dependency.gates.has(Gate::GangScheduling) && !applied.gates.has(Gate::GangScheduling) {
        bail!(
            "--feature-gates: GangScheduling is enabled, but depends on features that are disabled: [GenericWorkload]"
        );
    }
    Ok(applied)
}

/// Whether each of the release's features is in effect, for `kubernetes_feature_enabled`. Those that depend on
/// `--runtime-config` are left out.
pub(crate) fn states(selection: &Selection) -> Vec<Feature> {
    let is_there = |group: &str| group.starts_with("implemented") || group.starts_with("partial");
    let others: HashMap<_, _> = grouped(OTHERS).map(|(group, name)| (name, is_there(group))).collect();
    let feature = |GateSpec { name, stage, .. }| {
        let enabled =
            Gate::named(name).map(|gate| selection.gates.has(gate)).or(others.get(name).copied())?;
        let stage = match stage {
            Stage::Alpha => "ALPHA",
            Stage::Beta => "BETA",
            Stage::GeneralAvailability => "",
            Stage::Deprecated => "DEPRECATED",
        };
        Some(Feature { name, stage, enabled })
    };
    GateSpec::all(selection.emulated).filter_map(feature).collect()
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

/// A warning for each gate setting of a kubelet or kube-proxy that does not have its full effect.
pub(super) fn notes<'a>(place: &str, pairs: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    warnings(place, pairs, |gate, on| {
        if OF_NODES.contains(&gate) {
            return Some("a node has the gates of the cluster's Kubernetes version".to_owned());
        }
        let is_on_here = isopod_api::release::Gates::of(Release::DEFAULT).has(gate);
        (is_on_here && !on).then(|| "only the control plane can disable the feature".to_owned())
    })
}

/// A warning for each setting of `--feature-gates` that has not had its full effect on a selection.
pub(crate) fn ignored(selection: &Selection, pairs: &[String]) -> Vec<String> {
    let release = selection.emulated;
    warnings("--feature-gates", pairs.iter().map(String::as_str), |gate, on| {
        let why = match GateSpec::find(gate.name(), release) {
            _ if selection.gates.has(gate) == on => return None,
            _ if gate.can_be_switched_in(release) => {
                "a later setting, or a gate that this one depends on, overrides it".to_owned()
            }
            None => format!("Kubernetes {release} does not have this gate"),
            Some(spec) if spec.is_locked => format!("Kubernetes {release} has locked this gate"),
            Some(_) => format!("isopod does not implement the feature for Kubernetes {release}"),
        };
        Some(why)
    })
}

/// `why_not` gives the reason why setting one of the gates that isopod reads has no effect.
fn warnings<'a>(
    place: &str,
    pairs: impl IntoIterator<Item = &'a str>,
    why_not: impl Fn(Gate, bool) -> Option<String>,
) -> Vec<String> {
    let note = |pair: &str| {
        let (name, on) = switch(pair).ok().filter(|(name, _)| !SERVED.contains(name))?;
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
            (None, _) => {
                Gate::named(name).map_or(Some("unknown feature gate".to_owned()), |gate| why_not(gate, on))?
            }
        };
        Some(format!("{place}: {pair} has no effect: {why}"))
    };
    pairs.into_iter().filter_map(note).collect()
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

    fn owned(pairs: &[&str]) -> Vec<String> {
        pairs.iter().map(|pair| (*pair).to_owned()).collect()
    }

    #[test]
    fn gates_that_a_release_cannot_switch_are_reported() {
        let pairs = owned(&["ImageVolume=false", "PodsAPI=true", "GenericWorkload=true", "EnvFiles=false"]);
        let outcome = |release| {
            let selection = apply(Selection::of(release), &pairs).expect("accepted");
            assert!(!selection.gates.has(Gate::EnvFiles));
            ignored(&selection, &pairs).join("\n").replace("--feature-gates: ", "")
        };
        assert_eq!(
            outcome(Release::V1_35),
            "PodsAPI=true has no effect: Kubernetes 1.35 does not have this gate\n\
             GenericWorkload=true has no effect: isopod does not implement the feature for Kubernetes 1.35"
        );
        assert_eq!(
            outcome(Release::V1_36),
            "ImageVolume=false has no effect: Kubernetes 1.36 has locked this gate"
        );
    }

    /// The flag was accepted in the release before, which has no such gate.
    #[test]
    fn a_raised_cluster_starts_with_a_gate_whose_dependency_is_off() {
        let pairs = owned(&["GangScheduling=true"]);
        check(Selection::of(Release::V1_35), &pairs).expect("no effect");
        let raised = apply(Selection::of(Release::V1_36), &pairs).expect("no effect");
        assert!(!raised.gates.has(Gate::GangScheduling) && ignored(&raised, &pairs).len() == 1);
    }

    #[test]
    fn every_gate_of_every_release_is_known() {
        for GateSpec { name, .. } in Release::served().flat_map(GateSpec::all) {
            assert!(
                Gate::named(name).is_some() || SERVED.contains(&name) || support_of(name).is_some(),
                "{name}"
            );
        }
    }

    #[test]
    fn the_last_value_of_a_gate_wins_and_errors_name_the_flag() {
        let parse =
            |pairs: &[&str]| check(Selection::current(), &owned(pairs)).map(|selection| selection.gates);
        assert_eq!(
            parse(&["StorageVersionMigrator=true", "kube:NodeSwap=true", " SidecarContainers = True", ""])
                .expect("so anyway"),
            Selection::current().gates
        );
        let (on, off) = ("MaxUnavailableStatefulSet=true", "MaxUnavailableStatefulSet=false");
        assert!(parse(&[off, on]).expect("on").has(Gate::MaxUnavailableStatefulSet));
        for (pair, fault) in [
            ("Nonsense=true", "unrecognized feature gate: Nonsense"),
            ("GenericWorkload=false,GangScheduling=true", "depends on"),
            ("MaxUnavailableStatefulset=true", "did you mean `MaxUnavailableStatefulSet`?"),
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
        let selection = check(Selection::current(), &owned(&["GangScheduling=true", "NodeSwap=false"]));
        let states = states(&selection.expect("valid"));
        for (name, stage, enabled) in
            [("GangScheduling", "ALPHA", true), ("NodeSwap", "", true), ("KMSv1", "DEPRECATED", false)]
        {
            assert!(states.contains(&Feature { name, stage, enabled }), "{name}");
        }
        let mut known = Gate::ALL.iter().filter(|(name, _)| GateSpec::find(name, Release::DEFAULT).is_some());
        assert!(known.all(|(name, _)| states.iter().any(|state| state.name == *name)));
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
