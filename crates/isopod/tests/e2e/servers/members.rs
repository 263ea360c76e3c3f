//! Servers leave with `isopod member remove` or with their Node, and a rejoin that cannot work is refused.

use super::{Server, TIMEOUT, three_servers};
use crate::{binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, run, run_ok, until};

/// Waits for an event that says why the member of a deleted Node was kept.
fn wait_for_member_kept_event(server: &Server, reason: &str) -> Result<()> {
    until("the member is kept", TIMEOUT, || {
        let events = server.kubectl(&["get", "events", "-A", "--field-selector=reason=MemberNotRemoved"])?;
        ensure!(events.contains(reason), "{events}");
        Ok(())
    })
}

/// Waits until a server's Node is Ready, which takes a pod CIDR, and has its role.
fn wait_for_node(server: &Server) -> Result<()> {
    until("the Node is Ready and has its role", TIMEOUT, || {
        let row = server.kubectl(&["get", "node", server.name])?;
        ensure!(row.contains(" Ready ") && row.contains("control-plane"), "{row}");
        Ok(())
    })
}

/// Waits until a server's DNS has moved, without a restart, to the pod CIDR that its Node got when it was registered again.
fn wait_for_new_gateway(server: &Server) -> Result<()> {
    until("DNS answers at the new gateway", TIMEOUT, || {
        let log = std::fs::read_to_string(server.directory.join("log"))?;
        let (_, since) = log.rsplit_once("the pod CIDR changed").context("it has its first pod CIDR")?;
        ensure!(!since.contains("restarting"), "{since}");
        let cidr = server.kubectl(&["get", "node", server.name, "-ojsonpath={.spec.podCIDR}"])?;
        let (name, gateway) = ("kubernetes.default.svc.cluster.local.", cidr.replace(".0/24", ".1"));
        run_ok(
            server
                .host
                .command("busybox")
                .args(["timeout", "5", "busybox", "nslookup", "-type=a", name, &gateway]),
        )
    })
    .map(drop)
}

#[test]
fn the_deletion_of_a_servers_node_survives_a_restart_of_the_other_servers() -> Result<()> {
    sandbox!();
    let (_cluster, [mut first, mut second, mut third]) = three_servers(&[], None)?;
    [&first, &second, &third].into_iter().try_for_each(wait_for_node)?;
    third.kill();
    first.wait_for_write("after-the-election")?;
    // A Node from the second of the deletion could have been registered again.
    let created = first.kubectl(&["get", "node/node-2", "-ojsonpath={.metadata.creationTimestamp}"])?;
    let created = created.parse::<jiff::Timestamp>()?.as_second();
    isopod_testkit::eventually("the next second", TIMEOUT, || jiff::Timestamp::now().as_second() > created)?;
    first.kubectl(&["delete", "--wait=false", "node", "node-3"])?;
    until("both have seen the deletion", TIMEOUT, || {
        let has_seen = |server: &&Server| server.directory.join("data/deleted-servers.json").exists();
        ensure!(
            [&first, &second].iter().all(has_seen)
                || !run_ok(first.isopod("member").arg("list"))?.contains("node-3")
        );
        Ok(())
    })?;
    first.kill();
    second.kill();
    first.launch(&[])?;
    second.launch(&[])?;
    first.wait_for_members("node-1=healthy node-2=healthy")
}

#[test]
fn deleting_all_nodes_keeps_the_members_and_says_why() -> Result<()> {
    sandbox!();
    let (_cluster, servers) = three_servers(&[], None)?;
    servers.iter().try_for_each(wait_for_node)?;
    servers[0].kubectl(&["delete", "nodes", "--all"])?;
    wait_for_member_kept_event(&servers[0], "deleted at once")?;
    servers.iter().try_for_each(wait_for_new_gateway)?;
    servers[0].wait_for_members("node-1=healthy node-2=healthy node-3=healthy")
}

#[test]
fn servers_are_removed_and_replaced_without_losing_quorum() -> Result<()> {
    sandbox!();
    let (_cluster, [mut first, second, mut third]) = three_servers(&[], None)?;
    [&first, &second, &third].into_iter().try_for_each(wait_for_node)?;
    // The garbage collector deletes the Node, but the permission to patch one is not enough to remove a member.
    let owner = r#"{"metadata": {"ownerReferences":
        [{"apiVersion": "v1", "kind": "Namespace", "name": "gone", "uid": "0"}]}}"#;
    first.kubectl(&["patch", "node/node-1", "--type=merge", "--patch", owner])?;
    let refusal = |server: &Server, name: &str| -> Result<String> {
        let finished = run(server.isopod("member").args(["remove", name]), None)?;
        ensure!(!finished.ok, "{finished:?}");
        Ok(finished.err)
    };
    let said = refusal(&first, "node-9")?;
    ensure!(said.contains("the members are node-1, node-2, node-3"), "{said}");

    wait_for_member_kept_event(&first, "garbage collector")?;
    wait_for_new_gateway(&first)?;

    // With one server down, no other may go.
    third.kill();
    first.wait_for_members("node-1=healthy node-2=healthy node-3=unreachable")?;
    let said = refusal(&first, "node-2")?;
    ensure!(said.contains("would lose quorum") && said.contains("node-3"), "{said}");
    first.kubectl(&["delete", "node", "node-2"])?;
    wait_for_member_kept_event(&first, "would lose quorum")?;
    wait_for_new_gateway(&second)?;
    first.wait_for_members("node-1=healthy node-2=healthy node-3=unreachable")?;

    // The third has lost its data, and must be removed before it joins again.
    std::fs::remove_dir_all(third.directory.join("data/etcd"))?;
    for flags in [&[][..], &["--cluster-init"]] {
        let said = third.refused_start(flags)?;
        ensure!(said.contains("has no data: run `isopod rejoin"), "{said}");
    }
    let (url, token) = (first.url(), first.token()?);
    let join = ["--server", &url, "--token", &token];
    let said = third.refused_start(&join)?;
    ensure!(said.contains("run `isopod member remove node-3`") && !said.contains("snapshot"), "{said}");
    run_ok(second.isopod("member").args(["remove", "node-3"]))?;
    third.launch(&join)?;
    third.wait_ready()?;
    first.wait_for_members("node-1=healthy node-2=healthy node-3=healthy")?;

    // A lost server goes with its Node, and learns of that when it returns.
    third.kill();
    second.kubectl(&["delete", "node", "node-3"])?;
    second.wait_for_members("node-1=healthy node-2=healthy")?;
    let said = third.refused_start(&[])?;
    ensure!(said.contains("was removed from its cluster: to join again with its volumes"), "{said}");

    // So does a running one, even the leader.
    wait_for_node(&first)?;
    second.kubectl(&["delete", "node", "node-1"])?;
    second.wait_for_members("node-2=healthy").with_context(|| first.log_tail())?;
    first.wait_for_exit()?;
    let said = first.refused_start(&[])?;
    ensure!(said.starts_with("exit status: 78: ") && said.contains("was removed from its cluster"), "{said}");
    second.kubectl(&["create", "configmap", "alone"])?;
    let said = refusal(&second, "node-2")?;
    ensure!(said.contains("only voting member"), "{said}");
    Ok(())
}

#[test]
fn a_server_token_from_before_a_conversion_to_dual_stack_admits_only_the_new_cidrs() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let (mut first, mut second) =
        (Server::new(&mut cluster, "node-1")?, Server::new(&mut cluster, "node-2")?);
    first.launch(&["--cluster-init"])?;
    first.wait_ready()?;
    let (url, token) = (first.url(), first.token()?);
    let bundles = ["get", "secrets", "-n=kube-system", "--field-selector=type=isopod.dev/join", "-o=yaml"];
    let before = first.kubectl(&bundles)?;
    first.terminate()?;
    let cidrs =
        ["--cluster-cidr=10.42.0.0/16,fd42::/48", "--service-cluster-ip-range=10.43.0.0/16,fd43::/108"];
    first.launch(&cidrs)?;
    until("the token's bundle changes", TIMEOUT, || {
        ensure!(first.kubectl(&bundles)? != before);
        Ok(())
    })?;
    let join = ["--server", &url, "--token", &token];
    let refusal = second.refused_start(&join)?;
    ensure!(refusal.contains("10.42.0.0/16 here and 10.42.0.0/16,fd42::/48 in the cluster"), "{refusal}");
    second.launch(&[&join[..], &cidrs].concat())?;
    first.wait_for_members("node-1=healthy node-2=healthy")
}
