//! The host of a URL does not resolve to an address of its route.
//!
//! That is never a problem: the user's resolver need not be the clients', and NAT or a CDN may be in between.

use crate::Step;
use crate::network::cluster::joined;

use crate::network::request::Request;

pub(in crate::network) fn check(request: &Request<'_>, expected: &[&str]) -> Option<Step> {
    let host = &request.host;
    let step = match request.addresses.as_deref() {
        Err(why) => return Some(Step::unchecked(None, &format!("the name {host}"), why)),
        Ok([]) => Step::unexplained(None, format!("{host} does not resolve on this machine")),
        Ok(_) if expected.is_empty() => return None,
        Ok(found) if found.iter().any(|ip| expected.contains(&ip.to_string().as_str())) => {
            return Some(Step::ok(None, format!("{host} resolves to {}", joined(found))));
        }
        Ok(found) => Step::unexplained(
            None,
            format!(
                "{host} resolves to {}, which is not an address of the ingress; requests arrive only if that address forwards them",
                joined(found)
            ),
        ),
    };
    Some(if expected.is_empty() {
        step
    } else {
        step.with_hint(format!("point its DNS record to {}", joined(expected)))
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::network::testing::{ask_url, changed};

    #[test]
    fn name_leads_elsewhere() {
        expect![[r#"
            unknown: shop.example.com resolves to 192.0.2.1, which is not an address of the ingress; requests arrive only if that address forwards them
              hint: point its DNS record to 192.0.2.9
            ok: Ingress shop/shop, rule /
            ok: Service shop/web has 1 ready pod
            ok: pod web-1 listens on port 8080
        "#]]
        .assert_eq(&ask_url(
            &changed([
                json!({"kind": "Ingress", "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}}}),
            ]),
            "http://shop.example.com/",
        ));
    }
}
