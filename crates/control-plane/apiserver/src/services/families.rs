//! Chooses the IP families of a Service from its spec and the cluster's Service CIDRs (dual-stack).
//!
//! Matches `initIPFamilyFields` in upstream's pkg/registry/core/service/storage/alloc.go. Fields that an update omits,
//! or drops through its policy, are handled earlier in `isopod_apiserver_core::kinds::service`.
//!
//! Unlike upstream, an update of a headless Service that omits `ipFamilies` keeps their order, so that the Service's
//! primary family does not change.

use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::view::core::{IPFamily, IPFamilyPolicy, ServiceSpec};
use isopod_api::view::{OneOf, View};

/// The family of an address or a range.
pub(crate) fn of(is_ipv6: bool) -> IPFamily {
    if is_ipv6 { IPFamily::IPv6 } else { IPFamily::IPv4 }
}

/// `spec.ipFamilies` of a validated Service.
pub(super) fn of_spec(spec: &ServiceSpec) -> Vec<IPFamily> {
    spec.ip_families().iter().filter_map(OneOf::get).collect()
}

/// Whether a Service keeps its IP families: a `PreferDualStack` Service keeps them when the cluster gains or loses a
/// family, until an update requests others.
fn keeps_families(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    [new, old].iter().all(|spec| spec.ip_family_policy() == IPFamilyPolicy::PreferDualStack)
        && (new.type_(), new.cluster_ips(), new.ip_families())
            == (old.type_(), old.cluster_ips(), old.ip_families())
}

/// Sets `ipFamilyPolicy` and `ipFamilies`. `cluster` are the families of the cluster, primary first.
pub(crate) fn settle(
    spec: &mut ServiceSpec,
    old: Option<&ServiceSpec>,
    cluster: &[IPFamily],
) -> Result<(), ErrorList> {
    if old.is_some_and(|old| keeps_families(spec, old)) {
        return Ok(());
    }
    let path = Path::new("spec");
    let asked_ips = spec.cluster_ips();
    let headless = spec.cluster_ip() == "None" || asked_ips.first() == Some("None");
    let allows_any_family = headless && spec.selector().is_empty();
    let mut families = of_spec(spec);
    let default =
        if allows_any_family { IPFamilyPolicy::RequireDualStack } else { IPFamilyPolicy::SingleStack };
    let policy = spec.ip_family_policy().get().unwrap_or(default);
    let mut errors = ErrorList::new();
    if policy == IPFamilyPolicy::SingleStack {
        for (many, what) in [(asked_ips.len() > 1, "cluster IPs"), (families.len() > 1, "IP families")] {
            if many {
                let detail = format!(
                    "must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified"
                );
                errors.push(Error::invalid(&path.child("ipFamilyPolicy"), policy.as_str(), detail));
            }
        }
    }
    for (i, ip) in asked_ips.iter().enumerate().skip(families.len()) {
        let Some(ip) = isopod_api::ip::parse(ip) else { continue };
        let family = of(ip.is_ipv6());
        if cluster.contains(&family) {
            families.push(family);
        } else {
            let detail = format!("{} is not configured on this cluster", family.as_str());
            errors.push(Error::invalid(&path.child("clusterIPs").index(i), asked_ips.clone(), detail));
        }
    }
    // A headless Service without a selector has user-managed endpoints, so any family is allowed.
    if errors.is_empty() && !allows_any_family {
        if policy == IPFamilyPolicy::RequireDualStack && cluster.len() < 2 {
            let detail = "this cluster is not configured for dual-stack services";
            errors.push(Error::invalid(&path.child("ipFamilyPolicy"), policy.as_str(), detail));
        }
        for (i, family) in families.iter().enumerate().filter(|(_, f)| !cluster.contains(f)) {
            let at = path.child("ipFamilies").index(i);
            errors.push(Error::invalid(&at, family.as_str(), "not configured on this cluster"));
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    if families.is_empty() {
        families.push(cluster[0]);
    }
    if families.len() == 1
        && policy != IPFamilyPolicy::SingleStack
        && (allows_any_family || cluster.len() > 1)
    {
        families.push(of(families[0] == IPFamily::IPv4));
    }
    spec.set(ServiceSpec::IP_FAMILIES, families).set(ServiceSpec::IP_FAMILY_POLICY, policy);
    Ok(())
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::*;

    const V4: &[&str] = &["IPv4"];
    const V6: &[&str] = &["IPv6"];
    const BOTH: &[&str] = &["IPv4", "IPv6"];

    fn settled(
        spec: Value,
        old: Option<Value>,
        cluster: &[&'static str],
    ) -> Result<(String, Vec<String>), ErrorList> {
        let (mut spec, old) = (ServiceSpec::from_json(spec), old.map(ServiceSpec::from_json));
        let cluster: Vec<_> = cluster.iter().map(|family| of(*family == "IPv6")).collect();
        settle(&mut spec, old.as_ref(), &cluster)?;
        Ok((
            spec.ip_family_policy().to_string(),
            spec.ip_families().iter().map(ToString::to_string).collect(),
        ))
    }

    fn check(spec: Value, cluster: &[&'static str], want: Result<(&str, &[&str]), &str>) {
        let want = want.map(|(policy, families)| {
            (policy.to_owned(), families.iter().map(ToString::to_string).collect())
        });
        let got = settled(spec.clone(), None, cluster).map_err(|errors| errors[0].to_string());
        assert_eq!(got, want.map_err(str::to_owned), "{spec}");
    }

    #[test]
    fn ip_families_are_defaulted_and_checked_against_the_cluster() {
        check(json!({"selector": {"a": "b"}}), V4, Ok(("SingleStack", V4)));
        check(json!({}), &["IPv6", "IPv4"], Ok(("SingleStack", V6)));
        check(json!({"clusterIP": "None"}), V4, Ok(("RequireDualStack", BOTH)));
        check(json!({"clusterIP": "None", "selector": {"a": "b"}}), BOTH, Ok(("SingleStack", V4)));
        check(json!({"ipFamilyPolicy": "PreferDualStack"}), V4, Ok(("PreferDualStack", V4)));
        check(json!({"ipFamilyPolicy": "PreferDualStack"}), BOTH, Ok(("PreferDualStack", BOTH)));
        check(
            json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6"]}),
            BOTH,
            Ok(("RequireDualStack", &["IPv6", "IPv4"])),
        );
        check(json!({"clusterIPs": ["fd00::1"]}), BOTH, Ok(("SingleStack", V6)));
        for (spec, cluster, fault) in [
            (
                json!({"ipFamilyPolicy": "RequireDualStack"}),
                V4,
                "spec.ipFamilyPolicy: Invalid value: \"RequireDualStack\": this cluster is not configured for dual-stack services",
            ),
            (
                json!({"ipFamilies": ["IPv4", "IPv6"]}),
                BOTH,
                "spec.ipFamilyPolicy: Invalid value: \"SingleStack\": must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified",
            ),
            (
                json!({"ipFamilies": ["IPv6"]}),
                V4,
                "spec.ipFamilies[0]: Invalid value: \"IPv6\": not configured on this cluster",
            ),
            (
                json!({"clusterIPs": ["fd00::1"]}),
                V4,
                "spec.clusterIPs[0]: Invalid value: [\"fd00::1\"]: IPv6 is not configured on this cluster",
            ),
        ] {
            check(spec, cluster, Err(fault));
        }
    }

    #[test]
    fn existing_service_keeps_its_families_on_a_dual_stack_cluster() {
        let prefers = json!({"type": "ClusterIP", "ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv4"], "clusterIPs": ["10.43.0.5"]});
        let families = |spec: Value| settled(spec, Some(prefers.clone()), BOTH).unwrap().1;
        assert_eq!(families(prefers.clone()), V4);
        let mut asked = prefers.clone();
        asked["ipFamilyPolicy"] = "RequireDualStack".into();
        assert_eq!(families(asked), BOTH);
    }
}
