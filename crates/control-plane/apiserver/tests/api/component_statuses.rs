//! `kubectl get componentstatuses`.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::net::SocketAddr;
use std::sync::Arc;

use crate::support::memory_store::MemoryStore;
use crate::support::{Caller, config, server, server_of};
use isopod_api::{Value, json};
use isopod_apiserver::Controllers;
use isopod_pki::tls::{Clients, ServingCertificate};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// A component that gives one answer over TLS, with a certificate that nobody signed.
async fn component(answer: &'static str) -> SocketAddr {
    let identity = isopod_pki::Identity::server("localhost", ["localhost".to_owned()], []);
    let now = isopod_client::Clock::now(&isopod_client::SystemClock);
    let leaf = isopod_pki::Leaf::self_signed(&identity, std::time::Duration::from_secs(3600), now).unwrap();
    let certificate = ServingCertificate::new(&leaf).unwrap();
    let tls = isopod_pki::tls::server_config(certificate, &Clients::Anonymous, &["http/1.1"]).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = tokio_rustls::TlsAcceptor::from(Arc::clone(&tls)).accept(stream).await.unwrap();
            let mut request = [0; 1024];
            let length = stream.read(&mut request).await.unwrap();
            assert!(request[..length].starts_with(b"GET /healthz HTTP/1.1\r\n"));
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
        }
    });
    address
}

fn statuses(list: &Value) -> Vec<[&str; 3]> {
    let items = list["items"].as_array().unwrap().iter();
    items
        .map(|item| {
            let condition = &item["conditions"][0];
            [&item["metadata"]["name"], &condition["status"], &condition["message"]]
                .map(|v| v.as_str().unwrap())
        })
        .collect()
}

const LIST: &str = "/api/v1/componentstatuses";

#[tokio::test]
async fn in_process_components_are_reported_healthy() {
    let server = server().await;
    let caller = Caller::new(&server);
    let list = caller.get(LIST).await;
    let well = ["scheduler", "controller-manager", "etcd-0"].map(|name| [name, "True", "ok"]);
    assert_eq!(statuses(&list.body), well);
    assert!(list.headers["warning"].to_str().unwrap().contains("deprecated"));
    let one = caller.get(&format!("{LIST}?fieldSelector=metadata.name%3Detcd-0")).await;
    assert_eq!(statuses(&one.body), [["etcd-0", "True", "ok"]]);
    assert_eq!(caller.get(&format!("{LIST}/scheduler")).await.body["conditions"][0]["type"], "Healthy");
    assert_eq!(caller.get(&format!("{LIST}/proxy")).await.code, 404);
    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let rows = caller.send("GET", LIST, &table, vec![]).await.body;
    assert_eq!(rows["rows"][2]["cells"], json!(["etcd-0", "Healthy", "ok", ""]));
    server.stop();
}

#[tokio::test]
async fn separate_components_are_probed_at_healthz() {
    let mut config = config();
    config.controllers = Controllers::Apart {
        scheduler: component("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await,
        controller_manager: component(
            "HTTP/1.1 500 Internal Server Error\r\ncontent-length: 16\r\n\r\nleader: lost it\n",
        )
        .await,
    };
    let Controllers::Apart { controller_manager, .. } = config.controllers else { unreachable!() };
    let server = server_of(config, MemoryStore::new(), |_| {}).await;
    let list = Caller::new(&server).get(LIST).await.body;
    let ill = format!("Get \"https://{controller_manager}/healthz\": leader: lost it");
    assert_eq!(
        statuses(&list),
        [["scheduler", "True", "ok"], ["controller-manager", "False", &ill], ["etcd-0", "True", "ok"]]
    );
    server.stop();
}
