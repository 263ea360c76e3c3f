//! User kubeconfigs: creation, listing with roles and expiry, and revocation.
//!
//! A user is a ServiceAccount, and the kubeconfig holds one of its tokens, bound to a Secret of the same name. The API
//! server checks both on every request, so deleting either revokes the kubeconfig immediately. A client certificate
//! would stay valid until it expires: Kubernetes has no certificate revocation, and removed bindings would return with
//! the next user of that name.
//!
//! The accounts have a dedicated namespace, because anyone who may edit a namespace can get tokens for its accounts and
//! run pods as them.
//!
//! Everything else is read from the cluster's objects. A role granted with kubectl is listed too, and is removed with
//! the user.

mod kubeconfig;
mod rights;

use std::time::Duration;

use isopod_api::json;
use isopod_api::keys::KUBECONFIG_ENDS;
use isopod_client::Api;
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::{DeleteParams, ListParams, ObjectMeta, Patch, PatchParams, PostParams};

use crate::error::{Context, Error, refused};
use crate::objects::{api, create};
pub use kubeconfig::{Cluster, address, kubeconfig};
pub use rights::RoleGrant;
use rights::{binding, bindings, names, rights, role_kind, unbind};

/// The namespace of the users' ServiceAccounts.
pub const NAMESPACE: &str = "isopod-users";
/// The default ServiceAccount, which is not a user.
const NOBODY: &str = "default";
/// The minimum token lifetime that the API server allows.
const LIFE_MIN: Duration = Duration::from_secs(10 * 60);

/// A user who has a kubeconfig.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The user's roles.
    pub rights: Vec<RoleGrant>,
    /// When the kubeconfig expires, as reported by the API server; `None` if the user no longer has one.
    pub end: Option<String>,
}

/// A user's credentials.
pub struct Login {
    token: String,
    /// When they expire.
    pub end: String,
    /// The first namespace in which the user has a role.
    namespace: Option<String>,
}

/// Whether the error is an API error with this status code.
fn is(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}

/// Creates a user with a role in the given namespaces, or cluster-wide if there are none.
///
/// # Errors
/// The user exists, the role does not, or the API server rejects a request. Partial changes are rolled back.
pub async fn add(
    client: &kube::Client,
    name: &str,
    role: &str,
    namespaces: &[String],
    life: Duration,
) -> Result<Login, Error> {
    check_life(life)?;
    if name == NOBODY {
        return Err(refused(format!(
            "{NOBODY} is reserved: every namespace has a ServiceAccount of that name"
        )));
    }
    let mut bindings = Vec::new();
    if namespaces.is_empty() {
        bindings.push(binding(name, role, role_kind(client, role, None).await?, None));
    }
    for namespace in namespaces {
        let kind = role_kind(client, role, Some(namespace)).await?;
        bindings.push(binding(name, role, kind, Some(namespace)));
    }
    let place = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
    match create(client, &place).await {
        Err(error) if !is(&error, 409) => {
            return Err(error).context(format!("failed to create namespace {NAMESPACE}"));
        }
        _ => {}
    }
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": {"name": name, "namespace": NAMESPACE}});
    match create(client, &account).await {
        Err(error) if is(&error, 409) => {
            return Err(refused(format!(
                "user {name} already exists: `isopod user renew {name}` issues a new kubeconfig, \
                 `isopod user remove {name}` revokes the current one"
            )));
        }
        made => made.context(format!("failed to create user {name}"))?,
    };
    let rest = async {
        for binding in &bindings {
            create(client, binding).await.context(format!("failed to grant {name} the role {role}"))?;
        }
        login(client, name, life).await
    };
    match rest.await {
        Ok(login) => Ok(login),
        Err(error) => {
            // Report the first error, not that of the rollback.
            let _ = remove(client, name).await;
            Err(error)
        }
    }
}

/// Issues a new kubeconfig for a user and revokes the previous one.
///
/// # Errors
/// The user does not exist, or the API server rejects a request.
pub async fn renew(client: &kube::Client, name: &str, life: Duration) -> Result<Login, Error> {
    check_life(life)?;
    login(client, name, life).await
}

fn check_life(life: Duration) -> Result<(), Error> {
    if life < LIFE_MIN { Err(refused("a kubeconfig must be valid for at least ten minutes")) } else { Ok(()) }
}

/// Lists all users.
///
/// # Errors
/// An API request fails.
pub async fn list(client: &kube::Client) -> Result<Vec<User>, Error> {
    let all = ListParams::default();
    let list = async |kind: &str| {
        let found = api(client, "v1", kind, Some(NAMESPACE)).list(&all).await;
        found.map(|list| list.items).context("failed to list users")
    };
    let (accounts, secrets, bindings) =
        (list("ServiceAccount").await?, list("Secret").await?, bindings(client).await?);
    let names =
        accounts.into_iter().filter_map(|account| account.metadata.name).filter(|name| name != NOBODY);
    let person = |name: String| {
        let secret = secrets.iter().find(|secret| secret.metadata.name.as_ref() == Some(&name));
        let end = secret.and_then(|secret| expiry(&secret.metadata));
        User { rights: rights(&bindings, &name), end, name }
    };
    Ok(names.map(person).collect())
}

/// When the token that is bound to a Secret expires.
fn expiry(secret: &ObjectMeta) -> Option<String> {
    KUBECONFIG_ENDS.get(secret.annotations.as_ref()?).map(str::to_owned)
}

/// Revokes a user's kubeconfig and removes their roles.
///
/// # Errors
/// The user does not exist, or the API server rejects a request; a retry removes what is left.
pub async fn remove(client: &kube::Client, name: &str) -> Result<(), Error> {
    let mut known = false;
    for kind in ["ServiceAccount", "Secret"].into_iter().filter(|_| name != NOBODY) {
        match api(client, "v1", kind, Some(NAMESPACE)).delete(name, &DeleteParams::default()).await {
            Err(error) if is(&error, 404) => {}
            done => {
                known |= done.context(format!("failed to revoke the kubeconfig of {name}")).map(|_| true)?
            }
        }
    }
    for binding in bindings(client).await?.iter().filter(|binding| names(binding, name)) {
        known = true;
        unbind(client, binding, name)
            .await
            .context(format!("failed to delete the role bindings of {name}"))?;
    }
    if known { Ok(()) } else { Err(refused(format!("user {name} not found"))) }
}

/// Issues a token bound to a new Secret.
async fn login(client: &kube::Client, name: &str, life: Duration) -> Result<Login, Error> {
    let nobody = || refused(format!("user {name} not found"));
    let accounts = api(client, "v1", "ServiceAccount", Some(NAMESPACE));
    let account = accounts.get_opt(name).await.context(format!("failed to get user {name}"))?;
    let account = account.filter(|_| name != NOBODY).ok_or_else(nobody)?;
    let rights = rights(&bindings(client).await?, name);
    let secrets = api(client, "v1", "Secret", Some(NAMESPACE));
    match secrets.delete(name, &DeleteParams::default()).await {
        Err(error) if !is(&error, 404) => {
            return Err(error).context(format!("failed to revoke the kubeconfig of {name}"));
        }
        _ => {}
    }
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {
        "name": name, "namespace": NAMESPACE, "ownerReferences": [{
            "apiVersion": "v1", "kind": "ServiceAccount", "name": name, "uid": account.metadata.uid}]}});
    let failed = || format!("failed to create a kubeconfig for {name}");
    let secret = create(client, &secret).await.context(failed())?;
    let request = TokenRequest {
        spec: Some(TokenRequestSpec {
            audiences: None,
            bound_object_ref: Some(BoundObjectReference {
                api_version: Some("v1".into()),
                kind: Some("Secret".into()),
                name: Some(name.to_owned()),
                uid: secret.metadata.uid,
            }),
            expiration_seconds: Some(i64::try_from(life.as_secs()).unwrap_or(i64::MAX)),
        }),
        ..TokenRequest::default()
    };
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), NAMESPACE);
    let answer = accounts.create_token_request(name, &PostParams::default(), &request).await;
    let status = answer.context(failed())?.status.unwrap_or_default();
    let token = status.token.context("the API server returned no token")?;
    // The API server may shorten the lifetime.
    let end = status.expiration_timestamp.map(|end| end.0.to_string()).unwrap_or_default();
    let note = json!({"metadata": {"annotations": KUBECONFIG_ENDS.entries(&end)}});
    secrets.patch(name, &PatchParams::default(), &Patch::Merge(note)).await.context(failed())?;
    Ok(Login { token, end, namespace: rights.into_iter().find_map(|right| right.namespace) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeconfig_expiry_is_read_from_either_spelling_of_its_annotation() {
        for key in ["isopod.io/kubeconfig-ends", "isopod.dev/kubeconfig-ends"] {
            let annotations = Some([(key.to_owned(), "2030-01-01T00:00:00Z".to_owned())].into());
            let secret = ObjectMeta { annotations, ..ObjectMeta::default() };
            assert_eq!(expiry(&secret).as_deref(), Some("2030-01-01T00:00:00Z"), "{key}");
        }
    }
}
