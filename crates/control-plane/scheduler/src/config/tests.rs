//! Tests of reading and validating configuration files.

use super::*;

fn read(profile: &str) -> Result<Config, Error> {
    let head = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";
    Config::from_yaml(&format!("{head}percentageOfNodesToScore: 30\nprofiles:\n- {profile}"))
}

#[test]
fn multi_point_and_per_point_plugin_settings_are_merged() {
    let config = read(
        "{schedulerName: packer, plugins: {\
         multiPoint: {disabled: [{name: '*'}], enabled: [{name: NodeResourcesFit}, {name: TaintToleration, weight: 7}]}, \
         filter: {enabled: [{name: NodePorts}]}, score: {disabled: [{name: NodeResourcesFit}]}}, \
         pluginConfig: [{name: NodeResourcesFit, args: {apiVersion: kubescheduler.config.k8s.io/v1, \
         kind: NodeResourcesFitArgs, scoringStrategy: {type: MostAllocated}}}]}",
    )
    .expect("valid");
    let profile = config.profiles().expect("valid").remove(0);
    assert_eq!((profile.scheduler_name.as_str(), profile.percentage_of_nodes_to_score), ("packer", 30));
    assert!(profile.preemption.is_none());
    let parts: Vec<_> = profile.plugins.iter().map(|p| (p.plugin.name(), p.filters, p.weight)).collect();
    assert_eq!(parts, [("TaintToleration", true, 7), ("NodePorts", true, 0), ("NodeResourcesFit", true, 0)]);
}

fn built(profile: &str) -> Profile {
    read(profile).expect("valid").profiles().expect("valid").remove(0)
}

#[test]
fn disabling_plugins_at_one_extension_point_affects_only_that_point() {
    let without = |point: &str| {
        let profile = built(&format!("{{plugins: {{{point}: {{disabled: [{{name: '*'}}]}}}}}}"));
        let taints = profile.plugins.iter().find(|part| part.plugin.name() == "TaintToleration").expect("on");
        (taints.filters, taints.weight, profile.preemption.is_some(), profile.deallocates)
    };
    assert_eq!(without("postFilter"), (true, 3, false, false));
    assert_eq!(without("filter"), (false, 3, true, true));
    assert_eq!(without("score"), (true, 0, true, true));
    assert_eq!([without("preFilter"), without("preScore")], [(true, 3, true, true); 2]);
}

#[test]
fn timeouts_are_read_and_an_unstated_weight_is_one() {
    let profile = built(
        "{plugins: {score: {enabled: [{name: TaintToleration}]}}, pluginConfig: [\
         {name: VolumeBinding, args: {bindTimeoutSeconds: 5}}, {name: DynamicResources, args: {bindingTimeout: 1m}}]}",
    );
    assert_eq!((profile.volume_timeout.as_secs(), profile.device_timeout.as_secs()), (5, 60));
    assert!(profile.plugins.iter().any(|part| part.plugin.name() == "TaintToleration" && part.weight == 1));
}

#[test]
fn invalid_configuration_is_refused_with_the_reason() {
    for (profile, why) in [
        ("{schedulerName: ''}", "schedulerName must not be empty"),
        ("{percentageOfNodesToScore: 101}", "at most 100"),
        ("{plugins: {filter: {enabled: [{name: Nope}]}}}", "\"Nope\" does not exist"),
        ("{pluginConfig: [{name: InterPodAffinity, args: {hardPodAffinityWeight: -1}}]}", "InterPodAffinity"),
        ("{nope: 1}", "nope"),
    ] {
        let error = read(profile).expect_err(profile).to_string();
        assert!(error.contains(why), "{profile}: {error}");
    }
    assert!(Config::from_yaml("kind: X\napiVersion: v1").is_err());
}

#[test]
fn an_unknown_plugin_is_only_reported_unless_it_would_filter_or_score() {
    for profile in [
        "{plugins: {score: {disabled: [{name: Gone}]}}}",
        "{plugins: {permit: {enabled: [{name: Gone}]}}}",
        "{pluginConfig: [{name: Gone, args: {any: 1}}, {name: NodeResourcesFit}]}",
    ] {
        assert_eq!(built(profile).warnings, ["plugin \"Gone\" does not exist"], "{profile}");
    }
}

#[test]
fn a_plugin_that_is_named_only_at_extension_points_without_effect_is_reported() {
    let warnings = built("{plugins: {bind: {disabled: [{name: DefaultBinder}]}}}").warnings;
    assert!(
        matches!(&warnings[..], [one] if one.contains("\"DefaultBinder\" has no effect")),
        "{warnings:?}"
    );
    let both =
        "{plugins: {preFilter: {disabled: [{name: NodePorts}]}, filter: {disabled: [{name: NodePorts}]}}}";
    assert_eq!(built(both).warnings, [""; 0]);
}

#[test]
fn extenders_and_back_off_are_read_and_checked() {
    let head = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";
    let read = |rest: &str| Config::from_yaml(&format!("{head}{rest}"));
    let extender = "urlPrefix: 'http://127.0.0.1:1/s', filterVerb: filter, nodeCacheCapable: true, httpTimeout: 2s, \
        managedResources: [{name: example.com/gpu, ignoredByScheduler: true}]";
    let config = read(&format!("podInitialBackoffSeconds: 2\nextenders: [{{{extender}}}]")).expect("valid");
    assert_eq!(config.backoff.initial, Duration::from_secs(2));
    assert_eq!(config.extenders[0].ignored_resources().collect::<Vec<_>>(), ["example.com/gpu"]);
    for (wrong, why) in [
        ("podInitialBackoffSeconds: 0", "greater than 0"),
        ("podMaxBackoffSeconds: 0", "podMaxBackoffSeconds"),
        ("extenders: [{urlPrefix: 'http://a', prioritizeVerb: p}]", "positive weight"),
        ("extenders: [{urlPrefix: nowhere, nope: 1}]", "nope"),
        (
            "extenders: [{urlPrefix: 'http://a', bindVerb: b}, {urlPrefix: 'http://b', bindVerb: b}]",
            "only one extender",
        ),
        ("extenders: [{urlPrefix: 'http://a', managedResources: [{name: cpu}]}]", "extended resource"),
        ("profiles: [{plugins: {filtre: {}}}]", "filtre"),
        (
            "profiles: [{pluginConfig: [{name: PodTopologySpread, args: {defaultingType: List, defaultConstraints: \
          [{maxSkew: 0, topologyKey: z, whenUnsatisfiable: DoNotSchedule}]}}]}]",
            "maxSkew",
        ),
    ] {
        let error = read(wrong).expect_err(wrong).to_string();
        assert!(error.contains(why), "{wrong}: {error}");
    }
}

#[test]
fn leader_election_settings_are_parsed_and_validated() {
    let head = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";
    let read = |election: &str| Config::from_yaml(&format!("{head}leaderElection: {election}"));
    let config =
        read("{leaderElect: false, resourceName: second, leaseDuration: 1m0s, resourceLock: leases}");
    let election = config.expect("valid").election;
    assert_eq!((election.leader_elect, election.name.as_deref()), (Some(false), Some("second")));
    assert_eq!(election.lease_duration.map(|time| time.as_secs()), Some(60));
    for wrong in ["{leaseDuration: soon}", "{resourceLock: endpoints}", "{nope: 1}"] {
        assert!(read(wrong).is_err(), "{wrong}");
    }
}
