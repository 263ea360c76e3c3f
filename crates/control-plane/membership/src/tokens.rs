//! Stores join tokens in the cluster: Kubernetes bootstrap tokens, plus the encrypted join bundle for server tokens.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use isopod_api::keys::JOIN_SECRET_TYPE;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::core::Secret;
use isopod_api::view::rbac::{PolicyRule, Role, RoleBinding, RoleRef, Subject};
use isopod_client::{Api, Client};
use isopod_pki::shared::{Bundle, Settings};
use isopod_pki::tls::certificates;
use jiff::Timestamp;
use kube::api::{DeleteParams, ListParams};

use crate::error::{Context, Error, refused};
use crate::join_request::open_bundle;
use crate::objects::{apply, create, dependent};
use crate::server::settings_path;
use crate::token::Token;

pub(crate) const NAMESPACE: &str = "kube-system";
/// The field selector for bootstrap tokens.
pub(crate) const SELECTOR: &str = "type=bootstrap.kubernetes.io/token";
/// The group that joining servers are in.
pub(crate) const GROUP: &str = "system:bootstrappers:isopod:servers";
/// The group of joining nodes. It is kubeadm's, so that tokens work across both tools.
pub(crate) const NODE_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";

/// A join token stored in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenInfo {
    /// The second part of the token.
    pub id: String,
    /// What may join with it: `servers` or `nodes`.
    pub purpose: &'static str,
    /// When it expires, as stored by the API server; empty if it does not.
    pub end: String,
}

/// Name of the Secret that the token decrypts.
pub(crate) fn bundle_name(id: &str) -> String {
    format!("isopod-join-{id}")
}

fn token_name(id: &str) -> String {
    format!("bootstrap-token-{id}")
}

fn secrets(client: &Client) -> Api<Secret> {
    Api::namespaced(client.clone(), NAMESPACE)
}

/// Lists the join tokens.
///
/// # Errors
/// The API request fails.
pub async fn list(client: &Client) -> Result<Vec<TokenInfo>, Error> {
    let tokens = ListParams::default().fields(SELECTOR);
    let found = secrets(client).list(&tokens).await.context("failed to list tokens")?;
    Ok(found.items.iter().filter_map(known).collect())
}

/// A field of a token's Secret; empty if it is missing.
pub(crate) fn field(secret: &Secret, key: &str) -> String {
    String::from_utf8_lossy(&secret.data().entry(key).decode()).into_owned()
}

fn known(secret: &Secret) -> Option<TokenInfo> {
    let text = |key: &str| field(secret, key);
    let groups = text("auth-extra-groups");
    let purposes = [(GROUP, "servers"), (NODE_GROUP, "nodes")];
    let (_, purpose) = purposes.into_iter().find(|(group, _)| groups.contains(group))?;
    Some(TokenInfo { id: text("token-id"), purpose, end: text("expiration") })
}

/// Deletes a token and the objects that it owns.
///
/// # Errors
/// The token does not exist, or deletion is not permitted.
pub async fn delete(client: &Client, id: &str) -> Result<(), Error> {
    let deleted = secrets(client).delete(&token_name(id), &DeleteParams::default()).await;
    deleted.context(format!("failed to delete token {id}")).map(drop)
}

/// A new token for the cluster of the server with this data directory.
fn new_token(data_dir: &Path) -> Result<Token, Error> {
    let (id, secret) = Token::random_credentials()?;
    with_credentials(data_dir, id, secret)
}

/// The token with this ID and secret for the cluster of the server with this data directory.
pub(crate) fn with_credentials(data_dir: &Path, id: String, secret: String) -> Result<Token, Error> {
    let path = data_dir.join("pki/serving-ca.crt");
    let pem = std::fs::read_to_string(&path).context(format!("failed to read {}", path.display()))?;
    let bundle = certificates(&pem).context("invalid serving CA certificate")?;
    Ok(Token::new(bundle.first().context("the serving CA bundle is empty")?, id, secret))
}

/// The bootstrap token Secret.
pub(crate) fn token_secret(
    token: &Token,
    group: &str,
    description: &str,
    end: Option<Timestamp>,
) -> Result<Secret, Error> {
    let data = BTreeMap::from([
        ("token-id", token.id.as_str()),
        ("token-secret", token.secret()),
        ("usage-bootstrap-authentication", "true"),
        ("auth-extra-groups", group),
        ("description", description),
    ]);
    let mut secret = Secret::named(NAMESPACE, &token_name(&token.id))
        .with(Secret::TYPE, "bootstrap.kubernetes.io/token")
        .with(Secret::STRING_DATA, data);
    if let Some(end) = end {
        let second = jiff::TimestampRound::new().smallest(jiff::Unit::Second);
        let end = end.round(second).context("invalid token expiration")?.to_string();
        secret.string_data_mut().insert("expiration", end);
    }
    Ok(secret)
}

/// Creates a token with which a node can get its certificate. RBAC roles define what the token's group may do.
///
/// # Errors
/// This is not a server's data directory, or the API server rejects the token.
pub async fn create_for_node(
    client: &Client,
    data_dir: &Path,
    now: Timestamp,
    life: Duration,
) -> Result<Token, Error> {
    let token = new_token(data_dir)?;
    post(client, &token_secret(&token, NODE_GROUP, "lets a node join", Some(now + life))?).await?;
    Ok(token)
}

/// Creates a server token and the join bundle encrypted with it. All other objects created are owned by the token's
/// Secret and are deleted with it.
///
/// # Errors
/// The server with this data directory is not in HA mode, or the API server rejects the token.
pub async fn create_for_server(
    client: &Client,
    data_dir: &Path,
    now: Timestamp,
    life: Duration,
) -> Result<Token, Error> {
    let (bundle, token) = (bundle(data_dir)?, new_token(data_dir)?);
    let secret = token_secret(&token, GROUP, "lets a server join the control plane", Some(now + life))?;
    let stored = post(client, &secret).await?;
    grant_bundle(client, &token, &stored, &bundle).await?;
    Ok(token)
}

/// The keys and settings that a joining server needs.
pub(crate) fn bundle(data_dir: &Path) -> Result<Bundle, Error> {
    let Some(settings) = Settings::read(&settings_path(data_dir))? else {
        return Err(refused(
            "this server is not in HA mode: restart it with --cluster-init so that other servers \
             can join; nodes join with a token from `isopod token create --node`",
        ));
    };
    Ok(Bundle::read(&data_dir.join("pki"), settings)?)
}

/// Gives the bundle of an issued server token this server's settings, which change when a CIDR is widened or added.
///
/// The bundle keeps its keys, so that a token from before a CA rotation does not reveal the new CAs.
pub(crate) async fn update_settings(client: &Client, data_dir: &Path, stored: &Secret) -> Result<(), Error> {
    let token = with_credentials(data_dir, field(stored, "token-id"), field(stored, "token-secret"))?;
    let sealed = secrets(client).get_opt(&bundle_name(&token.id)).await;
    let sealed = sealed.context("failed to get the token's Secret")?;
    // No server can join with a bundle that is missing or damaged.
    let bundle = sealed.and_then(|sealed| open_bundle(&token, &sealed).ok());
    match bundle.zip(Settings::read(&settings_path(data_dir))?) {
        Some((mut bundle, settings)) if bundle.settings != settings => {
            bundle.settings = settings;
            grant_bundle(client, &token, stored, &bundle).await
        }
        _ => Ok(()),
    }
}

/// Stores the bundle encrypted with the token, whose stored Secret is `owner`, and lets the token read it.
pub(crate) async fn grant_bundle(
    client: &Client,
    token: &Token,
    owner: &Secret,
    bundle: &Bundle,
) -> Result<(), Error> {
    let sealed = token.seal(&serde_json::to_vec(bundle).context("failed to encode the join bundle")?)?;
    let name = bundle_name(&token.id);
    let secret = dependent::<Secret, _>(&name, owner)
        .with(Secret::TYPE, JOIN_SECRET_TYPE)
        .with(Secret::DATA, BTreeMap::from([("bundle", sealed.as_slice())]));
    apply(client, &secret).await.context("failed to write the token's Secret")?;

    let rule = PolicyRule::default()
        .with(PolicyRule::API_GROUPS, [Secret::GROUP])
        .with(PolicyRule::RESOURCES, [Secret::PLURAL])
        .with(PolicyRule::RESOURCE_NAMES, [&name])
        .with(PolicyRule::VERBS, ["get"]);
    let role = dependent::<Role, _>(&name, owner).with(Role::RULES, [rule]);
    apply(client, &role).await.context("failed to write the token's Role")?;

    let role_ref = RoleRef::default()
        .with(RoleRef::API_GROUP, Role::GROUP)
        .with(RoleRef::KIND, Role::KIND_NAME)
        .with(RoleRef::NAME, &name);
    let subject = Subject::default()
        .with(Subject::API_GROUP, Role::GROUP)
        .with(Subject::KIND, "User")
        .with(Subject::NAME, format!("system:bootstrap:{}", token.id));
    let binding = dependent::<RoleBinding, _>(&name, owner)
        .with(RoleBinding::ROLE_REF, role_ref)
        .with(RoleBinding::SUBJECTS, [subject]);
    apply(client, &binding).await.context("failed to write the token's RoleBinding").map(drop)
}

/// Creates a token's Secret and returns it as stored.
async fn post(client: &Client, secret: &Secret) -> Result<Secret, Error> {
    let created = create(client, secret).await.context("failed to create the token's Secret")?;
    (!created.uid().is_empty()).then_some(created).context("the created object has no UID")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_purpose_is_derived_from_its_extra_groups() {
        let secret = |groups: &str| {
            let data = [
                ("token-id", "abcdef"),
                ("expiration", "2026-01-02T03:04:05Z"),
                ("auth-extra-groups", groups),
            ]
            .map(|(key, text)| (key, text.as_bytes()));
            known(&Secret::default().with(Secret::DATA, BTreeMap::from(data)))
        };
        let end = "2026-01-02T03:04:05Z".to_owned();
        let want = |purpose| Some(TokenInfo { id: "abcdef".to_owned(), purpose, end: end.clone() });
        assert_eq!(secret(GROUP), want("servers"));
        assert_eq!(secret(NODE_GROUP), want("nodes"));
        assert_eq!(secret("system:bootstrappers:other"), None);
    }
}
