//! The names of sandboxes and containers, which are unique until their removal, as in containerd.
//!
//! A kubelet that repeats a call after a timeout must not get a second copy of a pod.

use std::collections::HashMap;

use isopod_cri::v1::{ContainerConfig, PodSandboxConfig};
use parking_lot::Mutex;

use isopod_shim::error::Error;

/// The IDs of the sandboxes or containers that are being created, by name.
#[derive(Default)]
pub(crate) struct PendingNames(Mutex<HashMap<String, String>>);

/// Holds a name. To be dropped once its owner is listed, or has failed.
pub(crate) struct Reservation<'a> {
    names: &'a PendingNames,
    name: String,
}

impl PendingNames {
    /// Reserves a name for `id`. `owner` returns the ID of a listed sandbox or container that has the name.
    pub(crate) fn reserve(
        &self,
        kind: &str,
        name: String,
        id: &str,
        owner: impl FnOnce(&str) -> Option<String>,
    ) -> Result<Reservation<'_>, Error> {
        let mut pending = self.0.lock();
        if let Some(other) = pending.get(&name).cloned().or_else(|| owner(&name)) {
            return Err(Error::Precondition(format!(
                "failed to reserve {kind} name {name:?}: name {name:?} is reserved for {other:?}"
            )));
        }
        pending.insert(name.clone(), id.to_owned());
        Ok(Reservation { names: self, name })
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.names.0.lock().remove(&self.name);
    }
}

/// The name of a sandbox; `None` without metadata.
pub(crate) fn of_sandbox(config: &PodSandboxConfig) -> Option<String> {
    let pod = config.metadata.as_ref()?;
    Some(format!("{}_{}_{}_{}", pod.name, pod.namespace, pod.uid, pod.attempt))
}

/// The name of a container, which is the same in all sandboxes of its pod; `None` without metadata.
pub(crate) fn of_container(config: &ContainerConfig, sandbox: &PodSandboxConfig) -> Option<String> {
    let (container, pod) = (config.metadata.as_ref()?, sandbox.metadata.as_ref()?);
    Some(format!("{}_{}_{}_{}_{}", container.name, pod.name, pod.namespace, pod.uid, container.attempt))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_refused_while_it_is_reserved() {
        let names = PendingNames::default();
        let reserve = |name: &str, id: &str| names.reserve("sandbox", name.to_owned(), id, |_| None);
        let first = reserve("a", "1").unwrap();
        assert_eq!(
            reserve("a", "2").err().unwrap().to_string(),
            r#"failed to reserve sandbox name "a": name "a" is reserved for "1""#
        );
        assert!(reserve("b", "2").is_ok() && reserve("a", "2").is_err());
        drop(first);
        assert!(reserve("a", "2").is_ok());
    }
}
