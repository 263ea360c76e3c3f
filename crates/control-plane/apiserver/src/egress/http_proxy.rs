//! The HTTP proxy of `HTTPS_PROXY` or of a kubeconfig's `proxy-url`, for webhooks that have a URL.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use isopod_http_connection::client::{Proxies, Url};
use percent_encoding::percent_decode_str;

use super::{DialError, Proxy, Stream, tcp};

/// How long an optional proxy is tried alone. One that cannot reach an internal host may be silent for a minute.
const HEAD_START: Duration = Duration::from_millis(500);

/// A proxy that is asked for a tunnel with CONNECT.
pub(crate) struct HttpProxy {
    proxy: Proxy,
    /// The header line with its credentials; empty without any.
    authorization: String,
    /// Whether a host that it does not reach is dialed directly.
    is_optional: bool,
}

impl std::fmt::Debug for HttpProxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.proxy.fmt(f)
    }
}

impl HttpProxy {
    /// `None` unless the URL is an `http://` one.
    pub(crate) fn new(url: &Url) -> Option<HttpProxy> {
        let host = url.host_str().filter(|_| url.scheme() == "http")?;
        let authorization = match url.username() {
            "" => String::new(),
            user => {
                let pair = format!("{user}:{}", url.password().unwrap_or_default());
                let pair: Vec<u8> = percent_decode_str(&pair).collect();
                format!("Proxy-Authorization: Basic {}\r\n", STANDARD.encode(pair))
            }
        };
        let proxy = Proxy::Tcp(format!("{host}:{}", url.port_or_known_default()?), None);
        Some(HttpProxy { proxy, authorization, is_optional: false })
    }

    /// The proxy that the environment names for an HTTPS server. Hosts whose `NO_PROXY` was written for registries
    /// alone keep reaching their webhooks, since the proxy is optional.
    pub(crate) fn of_environment(proxies: &Proxies, authority: &str) -> Option<HttpProxy> {
        let proxy = HttpProxy::new(&proxies.of(&format!("https://{authority}").parse().ok()?)?)?;
        Some(HttpProxy { is_optional: true, ..proxy })
    }

    /// Connects to `host:port`. If that fails in both ways, the error is the proxy's.
    pub(crate) async fn connect(&self, address: &str) -> Result<Box<dyn Stream>, DialError> {
        let mut proxied = std::pin::pin!(self.proxy.connect(address, &self.authorization));
        if !self.is_optional {
            return proxied.await;
        }
        let direct = async { tcp(address).await.map(|stream| Box::new(stream) as Box<dyn Stream>) };
        let mut direct = std::pin::pin!(direct);
        let refusal = match tokio::time::timeout(HEAD_START, &mut proxied).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error,
            Err(_) => tokio::select! {
                connected = &mut proxied => match connected {
                    Ok(stream) => return Ok(stream),
                    Err(error) => error,
                },
                connected = &mut direct => return match connected {
                    Ok(stream) => Ok(stream),
                    Err(_) => proxied.await,
                },
            },
        };
        direct.await.map_err(|_| refusal)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers one client with `response`, and returns what it sent.
    async fn answer(listener: &TcpListener, response: &str) -> String {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        String::from_utf8(request).unwrap()
    }

    #[tokio::test]
    async fn only_the_proxy_of_the_environment_is_bypassed_when_it_refuses() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let webhook = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = webhook.local_addr().unwrap().to_string();
        let url = format!("http://u:p%40@{}", listener.local_addr().unwrap());
        let proxies = Proxies::read(|name| (name == "HTTPS_PROXY").then(|| url.clone()));
        assert!(HttpProxy::of_environment(&proxies, &address).is_none(), "loopback is dialed directly");
        let optional = HttpProxy::of_environment(&proxies, "hook.test:443").unwrap();
        let required = HttpProxy::new(&url.parse().unwrap()).unwrap();
        for (proxy, response, is_connected) in [
            (&required, "HTTP/1.0  200 Established\n\n", true),
            (&required, "HTTP/1.1 403 Forbidden\r\n\r\n", false),
            (&optional, "HTTP/1.1 403 Forbidden\r\n\r\n", true),
        ] {
            let (connected, request) = tokio::join!(proxy.connect(&address), answer(&listener, response));
            assert_eq!(connected.is_ok(), is_connected, "{response}");
            assert!(request.ends_with("\r\nProxy-Authorization: Basic dTpwQA==\r\n\r\n"), "{request}");
        }
        // The proxy's port accepts the connection, and nobody answers.
        assert!(optional.connect(&address).await.is_ok());
    }
}
