//! The paths that every component serves besides `/metrics`: `/metrics/slis`, `/statusz` and `/flagz`.

use http::HeaderValue;
use isopod_metrics::{CONTENT_TYPE, ProcessInfo, Target};
use jiff::Timestamp;

use crate::plain::{PlainResponse, answer};
use crate::zpages::{Subject, is_enabled};

/// The response to a GET of one of these paths; `None` for other paths. The caller authorizes the request.
///
/// `/statusz` and `/flagz` exist if their feature gates are on, once the binary has published [`ProcessInfo`].
pub fn introspect(target: Target, path: &str, accept: &str, now: Timestamp) -> Option<PlainResponse> {
    let page = match path {
        "/metrics/slis" => return Some(answer(200, CONTENT_TYPE, target.render_slis())),
        _ if !is_enabled(path) => return None,
        "/flagz" => subject(target)?.flagz(accept),
        "/statusz" => subject(target)?.statusz(accept, now),
        _ => return None,
    };
    let page = match page {
        Ok(page) => page,
        Err(error) => return Some(answer(406, "text/plain; charset=utf-8", format!("{error}\n"))),
    };
    let mut response = answer(200, page.content_type, page.body);
    if let Some(Ok(warning)) = page.warning.map(|text| HeaderValue::try_from(format!("299 - {text:?}"))) {
        response.headers_mut().insert(http::header::WARNING, warning);
    }
    Some(response)
}

fn subject(target: Target) -> Option<Subject<'static>> {
    const WITH_PROBES: &[&str] = &["/flagz", "/healthz", "/livez", "/metrics", "/readyz", "/statusz"];
    const WITHOUT_PROBES: &[&str] = &["/flagz", "/healthz", "/metrics", "/statusz"];
    let (name, paths) = match target {
        Target::ControllerManager => ("kube-controller-manager", WITH_PROBES),
        Target::Scheduler => ("kube-scheduler", WITH_PROBES),
        Target::Kubelet => ("kubelet", WITHOUT_PROBES),
        Target::Proxy => ("kube-proxy", WITHOUT_PROBES),
        // The API server has its own pages, and upstream has none for the others.
        Target::ApiServer | Target::Dns | Target::Ingress | Target::Etcd => return None,
    };
    let info = ProcessInfo::get()?;
    let started = Timestamp::from_second(isopod_metrics::start_time()? as i64).ok()?;
    Some(Subject { name, git_version: info.git_version, started, flags: &info.flags, paths })
}
