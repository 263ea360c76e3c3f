//! What users of kind and k3d expect of local clusters.

use super::Machine;
use crate::sandbox;
use anyhow::{Result, ensure};

#[test]
fn create_names_the_context_that_stays_current() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    std::fs::create_dir(machine.path(".kube"))?;
    std::fs::write(machine.path(".kube/config"), "current-context: production\n")?;
    let finished =
        isopod_testkit::run(&mut machine.isopod("cluster create dev --server-arg=--disable-agent"), None)?;
    let hint = "still \"production\"; to switch: kubectl config use-context isopod-dev";
    ensure!(finished.ok && finished.err.contains(hint), "{finished:?}");
    Ok(())
}
