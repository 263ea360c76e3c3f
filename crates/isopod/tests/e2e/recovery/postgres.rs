//! PostgreSQL under pgbench keeps every acknowledged transaction through a move, and through the loss of all machines.

use super::{Machine, STATUS, TIMEOUT, join_agent, page};
use crate::database::image;
use crate::sandbox;
use anyhow::{Result, ensure};
use isopod_testkit::{Lan, run_ok, until};
use std::path::Path;
use std::process::Command;

/// pgbench adds each amount to an account, a teller, a branch and the history, in one transaction.
const IS_BALANCED: &str = "select count(distinct sum) = 1 from (select sum(abalance) from pgbench_accounts union all \
    select sum(tbalance) from pgbench_tellers union all select sum(bbalance) from pgbench_branches union all \
    select sum(delta) from pgbench_history) sums";

/// Three machines with the image, and with a passphrase where the manual has it.
fn machines(lan: &mut Lan, prefix: &str, image: &Path) -> Result<[Machine; 3]> {
    let mut boot = |number: u8| -> Result<Machine> {
        let machine = Machine::boot(lan, &format!("{prefix}-{number}"))?;
        std::fs::copy(image, machine.path("image.tar"))?;
        machine.run("umask 077; echo correct horse battery > passphrase")?;
        Ok(machine)
    };
    Ok([boot(1)?, boot(2)?, boot(3)?])
}

fn sql(server: &Machine, query: &str) -> Result<String> {
    until("the database answers", TIMEOUT, || {
        server.last_line(&format!("kubectl exec db-0 -- psql -Atc '{query}'"))
    })
}

/// The transactions that the client has seen succeed.
fn acknowledged(server: &Machine) -> Result<u64> {
    Ok(server
        .last_line("kubectl exec load -- sh -c 'cat /tmp/acknowledged* 2>/dev/null | wc -l'")?
        .trim()
        .parse()?)
}

fn await_more_than(server: &Machine, count: u64) -> Result<u64> {
    until("the load makes progress", TIMEOUT, || {
        let now = acknowledged(server)?;
        ensure!(now > count + 100, "{now} transactions");
        Ok(now)
    })
}

fn verify(server: &Machine, node: &str, transactions: u64) -> Result<()> {
    let stored: u64 = sql(server, "select count(*) from pgbench_history")?.parse()?;
    ensure!(stored >= transactions, "{stored} of {transactions} transactions are there");
    ensure!(sql(server, IS_BALANCED)? == "t", "a transaction is there in part");
    server.run("kubectl exec db-0 -- pg_amcheck --install-missing --heapallindexed")?;
    let found = server.run("kubectl get pod db-0 -o jsonpath={.spec.nodeName}")?;
    ensure!(found == node, "it runs on {found}");
    Ok(())
}

#[test]
fn postgres_under_load_survives_a_move_and_a_restore_on_new_machines() -> Result<()> {
    sandbox!();
    let (mut lan, shelf) = (Lan::new()?, tempfile::tempdir()?);
    let (image, repository) = (image::postgres(shelf.path())?, shelf.path().join("repository"));
    let as_here = |commands: &str| commands.replace("/mnt/backups", &repository.display().to_string());
    let old = machines(&mut lan, "node", &image)?;
    let server = &old[0];
    server.run("isopod image import \"$IMAGE\"; isopod up")?;
    old[1..].iter().try_for_each(|agent| join_agent(agent, server))?;
    server.run(&format!("kubectl apply -f - <<'END'\n{}END", include_str!("postgres.yaml")))?;
    sql(server, "select 1")?;
    server.run("kubectl exec db-0 -- pgbench -i -q")?;
    until("the load begins", TIMEOUT, || server.run("kubectl exec load -- sh -c ': > /tmp/go'"))?;

    let before = await_more_than(server, 0)?;
    let from = server.run("kubectl get pod db-0 -o jsonpath={.spec.nodeName}")?;
    let to = if from == "node-3" { "node-2" } else { "node-3" };
    print!("{}", server.run(&format!("isopod volume move data-db-0 --to {to}"))?);
    let after = await_more_than(server, acknowledged(server)?.max(before))?;
    verify(server, to, after)?;
    let left =
        old.iter().map(|machine| machine.run("ls /var/lib/isopod/kubelet/local-volumes 2>/dev/null || true"));
    ensure!(left.collect::<Result<String>>()?.matches("pvc-").count() == 2, "the old copies are left");

    let [_passphrase, create, _schedule, _verify] = page::commands("back-up-cluster.md", "Steps")?;
    let committed = sql(server, "select count(*) from pgbench_history")?.parse()?;
    let said = server.run(&as_here(&create))?;
    print!("{said}");
    ensure!(said.contains("has 2 of 2 volumes") && said.contains("froze default/db-0 for "), "{said}");
    await_more_than(server, acknowledged(server)?)?;
    old.iter().try_for_each(|machine| lan.set_connected(&machine.host, false))?;
    drop(old);

    let new = machines(&mut lan, "other", &image)?;
    let [list, restore, start, _resume, _verify] = page::commands("restore-cluster.md", "Steps")?;
    let restore = as_here(&[list, restore, start].concat());
    let restore = restore.replace("isopod up", "isopod up --node-name other-1");
    let said = super::run_with_image(&new[0], &restore)?;
    ensure!(said.contains("deletes the Nodes node-2,node-3"), "{said}");
    verify(&new[0], "other-1", committed)?;
    new[1..].iter().try_for_each(|agent| join_agent(agent, &new[0]))?;
    new[0].run("isopod volume move --from other-1")?;
    verify(&new[0], "other-2", committed)?;
    let nodes =
        new[0].run("kubectl get nodes -o name; kubectl wait pod/load --for=condition=Ready --timeout=60s")?;
    ensure!(!nodes.contains("node/node-"), "{nodes}");
    until("the server is healthy", TIMEOUT, || new[0].run(STATUS))?;
    // The repository has no file in the clear.
    let grep = run_ok(Command::new("sh").args(["-c", "! grep -rl pgbench_accounts \"$0\""]).arg(&repository));
    grep.map(drop)
}
