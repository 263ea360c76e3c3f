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
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::authentication::{
    BoundObjectReference, TokenRequest, TokenRequestSpec, TokenRequestStatus,
};
use isopod_api::view::core::{Namespace, Secret, ServiceAccount};
use isopod_api::view::meta::ObjectMeta;
use isopod_client::{Api, Client};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};

use crate::error::{Context, Error, refused};
use crate::objects::{create, dependent};
pub use kubeconfig::{Cluster, address, kubeconfig};
pub use rights::RoleGrant;
use rights::{bind, binding, bindings, names, rights, role_kind, unbind};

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

/// The API of a kind in the users' namespace.
fn api<K: BuiltInKind>(client: &Client) -> Api<K> {
    Api::namespaced(client.clone(), NAMESPACE)
}

/// Creates a user with a role in the given namespaces, or cluster-wide if there are none.
///
/// # Errors
/// The user exists, the role does not, or the API server rejects a request. Partial changes are rolled back.
pub async fn add(
    client: &Client,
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
    match create(client, &Namespace::named("", NAMESPACE)).await {
        Err(error) if !is(&error, 409) => {
            return Err(error).context(format!("failed to create namespace {NAMESPACE}"));
        }
        _ => {}
    }
    match create(client, &ServiceAccount::named(NAMESPACE, name)).await {
        Err(error) if is(&error, 409) => {
            return Err(refused(format!(
                "user {name} already exists: `isopod user renew {name}` issues a new kubeconfig, \
                 `isopod user remove {name}` revokes the current one"
            )));
        }
        created => created.context(format!("failed to create user {name}"))?,
    };
    let rest = async {
        for binding in &bindings {
            bind(client, binding).await.context(format!("failed to grant {name} the role {role}"))?;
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
pub async fn renew(client: &Client, name: &str, life: Duration) -> Result<Login, Error> {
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
pub async fn list(client: &Client) -> Result<Vec<User>, Error> {
    let all = ListParams::default();
    let accounts = api::<ServiceAccount>(client).list(&all).await.context("failed to list users")?.items;
    let secrets = api::<Secret>(client).list(&all).await.context("failed to list users")?.items;
    let bindings = bindings(client).await?;
    let user = |name: &str| {
        let end =
            secrets.iter().find(|secret| secret.name() == name).and_then(|secret| expiry(secret.metadata()));
        User { name: name.to_owned(), rights: rights(&bindings, name), end }
    };
    Ok(accounts.iter().map(ApiObject::name).filter(|name| *name != NOBODY).map(user).collect())
}

/// When the token that is bound to a Secret expires.
fn expiry(secret: &ObjectMeta) -> Option<String> {
    KUBECONFIG_ENDS.get(secret.annotations()).map(str::to_owned)
}

/// Revokes a user's kubeconfig and removes their roles.
///
/// # Errors
/// The user does not exist, or the API server rejects a request; a retry removes what is left.
pub async fn remove(client: &Client, name: &str) -> Result<(), Error> {
    let mut known = false;
    if name != NOBODY {
        known |= revoke::<ServiceAccount>(client, name).await?;
        known |= revoke::<Secret>(client, name).await?;
    }
    for binding in bindings(client).await?.iter().filter(|binding| names(binding, name)) {
        known = true;
        unbind(client, binding, name)
            .await
            .context(format!("failed to delete the role bindings of {name}"))?;
    }
    if known { Ok(()) } else { Err(refused(format!("user {name} not found"))) }
}

/// Deletes one of the objects that a user's token is bound to. Returns whether it existed.
async fn revoke<K: BuiltInKind>(client: &Client, name: &str) -> Result<bool, Error> {
    match api::<K>(client).delete(name, &DeleteParams::default()).await {
        Err(error) if is(&error, 404) => Ok(false),
        deleted => deleted.map(|_| true).context(format!("failed to revoke the kubeconfig of {name}")),
    }
}

/// Issues a token bound to a new Secret.
async fn login(client: &Client, name: &str, life: Duration) -> Result<Login, Error> {
    let nobody = || refused(format!("user {name} not found"));
    let accounts = api::<ServiceAccount>(client);
    let account = accounts.get_opt(name).await.context(format!("failed to get user {name}"))?;
    let account = account.filter(|_| name != NOBODY).ok_or_else(nobody)?;
    let rights = rights(&bindings(client).await?, name);
    revoke::<Secret>(client, name).await?;
    let secret: Secret = dependent(name, &account);
    let failed = || format!("failed to create a kubeconfig for {name}");
    let secret = create(client, &secret).await.context(failed())?;
    let bound_object = BoundObjectReference::default()
        .with(BoundObjectReference::API_VERSION, Secret::GROUP_VERSION)
        .with(BoundObjectReference::KIND, Secret::KIND_NAME)
        .with(BoundObjectReference::NAME, name)
        .with(BoundObjectReference::UID, secret.uid());
    let spec = TokenRequestSpec::default()
        .with(TokenRequestSpec::BOUND_OBJECT_REF, bound_object)
        .with(TokenRequestSpec::EXPIRATION_SECONDS, i64::try_from(life.as_secs()).unwrap_or(i64::MAX));
    let request = TokenRequest::default()
        .with(TokenRequest::API_VERSION, "authentication.k8s.io/v1")
        .with(TokenRequest::KIND, "TokenRequest")
        .with(TokenRequest::SPEC, spec);
    let answer = accounts.create_token_request(name, &PostParams::default(), &request).await;
    let answer = answer.context(failed())?;
    let token = answer
        .status()
        .field(TokenRequestStatus::TOKEN)
        .get()
        .context("the API server returned no token")?
        .to_owned();
    // The API server may shorten the lifetime.
    let end = answer.status().expiration_timestamp().to_string();
    let note = json!({"metadata": {"annotations": KUBECONFIG_ENDS.entries(&end)}});
    api::<Secret>(client).patch(name, &PatchParams::default(), &Patch::Merge(note)).await.context(failed())?;
    Ok(Login { token, end, namespace: rights.into_iter().find_map(|right| right.namespace) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeconfig_expiry_is_read_from_either_spelling_of_its_annotation() {
        for key in ["isopod.io/kubeconfig-ends", "isopod.dev/kubeconfig-ends"] {
            let mut secret = ObjectMeta::default();
            secret.annotations_mut().insert(key, "2030-01-01T00:00:00Z");
            assert_eq!(expiry(&secret).as_deref(), Some("2030-01-01T00:00:00Z"), "{key}");
        }
    }
}
