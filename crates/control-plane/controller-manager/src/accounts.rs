//! A client for each controller, authenticated as its own service account in kube-system and so limited to its RBAC
//! role. Tokens come from the TokenRequest API and are renewed before they expire, or when the API server rejects them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::json;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::authentication::{TokenRequest, TokenRequestSpec, TokenRequestStatus};
use isopod_api::view::core::ServiceAccount;
use isopod_client::connect::ConnectError;
use isopod_client::{Api, Client, Clock, KubeconfigTls, Servers};
use jiff::Timestamp;
use kube::api::PostParams;
use kube::client::Body;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::warn;

const NAMESPACE: &str = "kube-system";
/// The longest pause after a failed request for a token.
const RETRY: Duration = Duration::from_secs(1);
/// The requested token lifetime.
const LIFE_SECONDS: i64 = 3600;
/// The fraction of a token's lifetime after which it is refreshed.
const REPLACE_AT: f64 = 0.8;

/// Why there is no token.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("failed to create the service account: {0}")]
    Account(kube::Error),
    #[error("failed to request a token: {0}")]
    Request(kube::Error),
    #[error("the TokenRequest response is missing {0}")]
    Incomplete(&'static str),
}

/// Creates clients that authenticate as service accounts.
pub struct Accounts {
    manager: Client,
    bare: Client,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
}

/// A client for the server that a kubeconfig names, or for `server`, without the credentials in it.
///
/// # Errors
/// The file is unreadable or names no server.
pub async fn without_credentials(kubeconfig: &Path, server: Option<&str>) -> Result<Client, ConnectError> {
    let tls = KubeconfigTls::of(kubeconfig).map(KubeconfigTls::without_credentials);
    let mut config = isopod_client::load_kubeconfig(kubeconfig, server).await?;
    config.auth_info = kube::config::AuthInfo::default();
    isopod_client::Component::ControllerManager.identify(&mut config);
    Ok(Servers::new(config)?.following(tls).client())
}

impl Accounts {
    /// `manager` must be allowed to create service accounts and request tokens. `bare` connects to the same server
    /// without credentials.
    pub fn new(manager: Client, bare: Client, clock: Arc<dyn Clock>, shutdown: CancellationToken) -> Self {
        Accounts { manager, bare, clock, shutdown }
    }

    /// A client for an account. Its first request creates the account if it is missing, and waits for a token.
    pub fn client(&self, name: &str) -> Client {
        if name == crate::names::SELF {
            return self.manager.clone();
        }
        let (send, receive) = watch::channel(None);
        let (manager, clock, shutdown) = (self.manager.clone(), self.clock.clone(), self.shutdown.clone());
        let (account, rejected) = (name.to_owned(), Arc::new(Notify::new()));
        let (renew, used) = (rejected.clone(), CancellationToken::new());
        let first_use = used.clone().cancelled_owned();
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = async { first_use.await; keep_token(manager, &account, &*clock, &send, &renew).await } => {}
            }
        });
        let bare = self.bare.clone();
        let service = tower::service_fn(move |request| {
            used.cancel();
            send_with_token(bare.clone(), receive.clone(), rejected.clone(), request)
        });
        Client::new(service, NAMESPACE)
    }
}

async fn send_with_token(
    bare: Client,
    mut token: watch::Receiver<Option<Arc<str>>>,
    rejected: Arc<Notify>,
    mut request: http::Request<Body>,
) -> Result<http::Response<Body>, tower::BoxError> {
    let token = token.wait_for(Option::is_some).await?.clone().unwrap_or_default();
    let mut value = http::HeaderValue::try_from(format!("Bearer {token}"))?;
    value.set_sensitive(true);
    request.headers_mut().insert(http::header::AUTHORIZATION, value);
    let response = bare.send(request).await?;
    if response.status() == http::StatusCode::UNAUTHORIZED {
        // The account was deleted, or the signing key replaced.
        rejected.notify_waiters();
    }
    Ok(response)
}

async fn keep_token(
    manager: Client,
    name: &str,
    clock: &dyn Clock,
    send: &watch::Sender<Option<Arc<str>>>,
    rejected: &Notify,
) {
    let mut backoff = isopod_backoff::Backoff::up_to(RETRY);
    loop {
        match request_token(&manager, name).await {
            Ok((token, end)) => {
                backoff.reset();
                send.send_replace(Some(token));
                let life = Duration::try_from(end.duration_since(clock.now())).unwrap_or(RETRY);
                let is_rejected = async {
                    // At most one new token in this time, in case the API server rejects them all.
                    tokio::time::sleep(RETRY).await;
                    rejected.notified().await;
                };
                let _ = tokio::time::timeout(life.mul_f64(REPLACE_AT), is_rejected).await;
            }
            Err(error) => {
                warn!(
                    account = name,
                    error = error.to_string(),
                    "failed to get a service account token, retrying"
                );
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Requests a token for a ServiceAccount, creating the account if needed. Returns the token and its expiry.
async fn request_token(manager: &Client, name: &str) -> Result<(Arc<str>, Timestamp), Error> {
    let accounts: Api<ServiceAccount> = Api::namespaced(manager.clone(), NAMESPACE);
    let account = ServiceAccount::named("", name);
    match accounts.create(&PostParams::default(), &account).await {
        Ok(_) => {}
        Err(kube::Error::Api(status)) if status.code == 409 => {}
        Err(error) => return Err(Error::Account(error)),
    }
    let spec = TokenRequestSpec::default().with(TokenRequestSpec::EXPIRATION_SECONDS, LIFE_SECONDS);
    let request =
        TokenRequest::from_json(json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest"}))
            .with(TokenRequest::SPEC, spec);
    let response = accounts
        .create_token_request(name, &PostParams::default(), &request)
        .await
        .map_err(Error::Request)?;
    let status = response.status().if_set().ok_or(Error::Incomplete("status"))?;
    let end = status.expiration_timestamp().get().ok_or(Error::Incomplete("status.expirationTimestamp"))?;
    let token = status.field(TokenRequestStatus::TOKEN).get().ok_or(Error::Incomplete("status.token"))?;
    Ok((token.into(), end))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use std::sync::atomic::{AtomicU64, Ordering};

    use http::{Request, Response};
    use isopod_client::SystemClock;
    use parking_lot::Mutex;

    use super::*;

    type Log = Arc<Mutex<Vec<String>>>;

    /// Logs requests with their credentials, and issues one-hour tokens. The first token request fails.
    fn api_server(log: &Log) -> Client {
        let (log, tokens) = (log.clone(), AtomicU64::new(0));
        let service = tower::service_fn(move |request: Request<Body>| {
            let path = request.uri().path();
            let user = request.headers().get("authorization").map_or("-", |value| value.to_str().unwrap());
            log.lock().push(format!("{user} {} {path}", request.method()));
            let (code, body) = match path.ends_with("/token") {
                true => match tokens.fetch_add(1, Ordering::SeqCst) {
                    0 => (500, json!({"code": 500, "message": "no"})),
                    n => {
                        let end = (SystemClock.now() + Duration::from_secs(3600)).to_string();
                        let status = json!({"token": format!("t{n}"), "expirationTimestamp": end});
                        (201, json!({"metadata": {}, "spec": {"audiences": []}, "status": status}))
                    }
                },
                false if request.method() == "POST" => (409, json!({"code": 409, "message": "there"})),
                false if user == "Bearer t1" && path.ends_with("/late") => {
                    (401, json!({"code": 401, "message": "no"}))
                }
                false => (200, json!({"metadata": {}})),
            };
            let response = Response::builder().status(code).body(body.to_string()).unwrap();
            async move { Ok::<_, std::io::Error>(response) }
        });
        Client::new(service, "default")
    }

    #[tokio::test(start_paused = true)]
    async fn controller_uses_its_own_service_account_and_refreshes_the_token() {
        let (manager, bare, stop) = (Log::default(), Log::default(), CancellationToken::new());
        let clients = (api_server(&manager), api_server(&bare));
        let accounts = Accounts::new(clients.0, clients.1, Arc::new(SystemClock), stop.clone());
        let maps: Api<ServiceAccount> = Api::namespaced(accounts.client("job-controller"), "a");
        let path = "/api/v1/namespaces/a/serviceaccounts/x";
        // The first request waits for a token.
        maps.get("x").await.unwrap();
        assert_eq!(*bare.lock(), [format!("Bearer t1 GET {path}")]);
        let collection = "/api/v1/namespaces/kube-system/serviceaccounts";
        let asked = [format!("- POST {collection}"), format!("- POST {collection}/job-controller/token")];
        assert_eq!(*manager.lock(), [&asked[..], &asked].concat());
        tokio::time::sleep(Duration::from_secs(3600)).await;
        maps.get("x").await.unwrap();
        assert_eq!(bare.lock()[1..], [format!("Bearer t2 GET {path}")]);
        let own: Api<ServiceAccount> = Api::namespaced(accounts.client(crate::names::SELF), "a");
        own.get("x").await.unwrap();
        assert_eq!(manager.lock().last().unwrap(), &format!("- GET {path}"));
        stop.cancel();
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_token_is_replaced() {
        let (log, stop) = (Log::default(), CancellationToken::new());
        let accounts = Accounts::new(api_server(&log), api_server(&log), Arc::new(SystemClock), stop.clone());
        let api: Api<ServiceAccount> = Api::namespaced(accounts.client("job-controller"), "a");
        tokio::time::sleep(RETRY).await;
        assert!(log.lock().is_empty(), "an account that is not used is not created");
        api.get("late").await.unwrap_err();
        tokio::time::sleep(Duration::from_secs(60)).await;
        api.get("late").await.unwrap_err();
        tokio::time::sleep(RETRY).await;
        api.get("late").await.unwrap();
        stop.cancel();
    }
}
