//! In-process clients that can be switched to remote API servers, and back.
//!
//! The remote credentials must allow impersonation, so that each request is authorized for its client's own identity. A
//! switch ends the requests and watches in flight, as a lost connection does.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use http_body_util::Either;
use isopod_api::identity::UserInfo;
use isopod_api::shared::RequestObject;
use kube::client::Body;
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;
use tower::{BoxError, Service, ServiceExt};

use crate::in_process::{InProcessIdentity, sharing};
use crate::servers::{AbortableBody, ServerLost, Servers};

#[derive(Clone, Default)]
struct Route {
    remote: Option<Servers>,
    ended: CancellationToken,
}

/// The switch of a set of clients; clones share it.
#[derive(Clone, Default)]
pub struct Fallback(Arc<RwLock<Route>>);

impl Fallback {
    /// Sends all further requests to these servers, or with `None` to the API server of this process.
    pub fn set(&self, remote: Option<Servers>) {
        let old = std::mem::replace(&mut *self.0.write(), Route { remote, ended: CancellationToken::new() });
        old.ended.cancel();
    }

    /// As [`sharing`], with this switch. Local requests wait until `opened`, if any, is cancelled.
    pub fn client<S, B>(&self, local: S, user: UserInfo, opened: Option<CancellationToken>) -> crate::Client
    where
        S: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        S::Future: Send + 'static,
        S::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes> + Unpin + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let route = self.0.clone();
        let send = move |request: Request<Body>| {
            let (Route { remote, ended }, local) = (route.read().clone(), local.clone());
            let opened = opened.as_ref().filter(|opened| !opened.is_cancelled()).cloned();
            async move {
                let sent = async {
                    Ok::<_, BoxError>(match remote {
                        // Boxed, or each local request would carry its state.
                        Some(servers) => {
                            Box::pin(servers.send(for_remote(request)?, None)).await?.map(Either::Right)
                        }
                        None => {
                            if let Some(opened) = opened {
                                opened.cancelled().await;
                            }
                            local.oneshot(request).await.map_err(Into::into)?.map(Either::Left)
                        }
                    })
                };
                let response = ended.run_until_cancelled(sent).await.ok_or(ServerLost)??;
                Ok::<_, BoxError>(response.map(|body| AbortableBody::new(body, ended)))
            }
        };
        sharing(tower::service_fn(send), user)
    }
}

/// Turns what a request has in its extensions into headers and a body.
fn for_remote(mut request: Request<Body>) -> Result<Request<Body>, BoxError> {
    let identity =
        request.extensions_mut().remove::<InProcessIdentity>().ok_or("the request has no identity")?;
    request.headers_mut().insert("impersonate-user", HeaderValue::try_from(&identity.user().name)?);
    for group in &identity.user().groups {
        request.headers_mut().append("impersonate-group", HeaderValue::try_from(group)?);
    }
    if let Some(RequestObject(object)) = request.extensions_mut().remove() {
        *request.body_mut() = object.to_json().into();
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, StreamBody};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn switch_ends_local_watches_and_sends_the_identity_and_the_object_to_the_remote_server() {
        let endless = tower::service_fn(|_: Request<Body>| async {
            let frames = futures::stream::pending::<Result<http_body::Frame<Bytes>, BoxError>>();
            Ok::<_, BoxError>(Response::new(StreamBody::new(frames)))
        });
        let fallback = Fallback::default();
        let client =
            fallback.client(endless, UserInfo::authenticated("system:node:a", &["system:nodes"]), None);
        let mut watch = client.send(Request::new(Body::empty())).await.unwrap().into_body();

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        fallback.set(Some(Servers::new(kube::Config::new(url.parse().unwrap())).unwrap()));
        assert!(watch.frame().await.unwrap().is_err());
        let serve = async {
            let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
            while !request.ends_with(b"}") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").await.unwrap();
            String::from_utf8(request).unwrap()
        };
        let (post, object) =
            (Request::post("/a").body(Vec::new()).unwrap(), isopod_api::json!({"kind": "Lease"}));
        let (request, reply) = tokio::join!(serve, crate::write::send(&client, post, Some(object)));
        assert!(matches!(reply, Ok(crate::write::Reply::Text(text)) if text == "{}"));
        for part in
            ["impersonate-user: system:node:a", "impersonate-group: system:nodes", r#"{"kind":"Lease"}"#]
        {
            assert!(request.contains(part), "{part} is not in {request}");
        }
    }
}
