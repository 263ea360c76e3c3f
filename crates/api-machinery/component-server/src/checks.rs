//! The text of `/healthz`, `/livez` and `/readyz` of a component, with upstream's `verbose` and `exclude` parameters.

use http::{StatusCode, Uri};
use isopod_metrics::Target;

use crate::query::query_pairs;

/// The response to `/ENDPOINT` or `/ENDPOINT/CHECK`, given whether each check passes. Results are counted in
/// `/metrics/slis`.
pub fn respond(target: Target, uri: &Uri, checks: &[(&str, bool)]) -> (StatusCode, String) {
    let path = uri.path().trim_matches('/');
    let (endpoint, wanted) = path.split_once('/').map_or((path, None), |(first, name)| (first, Some(name)));
    let query = Vec::from_iter(query_pairs(uri.query().filter(|_| wanted.is_none()).unwrap_or_default()));
    let excluded = query.iter().filter(|(key, _)| key == "exclude").map(|(_, name)| name.as_str());
    let mut unknown = std::collections::BTreeSet::from_iter(excluded);
    let (mut lines, mut has_failed) = (String::new(), false);
    for &(name, passes) in checks.iter().filter(|(name, _)| wanted.is_none_or(|wanted| wanted == *name)) {
        if unknown.remove(name) {
            lines += &format!("[+]{name} excluded: ok\n");
            continue;
        }
        target.observe_check(name, endpoint, passes);
        lines +=
            &if passes { format!("[+]{name} ok\n") } else { format!("[-]{name} failed: reason withheld\n") };
        has_failed |= !passes;
    }
    if lines.is_empty() {
        return (StatusCode::NOT_FOUND, "404 page not found\n".to_owned());
    }
    if !unknown.is_empty() {
        let names = Vec::from_iter(unknown.iter().map(|name| format!("{name:?}"))).join(",");
        lines += &format!("warn: some health checks cannot be excluded: no matches for {names}\n");
    }
    match (has_failed, query.iter().any(|(key, _)| key == "verbose")) {
        (true, _) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{lines}{endpoint} check failed\n")),
        (false, true) => (StatusCode::OK, format!("{lines}{endpoint} check passed\n")),
        (false, false) => (StatusCode::OK, "ok".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_listed_on_request_or_failure_and_can_be_excluded() {
        for (uri, code, text) in [
            ("/healthz", 500, "[+]ping ok\n[-]disk failed: reason withheld\nhealthz check failed\n"),
            ("/healthz/ping?verbose", 200, "ok"),
            ("/healthz/other", 404, "404 page not found\n"),
            ("/livez?exclude=disk", 200, "ok"),
            ("/readyz?exclude=disk&verbose", 200, "[+]ping ok\n[+]disk excluded: ok\nreadyz check passed\n"),
        ] {
            let (status, body) =
                respond(Target::Kubelet, &uri.parse().unwrap(), &[("ping", true), ("disk", false)]);
            assert_eq!((status.as_u16(), body.as_str()), (code, text), "{uri}");
        }
        let (_, body) =
            respond(Target::Kubelet, &"/healthz?verbose&exclude=x".parse().unwrap(), &[("ping", true)]);
        assert!(body.contains("no matches for \"x\"\n"), "{body}");
    }
}
