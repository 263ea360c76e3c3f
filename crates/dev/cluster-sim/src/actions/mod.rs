//! What users do.

use serde::{Deserialize, Serialize};

use crate::observer::Observer;

/// An action of a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {}

/// Carries out actions.
pub struct User {}

impl User {
    /// A user with an administrator's client.
    pub fn new(_client: kube::Client, _observer: Observer) -> Self {
        Self {}
    }

    /// Sends the action's first request and returns its outcome. What takes longer, such as a drain, goes on in the background.
    pub async fn act(&self, _action: &Action) -> Result<(), String> {
        Ok(())
    }

    /// Stops what goes on in the background.
    pub fn stop(&self) {}
}
