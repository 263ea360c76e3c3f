//! Removing every trace of the pod network.

use crate::error::Error;
use crate::names::TABLE;
use crate::{firewall, links, overlay, ruleless, wireguard};
use futures::future::BoxFuture;
use isopod_netfilter::tables;
use std::io::ErrorKind;
use std::path::Path;

/// Removes the tables, firewall rules, links, routes and files of the pod network. Continues after errors and returns
/// the first.
pub fn purge(state_dir: &Path) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let mut failures = Vec::new();
        for table in [TABLE, overlay::TABLE, crate::load_balancer::relay::TABLE] {
            failures.extend(tables::remove(table).await.err().map(Error::Tables));
        }
        // After a failure the record stays, for the next attempt.
        let record = state_dir.join(firewall::RECORD_FILE);
        let unlinked = firewall::remove(state_dir).await;
        failures.extend(unlinked.and_then(|()| removed(std::fs::remove_file(&record), &record)).err());
        failures.extend(purge_links().await.err());
        failures.extend(crate::host::set_offline_address(None).await.err());
        failures.extend(removed(std::fs::remove_dir_all(state_dir.join("addresses")), state_dir).err());
        failures.extend(removed(std::fs::remove_file(state_dir.join("pod-cidrs")), state_dir).err());
        for file in [wireguard::KEY_FILE, wireguard::PLACES_FILE] {
            failures.extend(removed(std::fs::remove_file(state_dir.join(file)), state_dir).err());
        }
        let records = crate::loopback::records(state_dir);
        failures.extend(removed(std::fs::remove_dir_all(&records), &records).err());
        failures.extend(removed(ruleless::forget(state_dir), state_dir).err());
        // Succeeds only if the directory is empty.
        let _ = std::fs::remove_dir(state_dir);
        match failures.into_iter().next() {
            Some(first) => Err(first),
            None => Ok(()),
        }
    })
}

/// Removes the links, rules and addresses that the built-in network has left, on a node that now uses CNI plugins. The
/// bridge's route would take the traffic of their pods. The host firewall and the load balancer see to their own state.
pub fn purge_replaced(state_dir: &Path) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let cidrs = state_dir.join("pod-cidrs");
        if !cidrs.exists() {
            return Ok(());
        }
        for table in [TABLE, overlay::TABLE] {
            tables::remove(table).await.map_err(Error::Tables)?;
        }
        purge_links().await?;
        removed(std::fs::remove_dir_all(state_dir.join("addresses")), state_dir)?;
        removed(std::fs::remove_file(&cidrs), &cidrs)
    })
}

/// The next start copes with the files on a disk that has turned read-only, as after a power failure.
fn removed(result: std::io::Result<()>, path: &Path) -> Result<(), Error> {
    match result {
        Err(e) if !matches!(e.kind(), ErrorKind::NotFound | ErrorKind::ReadOnlyFilesystem) => {
            Err(Error::io("remove", path)(e))
        }
        _ => Ok(()),
    }
}

async fn purge_links() -> Result<(), Error> {
    let handle = links::connect()?;
    for route in links::routes(&handle).await? {
        if route.message.header.protocol == links::ours() {
            links::remove_route(&handle, route.message.clone(), &route.to.to_string()).await?;
        }
    }
    for (name, _, kind) in links::with_prefix(&handle, "isopod").await? {
        use rtnetlink::packet_route::link::InfoKind;
        if matches!(kind, Some(InfoKind::Veth | InfoKind::Bridge | InfoKind::Vxlan | InfoKind::Wireguard)) {
            links::remove(&handle, &name).await?;
        }
    }
    Ok(())
}
