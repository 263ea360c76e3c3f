//! A backup schedule that outlives its server, and a restore that spreads the volumes over new machines.

use super::{Database, IMPORT, Machine, STATUS, TIMEOUT, join_agent, page, run_with_image};
use crate::sandbox;
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Lan, until};
use std::time::Duration;

/// A server waits for the others after its start, and for the schedule's own server.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(400);

#[test]
fn another_server_continues_the_schedule_and_a_restore_spreads_the_volumes_and_pauses_it() -> Result<()> {
    sandbox!();
    let (mut lan, shelf) = (Lan::new()?, tempfile::tempdir()?);
    let repository = shelf.path().join("repository").display().to_string();
    let (flags, passphrase) = (
        format!("--repository {repository} --passphrase-file passphrase"),
        "echo correct horse battery > passphrase",
    );
    let old = [
        Machine::boot(&mut lan, "node-1")?,
        Machine::boot(&mut lan, "node-2")?,
        Machine::boot(&mut lan, "node-3")?,
    ];
    old[0].run(&format!("{IMPORT}; isopod up --cluster-init"))?;
    let token = old[0].last_line("isopod token create")?;
    for server in &old[1..] {
        server.run(&format!("{IMPORT}; isopod up --server {} --token {token}", old[0].url()))?;
    }
    let mut database = Database::fill(&old[0], 3)?;
    old[0].run(&format!("kubectl label node node-3 disk=fast; {passphrase}; isopod backup schedule --every '* * * * *' --keep 99 {flags}"))?;
    let output = old[1].run("isopod backup create")?;
    let name = output
        .lines()
        .find_map(|line| line.strip_prefix("backup ")?.split(' ').next())
        .context(output.clone())?
        .to_owned();
    old[0].run("isopod down")?;
    until("another server makes a backup", TAKEOVER_TIMEOUT, || {
        old[2].run("isopod backup list | grep -q 'partial, 1 missing'")
    })?;
    old.iter().try_for_each(|machine| lan.set_connected(&machine.host, false))?;
    old[1..].iter().try_for_each(|server| server.run("isopod down").map(drop))?;
    drop(old);

    let new = [
        Machine::boot(&mut lan, "other-1")?,
        Machine::boot(&mut lan, "other-2")?,
        Machine::boot(&mut lan, "other-3")?,
    ];
    let [_list, restore, volumes, resume, _verify] = page::commands("restore-several-nodes.md", "Steps")?;
    let [restore, volumes] = [restore, volumes]
        .map(|commands| commands.replace("/mnt/backups", &repository).replace("NAME", &name));
    let said = run_with_image(
        &new[0],
        &format!("{passphrase}\n{}", restore.replace("isopod up", "isopod up --node-name other-1")),
    )?;
    ensure!(
        said.contains("the backup schedule is paused") && said.contains("node-3 had the labels disk=fast"),
        "{said}"
    );
    new[1..].iter().try_for_each(|agent| join_agent(agent, &new[0]))?;
    until("the schedule is paused", TIMEOUT, || {
        new[0].run("isopod backup schedule | grep -q 'paused by a restore'")
    })?;
    new[0].run(&volumes)?;
    for (number, (node, _)) in database.replicas.iter_mut().enumerate() {
        let find = format!("kubectl get pod db-{number} -o jsonpath={{.spec.nodeName}} | grep other");
        *node = until("the pod is scheduled", TIMEOUT, || new[0].last_line(&find))?;
    }
    // An old server may have been stopped with a lock.
    new[0].run(&format!("{resume}isopod backup unlock"))?;
    until("the schedule continues", TIMEOUT, || new[0].run("isopod backup schedule | grep -q 'last made'"))?;
    database.verify("a restore onto several nodes", &[&new[0], &new[1], &new[2]])?;
    new[0].run(STATUS).map(drop)
}
