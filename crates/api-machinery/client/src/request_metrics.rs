//! The `rest_client_*` metrics of each component's API clients.
//!
//! As upstream, a watch is counted but has no duration. Unlike upstream, a duration ends with the response's headers.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, Uri};
use isopod_metrics::Target;
use tokio::time::Instant;
use tower::Service;

isopod_metrics::metrics! {
    shared;
    REQUESTS: IntCounterVec =
        Alpha("rest_client_requests_total", "API requests, by status code.", ["code", "host", "method"]);
    DURATION: HistogramVec = Alpha(
        "rest_client_request_duration_seconds",
        "Latency of API requests other than watches.",
        ["host", "verb"],
        [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0],
    );
}

/// The `host` label of a server.
pub(crate) fn host(url: &Uri) -> &str {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    authority.rsplit('@').next().unwrap_or_default()
}

/// A request in flight.
pub(crate) struct Measurement {
    method: Method,
    started: Option<Instant>,
}

impl Measurement {
    pub(crate) fn start<B>(request: &Request<B>) -> Self {
        let is_watch =
            request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "watch=true"));
        Self { method: request.method().clone(), started: (!is_watch).then(Instant::now) }
    }

    /// `status` is `None` if no response came.
    pub(crate) fn finish(self, target: Target, host: &str, status: Option<StatusCode>) {
        let code = status.as_ref().map_or("<error>", StatusCode::as_str);
        REQUESTS.of(target).with_label_values(&[code, host, self.method.as_str()]).inc();
        if let Some(started) = self.started {
            let duration = DURATION.of(target).with_label_values(&[host, self.method.as_str()]);
            duration.observe(started.elapsed().as_secs_f64());
        }
    }
}

/// Measures the requests to one server.
pub(crate) struct Measured<S> {
    pub(crate) service: S,
    pub(crate) target: Target,
    pub(crate) host: Arc<str>,
}

impl<S, A, B> Service<Request<A>> for Measured<S>
where
    S: Service<Request<A>, Response = Response<B>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request<A>) -> Self::Future {
        let (measurement, target, host) = (Measurement::start(&request), self.target, self.host.clone());
        let response = self.service.call(request);
        Box::pin(async move {
            let response = response.await;
            measurement.finish(target, &host, response.as_ref().ok().map(Response::status));
            response
        })
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::identity::UserInfo;
    use kube::client::Body;

    use super::*;

    #[tokio::test]
    async fn request_metrics_are_attributed_by_client_identity() {
        let service = tower::service_fn(|request: Request<Body>| async move {
            if request.uri().path() == "/lost" { Err("lost") } else { Ok(Response::new(Body::empty())) }
        });
        let client = crate::in_process(service, UserInfo::authenticated("system:kube-proxy", &[]));
        for path in ["/a", "/a?watch=true", "/lost"] {
            let _ = client.send(Request::get(path).body(Body::empty()).expect("a request")).await;
        }
        let text = Target::Proxy.render();
        for line in [
            r#"rest_client_requests_total{code="200",host="in-process",method="GET"} 2"#,
            r#"rest_client_requests_total{code="<error>",host="in-process",method="GET"} 1"#,
            r#"rest_client_request_duration_seconds_count{host="in-process",verb="GET"} 2"#,
        ] {
            assert!(text.lines().any(|served| served == line), "{line} is not in {text}");
        }
        assert!(!Target::Scheduler.render().contains("rest_client"));
    }
}
