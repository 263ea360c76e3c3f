//! The certificates in the Secrets that Ingresses and Gateways name, whoever issues or serves them.

use crate::assess::names;
use crate::report::CertificateStatus;
use anyhow::Result;
use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Secret;
use isopod_api::view::gateway::{Gateway, ObjectReference};
use isopod_api::view::networking::Ingress;
use isopod_client::api_error::has_code;
use isopod_client::{Api, Client};
use isopod_pki::x509::Certificate;
use jiff::Timestamp;
use kube::api::ListParams;
use std::collections::BTreeSet;

const HOLDERS: [&str; 3] = [
    "/apis/networking.k8s.io/v1/ingresses",
    "/apis/gateway.networking.k8s.io/v1/gateways",
    "/apis/gateway.networking.k8s.io/v1/listenersets",
];
const DAY_SECONDS: i64 = 24 * 60 * 60;

/// The first to expire comes first.
pub(super) async fn gather(client: &Client) -> Result<Vec<CertificateStatus>> {
    let list = async |path: &str| -> Result<Value> {
        // The watch cache answers this even without quorum.
        match client.request(http::Request::get(format!("{path}?resourceVersion=0")).body(Vec::new())?).await
        {
            Err(error) if has_code(&error, 404) => Ok(Value::Null),
            listed => Ok(listed?),
        }
    };
    let lists = futures::future::try_join_all(HOLDERS.map(&list)).await?;
    let named: BTreeSet<String> =
        lists.iter().flat_map(|list| items(&list["items"])).flat_map(secrets_of).collect();
    if named.is_empty() {
        return Ok(Vec::new());
    }
    let of_tls = ListParams::default().match_any().fields("type=kubernetes.io/tls");
    let secrets = Api::<Secret>::all(client.clone()).list(&of_tls).await?;
    let mut found: Vec<_> =
        secrets.items.iter().filter_map(certificate).filter(|one| named.contains(&one.name)).collect();
    found.sort_by_key(|certificate| certificate.not_after);
    Ok(found)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The Secrets that an object names, as `NAMESPACE/NAME`.
fn secrets_of(object: &Value) -> impl Iterator<Item = String> {
    let of_ingress = Ingress::of(object).spec().tls().iter().map(|entry| (None, entry.secret_name()));
    let listeners = Gateway::of(object).spec().listeners().iter();
    let references = listeners.flat_map(|listener| listener.tls().certificate_refs());
    let of_gateway =
        references.map(|reference| (reference.field(ObjectReference::NAMESPACE).get(), reference.name()));
    let all = of_ingress.chain(of_gateway).filter(|(_, name)| !name.is_empty());
    all.map(|(namespace, name)| format!("{}/{name}", namespace.unwrap_or(object.metadata().namespace())))
}

fn certificate(secret: &Secret) -> Option<CertificateStatus> {
    let pem = String::from_utf8(secret.data().get("tls.crt")?.decode()).ok()?;
    let der = isopod_pki::tls::certificates(&pem).ok()?.into_iter().next()?;
    let certificate = Certificate::parse(&der).ok()?;
    Some(CertificateStatus {
        name: format!("{}/{}", secret.namespace(), secret.name()),
        not_before: Timestamp::from_second(certificate.not_before).ok()?,
        not_after: Timestamp::from_second(certificate.not_after).ok()?,
    })
}

/// Issuers renew before the last tenth of a certificate's life, so the warning begins there, and the problem halfway.
pub(super) fn assess(
    certificates: &[CertificateStatus],
    now: Timestamp,
    problems: &mut Vec<String>,
    warnings: &mut Vec<String>,
) {
    let (mut expired, mut urgent, mut overdue) = (Vec::new(), Vec::new(), Vec::new());
    for CertificateStatus { name, not_before, not_after } in certificates {
        let [life, left] = [*not_before, now].map(|since| not_after.as_second() - since.as_second());
        match left {
            ..0 => expired.push(name.as_str()),
            _ if left < (life / 20).min(7 * DAY_SECONDS) => urgent.push(name.as_str()),
            _ if left < (life / 10).min(30 * DAY_SECONDS) => overdue.push(name.as_str()),
            _ => {}
        }
    }
    let sentence = |secrets, state: &str| {
        names(secrets).map(|names| {
            format!("certificates of Ingresses or Gateways {state} (Secrets {names}): renew them, or check their issuer")
        })
    };
    problems
        .extend(sentence(expired, "have expired").into_iter().chain(sentence(urgent, "are about to expire")));
    warnings.extend(sentence(overdue, "expire soon"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_a_problem_days_before_it_expires() {
        let day = |days: i64| Timestamp::from_second(days * DAY_SECONDS).unwrap();
        for (life, left, want) in [
            (90, 10, (0, 0)),
            (90, 8, (0, 1)),
            (90, 4, (1, 0)),
            (90, -1, (1, 0)),
            (3650, 31, (0, 0)),
            (3650, 8, (0, 1)),
        ] {
            let (mut problems, mut warnings) = (Vec::new(), Vec::new());
            let certificate =
                CertificateStatus { name: "a/b".into(), not_before: day(0), not_after: day(life) };
            assess(&[certificate], day(life - left), &mut problems, &mut warnings);
            assert_eq!((problems.len(), warnings.len()), want, "{left} of {life} days");
        }
    }

    #[test]
    fn secrets_of_ingresses_and_gateways_are_found() {
        let references = isopod_api::json!([{"name": "own"}, {"name": "far", "namespace": "b"}]);
        let object = isopod_api::json!({"metadata": {"namespace": "a"},
            "spec": {"tls": [{"secretName": "site"}, {}], "listeners": [{}, {"tls": {"certificateRefs": references}}]}});
        assert_eq!(Vec::from_iter(secrets_of(&object)), ["a/site", "a/own", "b/far"]);
    }
}
