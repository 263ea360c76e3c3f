//! The parties of a run.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A process, written as `kubelet-1`. Its number counts modulo the number of such processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Component {
    /// A kube-apiserver, with its own loops.
    ApiServer(u8),
    /// A kube-controller-manager.
    ControllerManager(u8),
    /// A kube-scheduler.
    Scheduler(u8),
    /// The kubelet of a node.
    Kubelet(u8),
    /// The simulated provisioner and attacher of a CSI driver.
    StorageDriver,
    /// The script's actions.
    User,
}

impl fmt::Display for Component {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ApiServer(number) => write!(f, "apiserver-{number}"),
            Self::ControllerManager(number) => write!(f, "controller-manager-{number}"),
            Self::Scheduler(number) => write!(f, "scheduler-{number}"),
            Self::Kubelet(number) => write!(f, "kubelet-{number}"),
            Self::StorageDriver => f.write_str("storage-driver"),
            Self::User => f.write_str("user"),
        }
    }
}

impl From<Component> for String {
    fn from(component: Component) -> String {
        component.to_string()
    }
}

impl TryFrom<String> for Component {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let number = text.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or_default();
        let numbered = [Self::ApiServer, Self::ControllerManager, Self::Scheduler, Self::Kubelet];
        let mut all = numbered.into_iter().map(|new| new(number)).chain([Self::StorageDriver, Self::User]);
        all.find(|component| component.to_string() == text).ok_or(format!("unknown component {text:?}"))
    }
}

/// Who sent a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sender {
    /// The process.
    pub component: Component,
    /// In a controller manager, the controller's service account, such as `replicaset-controller`.
    pub controller: Option<Arc<str>>,
}

impl Sender {
    /// Whether this is the controller with that service account.
    pub fn is(&self, controller: &str) -> bool {
        self.controller.as_deref() == Some(controller)
    }
}

impl From<Component> for Sender {
    fn from(component: Component) -> Self {
        Self { component, controller: None }
    }
}

impl fmt::Display for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.component.fmt(f)?;
        self.controller.iter().try_for_each(|controller| write!(f, "/{controller}"))
    }
}

/// The name of the node with this number.
pub fn node_name(number: u8) -> String {
    format!("n{number}")
}
