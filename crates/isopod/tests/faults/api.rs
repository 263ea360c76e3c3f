//! Requests from a host outside the cluster to each of the servers. Every request is a new connection of curl.

use crate::plan::node_name;
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Host, run};
use serde_json::Value;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, RwLock};

/// The administrator's client. Clones share the servers' addresses.
#[derive(Clone)]
pub(crate) struct Api {
    host: Host,
    pki: PathBuf,
    servers: Arc<RwLock<Vec<Ipv4Addr>>>,
}

impl Api {
    pub(crate) fn new(host: Host, pki: PathBuf, servers: Vec<Ipv4Addr>) -> Self {
        Self { host, pki, servers: Arc::new(RwLock::new(servers)) }
    }

    pub(crate) fn set_address(&self, server: usize, address: Ipv4Addr) {
        self.servers.write().expect("not poisoned")[server] = address;
    }

    fn curl(&self, server: usize, scheme: &str, port: u16, path: &str) -> Command {
        let address = self.servers.read().expect("not poisoned")[server];
        let mut curl = self.host.command("curl");
        curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "--connect-timeout", "2", "--max-time", "5"]);
        curl.arg(format!("{scheme}://{address}:{port}{path}"));
        curl
    }

    /// Sends a request, with a body in YAML, and returns the body of a successful response. PATCH is server-side apply.
    pub(crate) fn send(&self, server: usize, method: &str, path: &str, body: Option<&str>) -> Result<String> {
        let mut curl = self.curl(server, "https", 6443, path);
        for (flag, file) in [("--cacert", "serving-ca.crt"), ("--cert", "admin.crt"), ("--key", "admin.key")]
        {
            curl.arg(flag).arg(self.pki.join(file));
        }
        curl.args(["-X", method]);
        if body.is_some() {
            let subtype = if method == "PATCH" { "apply-patch+yaml" } else { "yaml" };
            curl.args(["-H", &format!("Content-Type: application/{subtype}"), "--data-binary", "@-"]);
        }
        finish(&mut curl, body).with_context(|| format!("{method} {path} at {}", node_name(server)))
    }

    /// Creates or updates an object. It can be repeated after a timeout.
    pub(crate) fn apply(&self, server: usize, path: &str, body: &str) -> Result<()> {
        self.send(server, "PATCH", &format!("{path}?fieldManager=faults"), Some(body)).map(drop)
    }

    pub(crate) fn get(&self, server: usize, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.send(server, "GET", path, None)?)?)
    }

    pub(crate) fn list(&self, server: usize, path: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.get(server, path)?["items"].take())?)
    }

    /// The page that the server's Ingress leads to.
    pub(crate) fn ingress(&self, server: usize) -> Result<String> {
        finish(&mut self.curl(server, "http", 80, "/"), None)
    }
}

fn finish(curl: &mut Command, input: Option<&str>) -> Result<String> {
    let finished = run(curl, input)?;
    ensure!(finished.ok, "{} {}", finished.err.trim(), finished.out.trim());
    Ok(finished.out)
}
