//! The procedures for three servers with a virtual IP, and an agent.

use super::{Database, IMPORT, Machine, STATUS, TIMEOUT, join_agent, page, run_with_image};
use crate::sandbox;
use anyhow::{Context, Result, ensure};
use isopod_kv::alarm_request::AlarmAction;
use isopod_kv::grpc::method::ALARM;
use isopod_kv::{AlarmRequest, AlarmType};
use isopod_testkit::{Lan, until};
use prost::Message;

const VIP: &str = "192.168.77.100";

fn cluster(lan: &mut Lan) -> Result<([Machine; 4], Database)> {
    let mut boot = |name| Machine::boot(lan, name);
    let machines = [boot("node-1")?, boot("node-2")?, boot("node-3")?, boot("node-4")?];
    let [first, second, third, agent] = &machines;
    first.run(&format!("{IMPORT}; isopod up --cluster-init --api-vip {VIP}"))?;
    let token = first.last_line("isopod token create")?;
    for server in [second, third] {
        server
            .run(&format!("{IMPORT}; isopod up --server {} --token {token} --api-vip {VIP}", first.url()))?;
    }
    join_agent(agent, first)?;
    let database = Database::fill(first, 4)?;
    Ok((machines, database))
}

/// Checks that all three servers are members, and serve the virtual IP.
fn check_all_members_serve(servers: [&Machine; 3]) -> Result<()> {
    servers.iter().try_for_each(|server| {
        until("three members with a virtual IP", TIMEOUT, || {
            let status = server.run(STATUS)?;
            ensure!(status.contains("members     3 of 3") && !status.contains("--api-vip"), "{status}");
            server
                .run(&format!("kubectl --server https://{VIP}:6443 --request-timeout 5s get nodes"))
                .map(drop)
        })
    })
}

#[test]
fn a_restore_and_a_recovery_from_quorum_loss_keep_every_servers_volumes() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let ([first, second, third, agent], database) = cluster(&mut lan)?;
    let name = first.last_line("isopod snapshot save")?;
    let [stop, restore, create_token, rejoin, _verify] = page::commands("restore-ha-snapshot.md", "Steps")?;
    [&first, &second, &third].iter().try_for_each(|server| server.run(&stop).map(drop))?;
    first.run(&restore.replace("NAME", &name))?;
    let token = first.last_line(&create_token)?;
    for server in [&second, &third] {
        server.run(&page::joining(&rejoin, &first.url(), &token))?;
    }
    database.verify("a restore", &[&first, &second, &third, &agent])?;
    check_all_members_serve([&first, &second, &third])?;

    // Two servers lose their network, and come back with their old store when the third has been rebuilt.
    [&first, &second].iter().try_for_each(|server| lan.set_connected(&server.host, false))?;
    let [save, restore, create_token, rejoin, _verify] = page::commands("recover-quorum.md", "Steps")?;
    let name = third.last_line(&save)?;
    third.run(&restore.replace("NAME", &name))?;
    let token = third.last_line(&create_token)?;
    for server in [&first, &second] {
        lan.set_connected(&server.host, true)?;
        server.run(&page::joining(&rejoin, &third.url(), &token))?;
    }
    database.verify("quorum loss", &[&third, &first, &second, &agent])?;
    check_all_members_serve([&first, &second, &third])
}

#[test]
fn servers_are_rejoined_and_replaced_with_their_volumes() -> Result<()> {
    sandbox!();
    let (mut lan, shelf) = (Lan::new()?, tempfile::tempdir()?);
    let ([first, second, third, agent], database) = cluster(&mut lan)?;
    let [create_token, rejoin, _verify] = page::commands("rejoin-server.md", "Steps")?;
    let token = first.last_line(&create_token)?;
    let refused = second.try_run(&page::joining(&rejoin, &second.url(), &token))?;
    ensure!(!refused.ok && refused.err.contains("this server itself"), "{refused:?}");
    second.run("isopod down; rm -r /var/lib/isopod/etcd")?;
    second.run(&page::joining(&rejoin, &format!("https://{VIP}:6443"), &token))?;
    database.verify("a rejoin", &[&first, &second, &third, &agent])?;

    let damage = "dd if=/dev/urandom of=$(ls /var/lib/isopod/etcd/wal-* | head -n 1) bs=4k count=2 seek=1 conv=notrunc";
    let refused = third.try_run(&format!("isopod down; {damage}; isopod up"))?;
    ensure!(!refused.ok && refused.err.contains("nothing was changed: run `isopod rejoin"), "{refused:?}");
    third.run(&page::joining(&rejoin, &first.url(), &token))?;
    database.verify("a corrupt WAL", &[&first, &second, &third, &agent])?;

    let repository = shelf.path().join("repository").display().to_string();
    let as_here = |commands: &str| commands.replace("/mnt/backups", &repository);
    let [passphrase, create, _schedule, _verify] = page::commands("back-up-cluster.md", "Steps")?;
    let said = first.run(&as_here(&[passphrase, create].concat()))?;
    ensure!(said.contains("has 4 of 4 volumes"), "{said}");

    let new = Machine::boot(&mut lan, "replacement")?;
    lan.set_connected(&third.host, false)?;
    drop(third);
    let [remove, create_token, join, list, restore, _verify] = page::commands("replace-machine.md", "Steps")?;
    let said = until("the member is removed", TIMEOUT, || first.run(&remove))?;
    ensure!(said.contains("Keep its Node if any machine will join as node-3"), "{said}");
    let token = until("a token is created", TIMEOUT, || first.last_line(&create_token))?;
    run_with_image(&new, &page::joining(&join, &first.url(), &token))?;
    let newest = first.last_line(&as_here(&list))?;
    let name = newest.split_whitespace().next().context("no backup is listed")?;
    let said = first.run(&as_here(&restore.replace("NAME", name)))?;
    // The volumes of the other nodes are left alone.
    let claim = database.claim_on("node-3")?;
    ensure!(said.lines().count() == 1 && said.starts_with(&claim) && said.contains(" on node-3"), "{said}");
    database.verify("a replacement", &[&first, &second, &new, &agent])?;

    // It was started without the virtual IP, and says so.
    let status = new.run(STATUS)?;
    ensure!(status.contains(&format!("restart this server with --api-vip {VIP}")), "{status}");
    new.run(&format!("isopod down; isopod up --api-vip {VIP}"))?;
    check_all_members_serve([&first, &second, &new])
}

/// Raises a CORRUPT alarm, as a failed corruption check does. `member` is a row of `isopod member list`.
fn raise_corruption_alarm(server: &Machine, member: &str) -> Result<()> {
    let member_id = u64::from_str_radix(member.split_whitespace().nth(1).context("no ID")?, 16)?;
    let request =
        AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm: AlarmType::Corrupt as i32 };
    let message = request.encode_to_vec();
    std::fs::write(server.path("alarm"), [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat())?;
    server
        .run(&format!(
            "cd /var/lib/isopod/pki; curl -sSfo /dev/null --http2 --cacert etcd/ca.crt --cert apiserver-etcd-client.crt \
             --key apiserver-etcd-client.key -H content-type:application/grpc --data-binary @\"$HOME/alarm\" \
             https://127.0.0.1:2379{ALARM}"
        ))
        .map(drop)
}

/// Waits until the status of a server has a problem with this text.
fn wait_for_problem(server: &Machine, text: &str) -> Result<()> {
    until("the status has the problem", TIMEOUT, || {
        let status = server.try_run(STATUS)?;
        ensure!(!status.ok && status.out.contains(text), "{status:?}");
        Ok(())
    })
}

#[test]
fn the_advice_for_a_cut_off_or_diverged_server_keeps_the_other_servers_writes() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let ([first, second, third, agent], mut database) = cluster(&mut lan)?;
    lan.set_connected(&third.host, false)?;
    wait_for_problem(
        &third,
        "shows quorum on another server, only this one is cut off, so repair its network",
    )?;
    let refused = third.try_run("isopod member remove node-1")?;
    ensure!(!refused.ok && refused.err.contains("if this server is cut off, use another"), "{refused:?}");
    wait_for_problem(&first, "(node-3): start them or repair their network")?;
    ensure!(first.try_run(STATUS)?.out.contains("2 of 3 healthy, quorum"));
    first.run("kubectl create configmap meanwhile")?;
    lan.set_connected(&third.host, true)?;
    check_all_members_serve([&first, &second, &third])?;

    raise_corruption_alarm(&first, &first.last_line("isopod member list")?)?;
    wait_for_problem(
        &first,
        "run `isopod member remove node-3` on another server, and then follow docs/rejoin-server.md",
    )?;
    let said = first.run("isopod member remove node-3")?;
    ensure!(said.contains("run `isopod rejoin` on it and then `isopod volume move --from node-3`"), "{said}");
    let [create_token, rejoin, _verify] = page::commands("rejoin-server.md", "Steps")?;
    let token = until("a token is created", TIMEOUT, || first.last_line(&create_token))?;
    third.run(&page::joining(&rejoin, &first.url(), &token))?;
    database.verify("a CORRUPT alarm", &[&first, &second, &third, &agent])?;
    third.run("kubectl get configmap meanwhile")?;
    check_all_members_serve([&first, &second, &third])?;

    // The rest of the advice of `member remove`.
    let spare = Machine::boot(&mut lan, "node-5")?;
    join_agent(&spare, &first)?;
    first.run("isopod volume move --from node-3; kubectl delete node node-3")?;
    database
        .replicas
        .iter_mut()
        .filter(|(node, _)| node == "node-3")
        .for_each(|(node, _)| *node = "node-5".into());
    database.verify("a removal", &[&first, &second, &agent, &spare])
}
