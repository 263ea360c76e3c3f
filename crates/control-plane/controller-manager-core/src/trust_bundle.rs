//! Publishes the CA of the API server's certificate as the only ClusterTrustBundle of its signer.
//!
//! The bundle is named after its content, and one for another CA is deleted only once the current one exists. Matches
//! upstream's pkg/controller/certificates/clustertrustbundlepublisher.

use std::sync::Arc;

use sha2::{Digest, Sha256};

use crate::plan::{Action, Plan, Step, Tolerate};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::certificates::{ClusterTrustBundle, ClusterTrustBundleSpec};

/// The signer of the API server's serving certificate.
pub const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// How many hexadecimal digits of the digest a bundle's name has.
const NAME_DIGITS: usize = 24;

/// Reconciles the bundles of [`SIGNER`] with the CA certificates in `pem`.
pub fn reconcile(pem: &str, bundles: &[Arc<ClusterTrustBundle>]) -> Plan {
    let mut plan = Plan::nothing();
    let digest = format!("{:x}", Sha256::digest(pem.as_bytes()));
    let name = format!("{}:{}", SIGNER.replace('/', ":"), &digest[..NAME_DIGITS]);
    let current = bundles.iter().find(|bundle| bundle.name() == name);
    let mut wanted =
        current.map_or_else(|| ClusterTrustBundle::named("", &name), |bundle| bundle.as_ref().clone());
    wanted
        .spec_mut()
        .set(ClusterTrustBundleSpec::SIGNER_NAME, SIGNER)
        .set(ClusterTrustBundleSpec::TRUST_BUNDLE, pem);
    match current {
        None => plan.push(
            Action::create(&wanted).tolerating(Tolerate { already_exists: true, ..Tolerate::default() }),
        ),
        Some(bundle) if bundle.spec() != wanted.spec() => plan.push(Action::update(&wanted)),
        Some(_) => {}
    }
    let outdated = bundles.iter().filter(|bundle| {
        bundle.name() != name && bundle.spec().signer_name() == SIGNER && !bundle.deleting()
    });
    let deletions: Vec<_> = outdated.map(|bundle| Action::delete(bundle.as_ref())).collect();
    if !deletions.is_empty() {
        plan.steps.push(Step::All(deletions));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::json;

    #[test]
    fn the_signer_has_one_bundle_that_is_named_after_the_ca() {
        const NAME: &str = "kubernetes.io:kube-apiserver-serving:ba7816bf8f01cfea414140de";
        let bundle = |name: &str, signer: &str, pem: &str| -> Arc<ClusterTrustBundle> {
            isopod_fixtures::named(name).spec(json!({"signerName": signer, "trustBundle": pem})).arc()
        };
        for (bundles, want) in [
            (vec![], "create NAME\n"),
            (vec![bundle(NAME, SIGNER, "abc"), bundle("other", "example.com/other", "x")], ""),
            (vec![bundle(NAME, SIGNER, "edited")], "update NAME\n"),
            (vec![bundle("old", SIGNER, "x")], "create NAME\nall: delete old\n"),
        ] {
            let plan = describe(&reconcile("abc", &bundles));
            assert_eq!(plan.replace("clustertrustbundles/", "").replace(NAME, "NAME"), want);
        }
    }
}
