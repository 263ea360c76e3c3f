//! CertificateSigningRequests (CSRs): auto-approval, signer validation and cleanup.
//!
//! Signers, their rules and the retention times match upstream. Approval of kubelet serving certificates, which is
//! manual upstream, is in `kubelet_serving`.
//!
//! There is no signer for `kubernetes.io/legacy-unknown`, since the v1 API does not allow that name.

use std::net::IpAddr;
use std::time::Duration;

use isopod_api::view::View;
use isopod_api::view::certificates::{
    CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestStatus,
};
use jiff::Timestamp;

/// The signer of API server client certificates.
pub const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
/// The signer of kubelet client certificates.
pub const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// The signer of kubelet serving certificates.
pub const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";

/// The reason of an `Approved` condition that a controller has set.
const AUTO_APPROVED: &str = "AutoApproved";
/// The shortest lifetime that can be requested.
const LIFE_MIN: Duration = Duration::from_secs(600);
/// How long CSRs are kept: issued, denied and failed ones, and pending ones.
const DECIDED_KEPT: Duration = Duration::from_secs(60 * 60);
const PENDING_KEPT: Duration = Duration::from_secs(24 * 60 * 60);

/// The subject and SANs of a PKCS#10 request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subject {
    /// Common name.
    pub common_name: String,
    /// Organizations, which map to groups.
    pub organizations: Vec<String>,
    /// DNS names.
    pub dns_names: Vec<String>,
    /// IP addresses.
    pub addresses: Vec<IpAddr>,
    /// Email addresses.
    pub emails: Vec<String>,
    /// URIs.
    pub uris: Vec<String>,
}

/// A kind of CSR that can be auto-approved, and the permission that its requester needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApprovableCsr {
    /// The subresource of `certificatesigningrequests` that the requester must be allowed to create.
    pub right: &'static str,
    /// The message of the `Approved` condition.
    pub message: &'static str,
}

fn has_condition(request: &CertificateSigningRequest, kind: &str) -> bool {
    request.status().conditions().iter().any(|c| c.type_() == kind && c.status() == "True")
}

fn issued(request: &CertificateSigningRequest) -> bool {
    !request.status().certificate().text().is_empty()
}

/// Whether a CSR is still pending.
pub fn is_pending(request: &CertificateSigningRequest) -> bool {
    !issued(request) && !["Approved", "Denied", "Failed"].iter().any(|kind| has_condition(request, kind))
}

/// Whether a request waits to be signed.
pub fn wants_signature(request: &CertificateSigningRequest) -> bool {
    has_condition(request, "Approved")
        && !has_condition(request, "Denied")
        && !has_condition(request, "Failed")
        && !issued(request)
}

/// The ways in which a CSR can be auto-approved, narrowest permission first; empty if there are none.
pub fn recognise(request: &CertificateSigningRequest, subject: &Subject) -> Vec<ApprovableCsr> {
    let spec = request.spec();
    if spec.signer_name() != KUBELET_CLIENT || kubelet_client(subject, &usages(request)).is_err() {
        return Vec::new();
    }
    let own = spec.username() == subject.common_name;
    let renewed = ApprovableCsr {
        right: "selfnodeclient",
        message: "Auto approving self kubelet client certificate after SubjectAccessReview.",
    };
    let first = ApprovableCsr {
        right: "nodeclient",
        message: "Auto approving kubelet client certificate after SubjectAccessReview.",
    };
    own.then_some(renewed).into_iter().chain([first]).collect()
}

/// Whether the CSR was approved by a controller, and not by a person.
pub fn is_auto_approved(request: &CertificateSigningRequest) -> bool {
    let mut conditions = request.status().conditions().iter();
    conditions.any(|c| c.type_() == "Approved" && c.reason() == AUTO_APPROVED)
}

/// The CSR with an `Approved` condition.
pub fn approved(
    request: &CertificateSigningRequest,
    message: &str,
    now: Timestamp,
) -> CertificateSigningRequest {
    with_condition(request, "Approved", AUTO_APPROVED, message, now)
}

/// The CSR with a `Denied` condition.
pub fn denied(request: &CertificateSigningRequest, why: &str, now: Timestamp) -> CertificateSigningRequest {
    with_condition(request, "Denied", "AutoDenied", why, now)
}

/// The CSR with a `Failed` condition.
pub fn failed(request: &CertificateSigningRequest, why: &str, now: Timestamp) -> CertificateSigningRequest {
    with_condition(request, "Failed", "SignerValidationFailure", why, now)
}

fn with_condition(
    request: &CertificateSigningRequest,
    kind: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> CertificateSigningRequest {
    let mut request = request.clone();
    let condition = CertificateSigningRequestCondition::default()
        .with(CertificateSigningRequestCondition::TYPE, kind)
        .with(CertificateSigningRequestCondition::STATUS, "True")
        .with(CertificateSigningRequestCondition::REASON, reason)
        .with(CertificateSigningRequestCondition::MESSAGE, message)
        .with(CertificateSigningRequestCondition::LAST_UPDATE_TIME, now)
        .with(CertificateSigningRequestCondition::LAST_TRANSITION_TIME, now);
    request.status_mut().push(CertificateSigningRequestStatus::CONDITIONS, condition);
    request
}

/// The key usages that a CSR asks for.
pub fn usages(request: &CertificateSigningRequest) -> Vec<String> {
    request.spec().usages().iter().map(ToString::to_string).collect()
}

/// A signer's rule that a CSR violates. The message goes into the CSR's `Failed` condition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignerViolation {
    /// The subject is not in exactly the `system:nodes` organization.
    #[error("subject organization is not system:nodes")]
    Organization,
    /// The common name is not a node user name.
    #[error("subject common name does not begin with system:node:")]
    CommonName,
    /// A kubelet certificate has a SAN of this type.
    #[error("{0} subjectAltNames are not allowed")]
    ForbiddenSan(&'static str),
    /// A kubelet serving certificate has no DNS or IP SAN.
    #[error("DNS or IP subjectAltName is required")]
    MissingHostSan,
    /// Wrong key usages for the kubelet client signer.
    #[error("usages did not match [client auth digital signature key encipherment]")]
    KubeletClientUsages,
    /// Wrong key usages for the kubelet serving signer.
    #[error("usages did not match [digital signature key encipherment server auth]")]
    KubeletServingUsages,
    /// A usage that the API server client signer does not grant.
    #[error("invalid usage for client certificate: {0}")]
    InvalidClientUsage(String),
    /// The API server client signer was not asked for client authentication.
    #[error("missing required usage for client certificate: client auth")]
    MissingClientUsage,
}

fn require(holds: bool, violation: SignerViolation) -> Result<(), SignerViolation> {
    if holds { Ok(()) } else { Err(violation) }
}

/// The first usage that is neither the purpose nor a permitted key usage.
fn other_usage<'a>(usages: &'a [String], purpose: &str) -> Option<&'a String> {
    usages.iter().find(|usage| ![purpose, "digital signature", "key encipherment"].contains(&usage.as_str()))
}

fn are_kubelet_usages(usages: &[String], purpose: &str) -> bool {
    let has = |usage: &str| usages.iter().any(|u| u == usage);
    has(purpose) && has("digital signature") && other_usage(usages, purpose).is_none()
}

fn kubelet_client(subject: &Subject, usages: &[String]) -> Result<(), SignerViolation> {
    require(subject.organizations == ["system:nodes"], SignerViolation::Organization)?;
    require(subject.dns_names.is_empty(), SignerViolation::ForbiddenSan("DNS"))?;
    require(subject.emails.is_empty(), SignerViolation::ForbiddenSan("Email"))?;
    require(subject.addresses.is_empty(), SignerViolation::ForbiddenSan("IP"))?;
    require(subject.uris.is_empty(), SignerViolation::ForbiddenSan("URI"))?;
    require(subject.common_name.starts_with("system:node:"), SignerViolation::CommonName)?;
    require(are_kubelet_usages(usages, "client auth"), SignerViolation::KubeletClientUsages)
}

fn kubelet_serving(subject: &Subject, usages: &[String]) -> Result<(), SignerViolation> {
    require(subject.organizations == ["system:nodes"], SignerViolation::Organization)?;
    require(!subject.dns_names.is_empty() || !subject.addresses.is_empty(), SignerViolation::MissingHostSan)?;
    require(subject.emails.is_empty(), SignerViolation::ForbiddenSan("Email"))?;
    require(subject.uris.is_empty(), SignerViolation::ForbiddenSan("URI"))?;
    require(are_kubelet_usages(usages, "server auth"), SignerViolation::KubeletServingUsages)?;
    require(subject.common_name.starts_with("system:node:"), SignerViolation::CommonName)
}

/// Validates a CSR against its signer's rules; `None` if the signer is not built in.
pub fn judge(request: &CertificateSigningRequest, subject: &Subject) -> Option<Result<(), SignerViolation>> {
    let usages = &usages(request);
    match request.spec().signer_name() {
        KUBELET_CLIENT => Some(kubelet_client(subject, usages)),
        KUBELET_SERVING => Some(kubelet_serving(subject, usages)),
        CLIENT => Some(match other_usage(usages, "client auth") {
            Some(usage) => Err(SignerViolation::InvalidClientUsage(usage.clone())),
            None => require(
                usages.iter().any(|usage| usage == "client auth"),
                SignerViolation::MissingClientUsage,
            ),
        }),
        _ => None,
    }
}

/// The certificate's lifetime: the requested one, clamped to the limits.
pub fn life(request: &CertificateSigningRequest, max: Duration) -> Duration {
    let asked = request.spec().expiration_seconds().and_then(|s| u64::try_from(s).ok());
    asked.map_or(max, |seconds| Duration::from_secs(seconds).max(LIFE_MIN).min(max))
}

/// The time after which a request is deleted. `expiry` tells when a certificate in PEM expires.
pub fn kept_until(
    request: &CertificateSigningRequest,
    expiry: impl Fn(&[u8]) -> Option<Timestamp>,
) -> Option<Timestamp> {
    let certificate = request.status().certificate().if_set();
    certificate.and_then(|pem| expiry(&pem.decode())).into_iter().chain(retained_until(request)).min()
}

fn retained_until(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let decided = request.status().conditions().iter().filter_map(|c| c.last_update_time().get()).max();
    match decided {
        // An approved CSR that is not signed yet may still be.
        Some(at) if !wants_signature(request) => at.checked_add(DECIDED_KEPT).ok(),
        Some(at) => at.checked_add(PENDING_KEPT).ok(),
        None => request.metadata().creation_timestamp().get()?.checked_add(PENDING_KEPT).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::certificates::CertificateSigningRequestSpec;

    fn request(signer: &str, user: &str, usages: &[&str]) -> CertificateSigningRequest {
        let spec = json!({"request": "", "signerName": signer, "username": user, "usages": usages});
        isopod_fixtures::named("r").created("2026-01-01T00:00:00Z").spec(spec).build()
    }

    fn node(hosts: u8) -> Subject {
        Subject {
            common_name: "system:node:a".into(),
            organizations: vec!["system:nodes".into()],
            addresses: (0..hosts).map(|n| [192, 0, 2, n].into()).collect(),
            ..Subject::default()
        }
    }

    const KEYS: [&str; 3] = ["digital signature", "key encipherment", "client auth"];
    const SERVE: [&str; 2] = ["digital signature", "server auth"];

    #[test]
    fn only_kubelet_client_csrs_qualify_for_auto_approval() {
        let rights = |request: &CertificateSigningRequest, subject: &Subject| {
            recognise(request, subject).iter().map(|r| r.right).collect::<Vec<_>>().join(" ")
        };
        let own = request(KUBELET_CLIENT, "system:node:a", &KEYS);
        assert_eq!(rights(&own, &node(0)), "selfnodeclient nodeclient");
        let first = request(KUBELET_CLIENT, "system:bootstrap:abcdef", &KEYS);
        assert_eq!(rights(&first, &node(0)), "nodeclient");
        assert_eq!(rights(&request(KUBELET_SERVING, "system:node:a", &SERVE), &node(1)), "");
        assert_eq!(rights(&own, &node(1)), "");
        assert_eq!(rights(&own, &Subject { common_name: "admin".into(), ..node(0) }), "");
        let more = vec!["system:nodes".into(), "system:masters".into()];
        assert_eq!(rights(&own, &Subject { organizations: more, ..node(0) }), "");
    }

    #[test]
    fn signers_validate_usages_and_subject_alt_names() {
        let verdict = |signer: &str, usages: &[&str], subject: &Subject| match judge(
            &request(signer, "u", usages),
            subject,
        ) {
            None => "not ours".to_owned(),
            Some(Ok(())) => "signed".to_owned(),
            Some(Err(why)) => why.to_string(),
        };
        assert_eq!(verdict(KUBELET_CLIENT, &KEYS, &node(0)), "signed");
        assert_eq!(
            verdict(KUBELET_CLIENT, &["client auth"], &node(0)),
            "usages did not match [client auth digital signature key encipherment]"
        );
        assert_eq!(
            verdict(KUBELET_CLIENT, &[&KEYS[..], &["server auth"]].concat(), &node(0)),
            "usages did not match [client auth digital signature key encipherment]"
        );
        assert_eq!(verdict(KUBELET_SERVING, &SERVE, &node(2)), "signed");
        assert_eq!(verdict(KUBELET_SERVING, &SERVE, &node(0)), "DNS or IP subjectAltName is required");
        assert_eq!(
            verdict(KUBELET_SERVING, &SERVE, &Subject { uris: vec!["a:b".into()], ..node(1) }),
            "URI subjectAltNames are not allowed"
        );
        assert_eq!(verdict(CLIENT, &["client auth"], &Subject::default()), "signed");
        assert_eq!(
            verdict(CLIENT, &["server auth"], &Subject::default()),
            "invalid usage for client certificate: server auth"
        );
        assert_eq!(verdict("example.com/mine", &KEYS, &node(0)), "not ours");
    }

    #[test]
    fn certificate_lifetime_and_csr_retention_follow_spec_and_status() {
        let mut request = request(CLIENT, "u", &KEYS);
        let year = Duration::from_secs(365 * 24 * 3600);
        assert_eq!(life(&request, year), year);
        request.spec_mut().set(CertificateSigningRequestSpec::EXPIRATION_SECONDS, 1);
        assert_eq!(life(&request, year), LIFE_MIN);
        request.spec_mut().set(CertificateSigningRequestSpec::EXPIRATION_SECONDS, 3600);
        assert_eq!(life(&request, year).as_secs(), 3600);
        let until = |request: &CertificateSigningRequest| kept_until(request, |_| None).unwrap().to_string();
        assert!(is_pending(&request) && !wants_signature(&request));
        assert_eq!(until(&request), "2026-01-02T00:00:00Z");
        let at: Timestamp = "2026-01-01T02:00:00Z".parse().unwrap();
        let how = recognise(&self::request(KUBELET_CLIENT, "b", &KEYS), &node(0))[0];
        let mut request = approved(&request, how.message, at);
        assert!(!is_pending(&request) && wants_signature(&request));
        assert_eq!(until(&request), "2026-01-02T02:00:00Z");
        request.status_mut().set(CertificateSigningRequestStatus::CERTIFICATE, "PEM".as_bytes());
        assert_eq!(until(&request), "2026-01-01T03:00:00Z");
        assert_eq!(kept_until(&request, |_| Some(at)), Some(at), "its certificate expires earlier");
        let failed = failed(&self::request(CLIENT, "u", &KEYS), "why", at);
        assert!(!wants_signature(&failed) && !is_pending(&failed));
    }
}
