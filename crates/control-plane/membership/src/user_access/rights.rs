//! Users' roles, read from the cluster's role bindings, whoever created them.
//!
//! A ClusterRoleBinding has the fields of a RoleBinding, and is held as one.

use isopod_api::json;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::rbac::{ClusterRole, ClusterRoleBinding, Role, RoleBinding, RoleRef, Subject};
use isopod_client::{Api, Client};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions};

use super::{NAMESPACE, is};
use crate::error::{Context, Error, refused};
use crate::objects::{api_of, create};

/// A role granted to a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleGrant {
    /// The role's name.
    pub role: String,
    /// The namespace in which it applies; `None` is cluster-wide.
    pub namespace: Option<String>,
}

/// Creates a binding of either kind.
pub(super) async fn bind(client: &Client, binding: &RoleBinding) -> Result<(), kube::Error> {
    if binding.kind() == ClusterRoleBinding::KIND_NAME {
        create(client, binding.cast::<ClusterRoleBinding>()).await.map(drop)
    } else {
        create(client, binding).await.map(drop)
    }
}

/// Removes a user from a binding, and deletes the binding if no subject is left.
pub(super) async fn unbind(client: &Client, binding: &RoleBinding, name: &str) -> Result<(), kube::Error> {
    let others: Vec<&Subject> =
        binding.subjects().iter().filter(|subject| !is_subject(subject, name)).collect();
    let done = if binding.namespace().is_empty() {
        keep_subjects(client, binding.cast::<ClusterRoleBinding>(), others).await
    } else {
        keep_subjects(client, binding, others).await
    };
    match done {
        Err(error) if is(&error, 404) => Ok(()),
        done => done,
    }
}

/// Leaves these subjects in a binding, or deletes it for none, unless it has changed.
async fn keep_subjects<K: BuiltInKind>(
    client: &Client,
    binding: &K,
    subjects: Vec<&Subject>,
) -> Result<(), kube::Error> {
    let api = api_of(client, binding);
    if subjects.is_empty() {
        let [uid, resource_version] =
            [binding.uid(), binding.resource_version()].map(|text| Some(text.to_owned()));
        let params = DeleteParams::default().preconditions(Preconditions { resource_version, uid });
        api.delete(binding.name(), &params).await.map(drop)
    } else {
        let patch =
            json!({"metadata": {"resourceVersion": binding.resource_version()}, "subjects": subjects});
        api.patch(binding.name(), &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
    }
}

/// All ClusterRoleBindings and RoleBindings.
pub(super) async fn bindings(client: &Client) -> Result<Vec<RoleBinding>, Error> {
    let (all, failed) = (ListParams::default(), "failed to list role bindings");
    let cluster_wide = Api::<ClusterRoleBinding>::all(client.clone()).list(&all).await.context(failed)?;
    let namespaced = Api::<RoleBinding>::all(client.clone()).list(&all).await.context(failed)?;
    Ok(cluster_wide
        .into_iter()
        .map(|binding| RoleBinding::from_json(binding.into()))
        .chain(namespaced)
        .collect())
}

/// Whether a subject is this user, as a ServiceAccount or by its user name.
fn is_subject(subject: &Subject, name: &str) -> bool {
    match subject.kind() {
        "ServiceAccount" => subject.name() == name && subject.namespace() == NAMESPACE,
        "User" => subject.name() == format!("system:serviceaccount:{NAMESPACE}:{name}"),
        _ => false,
    }
}

pub(super) fn names(binding: &RoleBinding, name: &str) -> bool {
    binding.subjects().iter().any(|subject| is_subject(subject, name))
}

pub(super) fn rights(bindings: &[RoleBinding], name: &str) -> Vec<RoleGrant> {
    let grant = |binding: &RoleBinding| RoleGrant {
        role: binding.role_ref().name().to_owned(),
        namespace: Some(binding.namespace().to_owned()).filter(|namespace| !namespace.is_empty()),
    };
    bindings.iter().filter(|binding| names(binding, name)).map(grant).collect()
}

/// The role's kind: ClusterRole if one exists, else Role.
pub(super) async fn role_kind(
    client: &Client,
    role: &str,
    namespace: Option<&str>,
) -> Result<&'static str, Error> {
    let failed = format!("failed to get role {role}");
    if Api::<ClusterRole>::all(client.clone()).get_opt(role).await.context(&failed)?.is_some() {
        return Ok(ClusterRole::KIND_NAME);
    }
    if let Some(namespace) = namespace
        && Api::<Role>::namespaced(client.clone(), namespace).get_opt(role).await.context(failed)?.is_some()
    {
        return Ok(Role::KIND_NAME);
    }
    Err(refused(format!("role {role} not found: `kubectl get clusterroles` lists the available roles")))
}

pub(super) fn binding(name: &str, role: &str, role_kind: &str, namespace: Option<&str>) -> RoleBinding {
    let role_ref = RoleRef::default()
        .with(RoleRef::API_GROUP, Role::GROUP)
        .with(RoleRef::KIND, role_kind)
        .with(RoleRef::NAME, role);
    let subject = Subject::default()
        .with(Subject::KIND, "ServiceAccount")
        .with(Subject::NAME, name)
        .with(Subject::NAMESPACE, NAMESPACE);
    let kind = if namespace.is_some() { RoleBinding::KIND_NAME } else { ClusterRoleBinding::KIND_NAME };
    RoleBinding::named(namespace.unwrap_or_default(), &format!("isopod-user:{name}:{role}"))
        .with(RoleBinding::KIND, kind)
        .with(RoleBinding::ROLE_REF, role_ref)
        .with(RoleBinding::SUBJECTS, [subject])
}

#[cfg(test)]
mod tests {
    use super::*;

    const RBAC: &str = RoleBinding::GROUP_VERSION;

    #[test]
    fn roles_are_found_through_service_account_and_user_subjects() {
        let bindings = [
            binding("anna", "edit", "ClusterRole", Some("shop")).into(),
            binding("anna", "view", "ClusterRole", None).into(),
            binding("ben", "admin", "ClusterRole", None).into(),
            json!({"apiVersion": RBAC, "kind": "RoleBinding", "metadata": {"name": "x", "namespace": "blog"},
                "roleRef": {"name": "reader"}, "subjects": [
                    {"kind": "User", "name": "system:serviceaccount:isopod-users:anna"},
                    {"kind": "ServiceAccount", "name": "anna", "namespace": "blog"}]}),
            json!({"apiVersion": RBAC, "kind": "RoleBinding", "metadata": {"name": "y", "namespace": "blog"},
                "roleRef": {"name": "writer"}, "subjects": [{"kind": "User", "name": "anna"}]}),
            json!({"apiVersion": RBAC, "kind": "RoleBinding", "metadata": {"name": "z"}, "roleRef": {"name": "z"}}),
        ];
        let bindings = bindings.map(RoleBinding::from_json);
        let has = |name: &str| {
            let rights = rights(&bindings, name).into_iter();
            rights.map(|right| format!("{} {:?}", right.role, right.namespace)).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(has("anna"), "edit Some(\"shop\"), view None, reader Some(\"blog\")");
        assert_eq!((has("ben").as_str(), has("carl").as_str()), ("admin None", ""));
    }
}
