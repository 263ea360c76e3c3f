//! What it takes for a started cluster to be usable, as conditions to poll. Each fails with what is still missing.

use anyhow::{Context, Result, bail, ensure};
use isopod_api::Value;
use isopod_api::names::url_segment;
use isopod_api::view::View;
use isopod_api::view::coordination::Lease;
use isopod_api::view::core::{Node, NodeCondition};
use isopod_installation::admin;
use isopod_local_cluster::Name;
use jiff::Timestamp;

/// The port of cluster DNS and its fallback, as `/proc/net/udp` writes them.
const DNS_PORTS: [&str; 2] = [":0035", ":2745"];

/// The API server is ready.
pub(super) async fn api(client: &isopod_client::Client) -> Result<()> {
    let text = admin::text_of(client, "/readyz").await?;
    let first_failure = text.lines().find_map(|line| line.strip_prefix("[-]"));
    ensure!(text.trim() == "ok", "/readyz: {}", first_failure.unwrap_or(text.trim()));
    Ok(())
}

/// The object at this path exists.
pub(super) async fn object(client: &isopod_client::Client, path: &str) -> Result<Value> {
    let text = client.request_text(http::Request::get(path).body(Vec::new())?).await?;
    Ok(serde_json::from_str(&text)?)
}

/// The node has registered.
pub(super) async fn registered(client: &isopod_client::Client, name: &Name) -> Result<Value> {
    object(client, &format!("/api/v1/nodes/{}", url_segment(&name.to_string()))).await
}

/// The node is Ready. That condition outlives a stop, so a node that ran before must also have renewed its lease since
/// it was `restarted`.
pub(super) async fn node(
    client: &isopod_client::Client,
    name: &Name,
    restarted: Option<Timestamp>,
) -> Result<()> {
    if let Some(restarted) = restarted {
        let path = format!(
            "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}",
            url_segment(&name.to_string())
        );
        let lease = object(client, &path).await?;
        let renewed = Lease::of(&lease).spec().renew_time().get();
        ensure!(renewed >= Some(restarted), "its kubelet has not renewed its lease");
    }
    check_condition(&registered(client, name).await?)
}

/// The API server reaches the node's kubelet and trusts its certificate, as logs and exec require.
pub(super) async fn kubelet(client: &isopod_client::Client, name: &Name) -> Result<()> {
    let request =
        http::Request::get(format!("/api/v1/nodes/{}/proxy/healthz/ping", url_segment(&name.to_string())))
            .body(Vec::new())?;
    Ok(client.request_text(request).await.map(drop)?)
}

/// The last of `count` simulated nodes is Ready, and so are the others.
pub(super) async fn fake_nodes(client: &isopod_client::Client, count: u32) -> Result<()> {
    check_condition(
        &object(client, &format!("/api/v1/nodes/{}", url_segment(&format!("fake-node-{}", count - 1))))
            .await?,
    )?;
    let list = object(client, "/api/v1/nodes?labelSelector=type%3Dkwok").await?;
    let nodes = list["items"].as_array().into_iter().flatten();
    let ready = nodes.filter(|node| check_condition(node).is_ok()).count();
    ensure!(ready >= count as usize, "{ready} of {count} are Ready");
    Ok(())
}

/// Cluster DNS answers on the node with this init process. It opens its socket when it has loaded the Services.
pub(super) fn dns(pid: Option<i32>) -> Result<()> {
    let path = format!("/proc/{}/net/udp", pid.context("the node is restarting")?);
    let sockets = std::fs::read_to_string(&path).with_context(|| format!("failed to read {path}"))?;
    ensure!(has_dns_socket(&sockets), "it is not listening");
    Ok(())
}

fn has_dns_socket(sockets: &str) -> bool {
    let mut local_addresses = sockets.lines().filter_map(|line| line.split_whitespace().nth(1));
    local_addresses.any(|address| DNS_PORTS.iter().any(|port| address.ends_with(port)))
}

fn check_condition(node: &Value) -> Result<()> {
    let mut conditions = Node::of(node).status().conditions().iter();
    let ready = conditions.find(|condition| condition.type_() == "Ready").context("it has no status")?;
    if ready.status() != "True" {
        bail!("{}", ready.field(NodeCondition::MESSAGE).get().unwrap_or("it is not Ready"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outgoing_dns_query_is_not_mistaken_for_a_listener() {
        let header = "   sl  local_address rem_address   st\n";
        assert!(has_dns_socket(&format!("{header}  1: 01002A0A:0035 00000000:0000 07\n")));
        assert!(!has_dns_socket(&format!("{header}  1: 0A00280A:9C40 0100280A:0035 01\n")));
    }
}
