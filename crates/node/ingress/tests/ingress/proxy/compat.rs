//! Gives the same bytes of clients and backends to the proxy and to nginx, which is set up as ingress-nginx sets it up.
//!
//! The proxy is stricter on purpose. A path with dot segments gets 400 and a fragment is not forwarded, since a backend
//! could resolve them to a path that no rule exposes. Unlike nginx 1.22, it refuses a bare LF in chunked encoding, a
//! misspelt `Content-Length` or `Transfer-Encoding`, an invalid length of a response, and a chunked HTTP/1.0 response:
//! two parsers could disagree on where such a message ends, which allows request smuggling. Control characters in a
//! request's header values and HTTP/0.9 get 400, since backends disagree on where such a header or request ends.

use super::sloppy::{Origin, cases};
use std::path::Path;
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};

/// `scripts/install-deps compat` unpacks it.
const NGINX: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/tools/nginx/usr/sbin/nginx");

/// nginx listens on a Unix socket, so the client's address and port are spelt out.
const CONFIG: &str = r#"
daemon off; master_process off; pid nginx.pid; error_log stderr crit;
events {}
http {
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    map $http_upgrade $hop { default upgrade; "" ""; }
    map $http_x_request_id $id { default $http_x_request_id; "" $request_id; }
    server {
        listen unix:SOCKET;
        location / {
            proxy_pass http://ORIGIN;
            proxy_http_version 1.1; proxy_buffering off; proxy_redirect off; absolute_redirect off;
            proxy_set_header Host $http_host;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection $hop;
            proxy_set_header X-Request-ID $id;
            proxy_set_header X-Real-IP 127.0.0.1;
            proxy_set_header X-Forwarded-For 127.0.0.1;
            proxy_set_header X-Forwarded-Host $http_host;
            proxy_set_header X-Forwarded-Port 80;
            proxy_set_header X-Forwarded-Proto $scheme;
            proxy_set_header X-Forwarded-Scheme $scheme;
            proxy_set_header X-Scheme $scheme;
            proxy_set_header Proxy "";
        }
    }
}
"#;

async fn connect(socket: &Path) -> UnixStream {
    let connected = async {
        loop {
            match UnixStream::connect(socket).await {
                Ok(stream) => return stream,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), connected).await.expect("nginx listens")
}

#[tokio::test]
async fn backends_and_clients_get_what_they_get_from_nginx() {
    let (origin, directory) = (Origin::start().await, tempfile::tempdir().unwrap());
    let socket = directory.path().join("socket");
    let config = CONFIG.replace("SOCKET", socket.to_str().unwrap()).replace("ORIGIN", &origin.at.to_string());
    std::fs::write(directory.path().join("nginx.conf"), config).unwrap();
    let mut nginx = tokio::process::Command::new(NGINX);
    nginx.arg("-p").arg(directory.path()).args(["-c", "nginx.conf"]).kill_on_drop(true);
    let _nginx = nginx.spawn().expect("nginx, from scripts/install-deps compat");
    let proxy = origin.proxy().await;
    let mut differences = Vec::new();
    for case in cases() {
        let theirs = origin.exchange(connect(&socket).await, &case).await;
        let ours = origin.exchange(TcpStream::connect(proxy.at).await.unwrap(), &case).await;
        if ours != theirs {
            differences.push(format!("{:?}\n  nginx:  {theirs:?}\n  isopod: {ours:?}", case.request));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
