//! Shared fixtures for the authentication tests.

use std::collections::HashMap;

use async_trait::async_trait;
use isopod_api::Value;
use isopod_api::status::Status;
use jiff::Timestamp;

use crate::objects::Objects;

/// A fresh PKI and its creation time. Its directory is deleted on return.
pub(crate) fn pki() -> (isopod_pki::Pki, Timestamp) {
    let directory = tempfile::tempdir().expect("temporary directory");
    let now: Timestamp = "2026-05-01T00:00:00Z".parse().expect("a timestamp");
    let config = isopod_pki::Config {
        directory: directory.path().to_owned(),
        node_name: "node-1".into(),
        server_names: Vec::new(),
        node_addresses: Vec::new(),
        service_address: [10, 43, 0, 1].into(),
        cluster_domain: "cluster.local".into(),
    };
    (isopod_pki::ensure(&config, now).expect("keys"), now)
}

/// Request parts with these headers.
pub(crate) fn parts(headers: &[(&str, &str)]) -> http::request::Parts {
    let mut request = http::Request::builder();
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(()).expect("valid request").into_parts().0
}

/// A fixed set of objects.
#[derive(Default)]
pub(crate) struct Fixed {
    objects: HashMap<(String, String, String), Value>,
    lists_fail: bool,
}

impl Fixed {
    pub(crate) fn new(objects: &[(&str, &str, &str, Value)]) -> Self {
        let mut fixed = Self::default();
        for (resource, namespace, name, object) in objects {
            fixed.set(resource, namespace, name, Some(object.clone()));
        }
        fixed
    }

    /// Objects that cannot be listed.
    pub(crate) fn unreadable() -> Self {
        Self { lists_fail: true, ..Self::default() }
    }

    pub(crate) fn set(&mut self, resource: &str, namespace: &str, name: &str, object: Option<Value>) {
        let key = (resource.to_owned(), namespace.to_owned(), name.to_owned());
        match object {
            Some(object) => self.objects.insert(key, object),
            None => self.objects.remove(&key),
        };
    }
}

#[async_trait]
impl Objects for Fixed {
    async fn get(
        &self,
        _group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status> {
        Ok(self.objects.get(&(resource.to_owned(), namespace.to_owned(), name.to_owned())).cloned())
    }

    async fn get_latest(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status> {
        self.get(group, resource, namespace, name).await
    }

    async fn list(&self, _group: &str, resource: &str, namespace: &str) -> Result<Vec<Value>, Status> {
        if self.lists_fail {
            return Err(Status::internal("the store is unavailable"));
        }
        let chosen = self
            .objects
            .iter()
            .filter(|((r, ns, _), _)| r == resource && (namespace.is_empty() || ns == namespace));
        Ok(chosen.map(|(_, object)| object.clone()).collect())
    }

    async fn list_latest(&self, group: &str, resource: &str) -> Result<Vec<Value>, Status> {
        self.list(group, resource, "").await
    }

    async fn revision(&self, _group: &str, _resource: &str) -> Result<i64, Status> {
        Ok(1)
    }

    async fn create(
        &self,
        _group: &str,
        _resource: &str,
        _namespace: &str,
        _object: Value,
    ) -> Result<Value, Status> {
        Err(Status::internal("fixed objects"))
    }

    async fn update(
        &self,
        _group: &str,
        _resource: &str,
        _namespace: &str,
        _name: &str,
        _change: &mut (dyn FnMut(Value) -> Result<Option<Value>, Status> + Send),
    ) -> Result<Value, Status> {
        Err(Status::internal("fixed objects"))
    }

    async fn delete(&self, _: &str, _: &str, _: &str, _: &str) -> Result<(), Status> {
        Err(Status::internal("fixed objects"))
    }
}

/// A server named `peer` with a CA of its own, which requires a client certificate of that CA.
pub(crate) struct Peer {
    ca_pem: String,
    leaf: isopod_pki::Leaf,
}

impl Peer {
    pub(crate) fn new() -> Self {
        let mut parameters = rcgen::CertificateParams::default();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let ca_pem = parameters.self_signed(&key).unwrap().pem();
        let nowhere = std::path::Path::new("");
        let ca =
            isopod_pki::Authority::from_pem((nowhere, &ca_pem), (nowhere, &key.serialize_pem())).unwrap();
        let mut identity = isopod_pki::Identity::server("peer", ["peer".to_owned()], []);
        identity.client = true;
        let leaf = ca.issue(&identity, std::time::Duration::from_secs(3600), jiff::Timestamp::now()).unwrap();
        Self { ca_pem, leaf }
    }

    /// Writes the files `ca`, `crt` and `key` that its clients need.
    pub(crate) fn write(&self, directory: &std::path::Path) {
        for (name, pem) in
            [("ca", &self.ca_pem), ("crt", &self.leaf.certificate_pem), ("key", &self.leaf.key_pem)]
        {
            std::fs::write(directory.join(name), pem).unwrap();
        }
    }

    /// The connection, if the handshake succeeds.
    pub(crate) async fn accept(
        &self,
        stream: tokio::io::DuplexStream,
    ) -> Option<tokio_rustls::server::TlsStream<tokio::io::DuplexStream>> {
        use isopod_pki::tls::{Clients, ServingCertificate, server_config};
        let clients = Clients::Required { ca_pem: self.ca_pem.clone() };
        let tls = server_config(ServingCertificate::new(&self.leaf).unwrap(), &clients, &[]).unwrap();
        tokio_rustls::TlsAcceptor::from(tls).accept(stream).await.ok()
    }
}
