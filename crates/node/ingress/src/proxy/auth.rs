//! Asks an auth service whether to serve a request, like nginx's `auth_request`: 2xx allows it, 401 and 403 refuse it,
//! and anything else is an error that refuses it too.

use super::errors::{
    AUTH_FAILED, AUTH_REFUSED, BAD_HOST, BAD_PATH, ErrorResponse, NO_PASSWORD, error_response, redirect,
};
use super::exchange::Exchange;
use super::timeouts::Timeouts;
use crate::body::ResponseBody;
use crate::upload::{Upload, drain};
use crate::upstream::Upstreams;
use futures::FutureExt;
use http::header::{SET_COOKIE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use isopod_ingress_core::Head;
use isopod_ingress_core::forwarding;
use isopod_ingress_core::policy::ExternalAuth;

/// The cookies that auth services set, each with whether it also goes with an error response.
#[derive(Default)]
pub(super) struct AuthCookies(Vec<(HeaderValue, bool)>);

impl AuthCookies {
    pub(super) fn apply(self, response: &mut Response<ResponseBody>) {
        let is_error = response.status().as_u16() >= 400;
        for (cookie, _) in self.0.into_iter().filter(|(_, always)| *always || !is_error) {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
    }
}

fn copy(name: &HeaderName, from: &HeaderMap, to: &mut HeaderMap) {
    for value in from.get_all(name) {
        to.append(name, value.clone());
    }
}

/// Returns the response for a client that has to sign in first. Otherwise adds the service's headers to the request.
pub(super) async fn check(
    auth: &ExternalAuth,
    request: &mut Parts,
    https: bool,
    upstreams: &Upstreams,
    cookies: &mut AuthCookies,
) -> Result<Option<Response<ResponseBody>>, ErrorResponse> {
    let (mut question, signin, service) = {
        let Parts { uri, headers, method, .. } = &*request;
        let (host, _) = forwarding::host(uri, headers).ok_or(BAD_HOST)?;
        let head = Head { host: &host, path: uri.path(), query: uri.query(), method, headers };
        let service = upstreams.auth_service(
            &auth.namespace,
            auth.url.host.as_deref().unwrap_or(&host),
            auth.url.port,
            auth.url.https,
        );
        let signin = auth.signin.as_ref().map(|url| url.expand(&head, https));
        (auth.request(&head, headers, https).ok_or(BAD_PATH)?, signin, service)
    };
    // For the case of the header names.
    question.extensions_mut().clone_from(&request.extensions);
    let timeouts = Timeouts::default();
    let exchange = Exchange::new(&service, &timeouts).await;
    let (answer, _) =
        exchange.send(question.map(|()| Upload::default()), None).await.map_err(|(_, error)| {
            tracing::debug!(host = auth.url.host, error = error.trim_end(), "failed to call auth service");
            AUTH_FAILED
        })?;
    let (answer, body) = answer.into_parts();
    // If the body has arrived, this frees the connection for the next request.
    drain(body).now_or_never();
    let set = answer.headers.get_all(SET_COOKIE).iter();
    cookies.0.extend(set.map(|cookie| (cookie.clone(), auth.always_set_cookie)));
    match (answer.status, signin) {
        (status, _) if status.is_success() => {
            auth.pass_on(&answer.headers, &mut request.headers);
            Ok(None)
        }
        (StatusCode::UNAUTHORIZED, Some(signin)) => redirect(302, signin).map(Some),
        (StatusCode::UNAUTHORIZED, None) => {
            let mut challenge = error_response(NO_PASSWORD);
            copy(&WWW_AUTHENTICATE, &answer.headers, challenge.headers_mut());
            Ok(Some(challenge))
        }
        (StatusCode::FORBIDDEN, _) => Err(AUTH_REFUSED),
        (status, _) => {
            tracing::debug!(host = auth.url.host, %status, "unexpected status from auth service");
            Err(AUTH_FAILED)
        }
    }
}
