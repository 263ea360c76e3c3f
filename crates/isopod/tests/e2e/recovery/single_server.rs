//! The procedures for one server and its agents.

use super::{Database, IMPORT, Machine, STATUS, TIMEOUT, join_agent, page, run_with_image};
use crate::sandbox;
use crate::steady_load::{self, SteadyLoad};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Lan, until};

/// A server with flags that no procedure repeats, and an agent.
fn cluster(lan: &mut Lan) -> Result<(Machine, Machine, Database)> {
    let (server, agent) = (Machine::boot(lan, "node-1")?, Machine::boot(lan, "node-2")?);
    server.run(&format!("{IMPORT}; isopod up --max-pods 77 --cluster-cidr 10.9.0.0/16"))?;
    join_agent(&agent, &server)?;
    let database = Database::fill(&server, 2)?;
    Ok((server, agent, database))
}

fn check_flags_are_kept(server: &Machine) -> Result<()> {
    let node = server.run("kubectl get node node-1 -o 'jsonpath={.status.capacity.pods} {.spec.podCIDR}'")?;
    ensure!(node == "77 10.9.0.0/24", "{node}");
    Ok(())
}

#[test]
fn restores_on_the_same_machine_keep_volumes_flags_and_agents() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let (server, agent, database) = cluster(&mut lan)?;
    let status = server.run(STATUS)?;
    ensure!(status.contains("snapshots   none yet, next in 11h"), "{status}");
    let name = server.last_line("isopod snapshot save")?;
    ensure!(server.run(STATUS)?.contains("snapshots   newest "));

    let [list, stop, restore, start, _verify] = page::commands("restore-snapshot.md", "Steps")?;
    let restore = [list, stop, restore, start].concat();
    let revision = || -> Result<u64> {
        Ok(server.run("kubectl create configmap late -o jsonpath={.metadata.resourceVersion}")?.parse()?)
    };
    let mut last = revision()?;
    for after in ["a restore", "a second restore of the same snapshot"] {
        server.run(&restore.replace("NAME", &name))?;
        let first = revision()?;
        ensure!(first > last + 1_000_000, "revision {first} follows {last}");
        last = first;
        database.verify(after, &[&server, &agent])?;
    }

    let [backup, restore] = page::commands("file-level-backup.md", "Archive the data directory")?;
    server.run(&backup)?;
    database.verify("a file-level backup", &[&server, &agent])?;
    run_with_image(&server, &restore)?;
    database.verify("a file-level restore", &[&server, &agent])?;

    let [commands] = page::commands("move-data-directory.md", "Steps")?;
    // Only /var/lib is the machine's own.
    ensure!(commands.contains(" /var/lib/isopod /srv/"), "{commands}");
    // A user who has created the target must not end up with the data one level below it.
    server.run("mkdir /var/lib/moved-isopod")?;
    server.run(&commands.replace("/srv/", "/var/lib/moved-"))?;
    database.verify("a move of the data directory", &[&server, &agent])?;
    check_flags_are_kept(&server)
}

#[test]
fn a_new_machine_waits_for_its_volumes_and_gets_its_agents_back() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let (server, agent, database) = cluster(&mut lan)?;
    let new = Machine::boot(&mut lan, "replacement")?;
    let name = server.last_line(&format!("isopod snapshot save --dir {}", new.path("").display()))?;
    let [archive, extract] = page::commands("file-level-backup.md", "Archive only the volumes")?;
    server.run(&archive)?;
    std::fs::copy(server.path("isopod-volumes.tar.gz"), new.path("isopod-volumes.tar.gz"))?;
    lan.set_connected(&server.host, false)?;
    drop(server);

    // The operator leaves out the volumes at first.
    let [restore] = page::commands("snapshot-reference.md", "Restore on a new machine")?;
    let restore = restore.replace("FILE", &format!("{name}.db"));
    let said = run_with_image(&new, &restore)?;
    ensure!(said.contains("takes the name node-1") && said.contains("--max-pods=77"), "{said}");
    let lost = format!("the claim {} has lost its data on node node-1", database.claim_on("node-1")?);
    until("the loss is reported", TIMEOUT, || {
        let events = new.run("kubectl get events --field-selector reason=FailedMount")?;
        let status = new.try_run(STATUS)?;
        ensure!(
            events.contains("does not exist") && !status.ok && status.out.contains(&lost),
            "{events}{status:?}"
        );
        Ok(())
    })?;
    new.run("test ! -e /var/lib/isopod/kubelet/local-volumes")?;

    new.run(&extract)?;
    database.verify("a restore on a new machine", &[&new, &agent])
}

#[test]
fn an_agent_rejoins_and_a_purge_asks_before_it_deletes_volumes() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let (server, agent, database) = cluster(&mut lan)?;
    let claim = database.claim_on("node-2")?;
    let [rejoin] = page::commands("agents.md", "Rejoin an agent")?;
    let token = server.last_line("isopod token create --node")?;
    let expired = format!("{}.abcdef.0123456789abcdef", &token[..64]);
    let refused = agent.try_run(&page::joining(&rejoin, &server.url(), &expired))?;
    ensure!(!refused.ok && refused.err.contains("nothing was changed"), "{refused:?}");
    agent.run(STATUS)?;

    // Its identity is damaged, and its volumes move to a disk of their own, which `down` must leave mounted.
    agent.run(
        "isopod down; cd /var/lib/isopod; echo damaged > agent.json; rm kubelet/kubelet-client-current.pem
         mv kubelet/local-volumes ../disk; mkdir kubelet/local-volumes; mount --bind ../disk kubelet/local-volumes
         isopod down",
    )?;
    server.run("kubectl delete node node-2")?;
    agent.run(&page::joining(&rejoin, &server.url(), &token))?;
    database.verify("a rejoin", &[&server, &agent])?;

    agent.run("umount /var/lib/isopod/kubelet/local-volumes")?;
    for machine in [&server, &agent] {
        let status = machine.try_run(STATUS)?;
        ensure!(
            !status.ok && status.out.contains("is not mounted at") && !status.out.contains("has lost"),
            "{status:?}"
        );
    }
    agent.run("rm /var/lib/isopod/kubelet/local-volumes.disk")?;
    for machine in [&server, &agent] {
        let status = machine.try_run(STATUS)?;
        ensure!(
            !status.ok && status.out.contains(&format!("{claim} has lost its data on node node-2")),
            "{status:?}"
        );
    }

    let on_terminal =
        |answer| server.try_run(&format!("echo {answer} | script -qec 'isopod down --purge' /dev/null"));
    let declined = on_terminal("n")?;
    let row = declined
        .out
        .lines()
        .find(|line| line.starts_with("default/data-db-"))
        .context(declined.out.clone())?;
    ensure!(
        !declined.ok && row.starts_with(&database.claim_on("node-1")?) && row.contains(" KiB  pvc-"),
        "{declined:?}"
    );
    server.run("ls /var/lib/isopod/kubelet/local-volumes/*/rows && kubectl get nodes")?;
    ensure!(on_terminal("y")?.ok);
    server.run("test ! -e /var/lib/isopod").map(drop)
}

#[test]
fn a_rollback_keeps_volumes_and_agents() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let (server, agent, database) = cluster(&mut lan)?;
    let digest = server.run("sha256sum < bin/isopod")?;
    let said = server.run("cp bin/isopod next; echo >> next; isopod upgrade --min-ready 1s next")?;
    ensure!(said.starts_with("saved the snapshot pre-upgrade_node-1_"), "{said}");
    let [rollback, _version] = page::commands("rollback.md", "Steps")?;
    server.run(&rollback.replace("DIGEST", &digest[..12]))?;
    ensure!(agent.run("sha256sum < bin/isopod")? == digest);
    database.verify("a rollback", &[&server, &agent])?;
    check_flags_are_kept(&server)
}

#[test]
fn a_ca_rotation_fails_no_request_and_keeps_volumes_and_agents() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let (server, agent, database) = cluster(&mut lan)?;
    let outside = lan.host()?;
    server.run(&format!("kubectl apply -f - <<'END'\n{}\nEND", steady_load::workload(&outside)?))?;
    let mut load = SteadyLoad::default();
    load.ingress(&outside, &server.host)?;
    load.cluster_dns(&server.host)?;
    load.cluster_dns(&agent.host)?;

    let fingerprint = || server.run("openssl x509 -in /var/lib/isopod/pki/serving-ca.crt -noout -pubkey");
    let old = fingerprint()?;
    let [rotate] = page::commands("certificates.md", "CA rotation")?;
    server.run(&rotate)?;
    load.finish()?;
    ensure!(fingerprint()? != old, "the CA has its old key");
    database.verify("a CA rotation", &[&server, &agent])?;
    check_flags_are_kept(&server)
}

#[test]
fn an_agent_that_registers_again_moves_its_pods_and_dns_to_its_new_pod_cidr() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let (server, agent, database) = cluster(&mut lan)?;
    server.run("kubectl delete node node-2")?;
    until("the pod has an address of the next pod CIDR", TIMEOUT, || {
        let addresses = server.run("kubectl get pods -o jsonpath={.items[*].status.podIP}")?;
        ensure!(addresses.contains("10.9.2."), "{addresses}");
        Ok(())
    })?;
    database.verify("a new registration", &[&server, &agent])
}
