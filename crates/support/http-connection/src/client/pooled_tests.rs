//! Connection reuse, proxies, TLS and limits of a [`Client`], against scripted servers on loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use isopod_pki::tls::{Clients, ServerTrust, ServingCertificate, server_config};
use isopod_pki::x509::Roots;
use isopod_pki::{Identity, Leaf};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::{Client, Error, ErrorKind, Proxies, Request, Settings};

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Responds to a request without a body, and returns it.
async fn answer(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), response: &str) -> String {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(response.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    String::from_utf8(request).unwrap()
}

async fn get(client: &Client, url: &str) -> Result<String, Error> {
    let mut response = client.follow(Request::new(Method::GET, url.parse().unwrap())).await?;
    Ok(String::from_utf8_lossy(&response.bytes(100).await?).into_owned())
}

/// A server whose certificate is for `r.test` and 127.0.0.1, and the settings that trust it.
fn tls() -> (TlsAcceptor, Settings) {
    let identity = Identity::server("r", ["r.test".to_owned()], [[127, 0, 0, 1].into()]);
    let leaf = Leaf::self_signed(&identity, Duration::from_secs(3600), jiff::Timestamp::now()).unwrap();
    let server = server_config(ServingCertificate::new(&leaf).unwrap(), &Clients::Anonymous, &[]).unwrap();
    let client = ServerTrust::new(Roots::from_pem(leaf.certificate_pem.as_bytes())).client_config(None, &[]);
    (TlsAcceptor::from(server), Settings { tls: Some(Arc::new(client)), ..Settings::default() })
}

fn through(proxy: &str, settings: Settings) -> Client {
    let proxies = Proxies::read(|name| (name == "ALL_PROXY").then(|| proxy.to_owned()));
    Client::new(Settings { proxies, ..settings })
}

#[tokio::test]
async fn a_later_response_on_a_connection_is_repaired_too() {
    let (listener, address) = listen().await;
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let mut served = listener.accept().await.unwrap().0;
    let (mut sender, connection) = super::handshake_for_whole_requests(&mut stream).await.unwrap();
    let client = async move {
        for _ in 0..2 {
            sender.ready().await.unwrap();
            let request = http::Request::new(http_body_util::Empty::<bytes::Bytes>::new());
            assert_eq!(sender.send_request(request).await.unwrap().status(), 204);
        }
    };
    let server = async {
        answer(&mut served, "HTTP/1.1 204 No Content\r\n\r\n").await;
        answer(&mut served, "HTTP/1.2   204\n\n").await;
    };
    tokio::join!(connection, client, server).0.unwrap();
}

#[tokio::test]
async fn plain_http_goes_to_the_proxy_with_its_url_and_both_credentials() {
    let (listener, address) = listen().await;
    let client = through(&format!("http://u:p%40@{address}"), Settings::default());
    let proxy = async { answer(&mut listener.accept().await.unwrap().0, OK).await };
    let (body, request) = tokio::join!(get(&client, "http://a:b@r.test:81/c?d#e"), proxy);
    assert_eq!(body.unwrap(), "ok");
    assert!(request.starts_with("GET http://r.test:81/c?d HTTP/1.1\r\n"), "{request}");
    for header in ["Host: r.test:81", "Authorization: Basic YTpi", "Proxy-Authorization: Basic dTpwQA=="] {
        assert!(request.contains(&format!("\r\n{header}\r\n")), "{request}");
    }
}

#[tokio::test]
async fn https_is_tunneled_through_an_https_proxy_and_may_end_without_close_notify() {
    let ((listener, address), (acceptor, settings)) = (listen().await, tls());
    let client = through(&format!("https://u:p@{address}"), settings);
    let proxy = async {
        let mut outer = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
        let connect = answer(&mut outer, "HTTP/1.0  200\n\n").await;
        (connect, answer(&mut acceptor.accept(outer).await.unwrap(), "HTTP/1.0 200 OK\r\n\r\nok").await)
    };
    let (body, (connect, request)) = tokio::join!(get(&client, "https://r.test/a"), proxy);
    assert_eq!(body.unwrap(), "ok");
    assert_eq!(
        connect,
        "CONNECT r.test:443 HTTP/1.1\r\nHost: r.test:443\r\nProxy-Authorization: Basic dTpw\r\n\r\n"
    );
    assert!(request.starts_with("GET /a ") && !request.contains("Authorization"), "{request}");
}

#[tokio::test]
async fn an_error_names_the_proxy_without_its_password() {
    // A socket that is bound and does not listen refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    let client = through(&format!("http://user:secret@{address}"), Settings::default());
    let error = get(&client, "http://r.test/a").await.unwrap_err().to_string();
    let start = format!("failed to connect to http://r.test: through the proxy {address}: ");
    assert!(error.starts_with(&start) && !error.contains("secret"), "{error}");
}

#[tokio::test]
async fn a_socks_proxy_resolves_the_host_name() {
    let (listener, address) = listen().await;
    let client = through(&format!("socks5://{address}"), Settings::default());
    let proxy = async {
        let (mut stream, mut greeting, mut connect) = (listener.accept().await.unwrap().0, [0; 3], [0; 13]);
        stream.read_exact(&mut greeting).await.unwrap();
        stream.write_all(&[5, 0]).await.unwrap();
        stream.read_exact(&mut connect).await.unwrap();
        stream.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await.unwrap();
        (connect, answer(&mut stream, OK).await)
    };
    let (body, (connect, request)) = tokio::join!(get(&client, "http://r.test/a"), proxy);
    assert_eq!((body.unwrap().as_str(), &connect), ("ok", b"\x05\x01\0\x03\x06r.test\0\x50"));
    assert!(request.starts_with("GET /a "), "{request}");
}

#[tokio::test]
async fn an_https_only_client_is_not_redirected_to_http() {
    let ((listener, address), (acceptor, settings)) = (listen().await, tls());
    let client = Client::new(Settings { https_only: true, ..settings });
    let redirect = format!("HTTP/1.1 302 Found\r\nLocation: http://{address}/\r\n\r\n");
    let server = async {
        answer(&mut acceptor.accept(listener.accept().await.unwrap().0).await.unwrap(), &redirect).await
    };
    let url = format!("https://{address}");
    let error = tokio::join!(get(&client, &url), server).0.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Invalid, "{error}");
}

#[tokio::test]
async fn a_silent_server_times_out_and_the_error_has_no_query() {
    let (_listener, address) = listen().await;
    let client = Client::new(Settings { read_timeout: Duration::from_millis(10), ..Settings::default() });
    let error = get(&client, &format!("http://{address}/a?signature")).await.unwrap_err();
    assert_eq!(error.to_string(), format!("timed out waiting for http://{address}: no data for 10ms"));
}

/// Hands out one stream in memory.
#[derive(Debug)]
struct Prepared(parking_lot::Mutex<Option<tokio::io::DuplexStream>>);

impl super::Dialer for Prepared {
    fn dial<'a>(
        &'a self,
        _: &'a str,
    ) -> futures::future::BoxFuture<'a, Result<Box<dyn super::Stream>, tower::BoxError>> {
        Box::pin(async { Ok(Box::new(self.0.lock().take().unwrap()) as _) })
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_times_out_only_once_it_makes_no_progress() {
    for (pause_seconds, succeeds) in [(50, true), (70, false)] {
        let (near, mut far) = tokio::io::duplex(1000);
        let dialer = Some(Arc::new(Prepared(Some(near).into())) as _);
        let client =
            Client::new(Settings { dialer, read_timeout: Duration::from_secs(60), ..Settings::default() });
        tokio::spawn(async move {
            while far.read(&mut [0; 1000]).await.unwrap() == 1000 {
                tokio::time::sleep(Duration::from_secs(pause_seconds)).await;
            }
            far.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await
        });
        let request = Request::new(http::Method::PUT, "http://a.test/".parse().unwrap());
        let sent = client.send(Request { body: vec![0; 20_000].into(), ..request }).await;
        assert_eq!(sent.err().map(|error| error.kind), (!succeeds).then_some(ErrorKind::Timeout));
    }
}
