//! The TokenRequest API: `serviceaccounts/<name>/token`.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::field::{Error, Path};
use isopod_api::json;
use isopod_api::status::Status;
use isopod_api::{Value, object::split_api_version};
use isopod_apiserver_core::admission::{TokenDenial, node_may_request_token, node_of};
use isopod_client::Clock;
use isopod_rules::volumes::ephemeral_claim_name;
use jiff::Timestamp;

use super::service_account::{Bound, TokenSpec};
use super::{ServiceAccountTokens, extended};
use crate::layers::{Attributes, Authorizer, Decision, Layers, Objects, VirtualRequest, VirtualResource};

const GROUP: &str = "authentication.k8s.io";
/// The default token lifetime.
const DEFAULT_SECONDS: i64 = 3600;
/// The minimum lifetime that a client may request.
const MIN_SECONDS: i64 = 600;

/// Issues tokens.
pub(super) struct TokenRequest {
    tokens: Arc<ServiceAccountTokens>,
    objects: Arc<dyn Objects>,
    clock: Arc<dyn Clock>,
    /// Authorizes additional audiences for nodes.
    layers: Layers,
    /// Whether pod tokens are extended beyond the requested lifetime.
    extends: bool,
    /// Whether the NodeRestriction admission plugin is enabled.
    restricts_nodes: bool,
}

impl TokenRequest {
    pub(super) fn new(
        tokens: Arc<ServiceAccountTokens>,
        objects: Arc<dyn Objects>,
        clock: Arc<dyn Clock>,
        authorizers: &[Arc<dyn Authorizer>],
        extends: bool,
        restricts_nodes: bool,
    ) -> Self {
        let layers = Layers { authorizers: authorizers.to_vec(), ..Layers::default() };
        Self { tokens, objects, clock, layers, extends, restricts_nodes }
    }

    async fn must_get(&self, resource: &str, namespace: &str, name: &str) -> Result<Value, Status> {
        let found = self.objects.get_latest("", resource, namespace, name).await?;
        found.ok_or_else(|| Status::not_found("", resource, name))
    }

    /// NodeRestriction: a kubelet gets tokens only for pods on its node, and only for audiences that their volumes need
    /// or that it is authorized for.
    async fn check_node(&self, request: &VirtualRequest<'_>, object: &Value) -> Result<(), Status> {
        let Some(node) = node_of(request.user).filter(|_| self.restricts_nodes) else { return Ok(()) };
        let pod = match object.pointer("/spec/boundObjectRef/name").and_then(Value::as_str) {
            Some(name) => self.objects.get_latest("", "pods", request.namespace, name).await?,
            None => None,
        };
        let for_drivers = match &pod {
            Some(pod) => self.audiences_of_drivers(request.namespace, pod).await?,
            None => BTreeSet::new(),
        };
        let refused = |why: String| Status::forbidden("", "serviceaccounts", request.name, &why);
        if node.is_empty() {
            return Err(refused(format!("could not determine node from user {:?}", request.user.name)));
        }
        let further =
            node_may_request_token(node, object, pod.as_ref(), &for_drivers).map_err(
                |denial| match denial {
                    TokenDenial::PodNotFound(name) => Status::not_found("", "pod", &name),
                    denial => refused(denial.to_string()),
                },
            )?;
        let Some(audience) = further else { return Ok(()) };
        let attributes = Attributes {
            verb: "request-serviceaccounts-token-audience".into(),
            version: "v1".to_owned(),
            resource: audience.to_owned(),
            namespace: request.namespace.to_owned(),
            name: request.name.to_owned(),
            is_resource: true,
            ..Attributes::default()
        };
        if let Decision::Allow(_) = self.layers.authorize(request.user, &attributes).await {
            return Ok(());
        }
        let user = &request.user.name;
        Err(refused(format!(
            "audience {audience:?} not found in pod spec volume, {user} is not authorized to request tokens for this audience"
        )))
    }

    /// The audiences in the token requests of the CSI drivers of a pod's volumes.
    async fn audiences_of_drivers(&self, namespace: &str, pod: &Value) -> Result<BTreeSet<String>, Status> {
        let text = |value: &Value, pointer: &str| {
            value.pointer(pointer).and_then(Value::as_str).filter(|t| !t.is_empty()).map(str::to_owned)
        };
        let driver_of = |source: &Value| {
            let successor =
                || isopod_rules::csi_translation::driver_by_field(|kind| source.get(kind).is_some());
            text(source, "/csi/driver").or_else(|| successor().map(str::to_owned))
        };
        let mut audiences = BTreeSet::new();
        for volume in pod.pointer("/spec/volumes").and_then(Value::as_array).into_iter().flatten() {
            let own = || Some(ephemeral_claim_name(&text(pod, "/metadata/name")?, &text(volume, "/name")?));
            let own = volume.get("ephemeral").and_then(|_| own());
            let mut driver = driver_of(volume);
            if let Some(claim) = text(volume, "/persistentVolumeClaim/claimName").or(own) {
                let claim = self.objects.get("", "persistentvolumeclaims", namespace, &claim).await?;
                if let Some(name) = claim.and_then(|claim| text(&claim, "/spec/volumeName")) {
                    let volume = self.objects.get("", "persistentvolumes", "", &name).await?;
                    driver = volume.and_then(|volume| driver_of(volume.get("spec")?));
                }
            }
            let Some(driver) = driver else { continue };
            let driver =
                self.objects.get("storage.k8s.io", "csidrivers", "", &driver).await?.unwrap_or_default();
            let requests = driver.pointer("/spec/tokenRequests").and_then(Value::as_array);
            let asked = requests.into_iter().flatten();
            audiences.extend(asked.map(|request| text(request, "/audience").unwrap_or_default()));
        }
        Ok(audiences)
    }

    /// Fills in what the token is bound to.
    async fn bind(&self, spec: &mut TokenSpec, reference: &Value) -> Result<(), Status> {
        let text = |key: &str| reference.get(key).and_then(Value::as_str).unwrap_or("");
        let (name, kind) = (text("name"), text("kind"));
        let (group, version) = split_api_version(text("apiVersion"));
        let namespace = spec.namespace.clone();
        let object = match (group, kind) {
            ("", "Pod") => {
                let pod = self.must_get("pods", &namespace, name).await?;
                let runs_as = pod.pointer("/spec/serviceAccountName").and_then(Value::as_str).unwrap_or("");
                if runs_as != spec.account.name {
                    return Err(Status::bad_request(format!(
                        "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
                        spec.account.name
                    )));
                }
                if let Some(node) =
                    pod.pointer("/spec/nodeName").and_then(Value::as_str).filter(|n| !n.is_empty())
                {
                    let found = self.objects.get("", "nodes", "", node).await?;
                    let uid = found.as_ref().map(uid_of).unwrap_or_default();
                    spec.node = Some(Bound { name: node.to_owned(), uid });
                }
                spec.pod = Some(Bound { name: name.to_owned(), uid: uid_of(&pod) });
                pod
            }
            ("", "Secret") => {
                let secret = self.must_get("secrets", &namespace, name).await?;
                spec.secret = Some(Bound { name: name.to_owned(), uid: uid_of(&secret) });
                secret
            }
            ("", "Node") => {
                let node = self.must_get("nodes", "", name).await?;
                spec.node = Some(Bound { name: name.to_owned(), uid: uid_of(&node) });
                node
            }
            _ => {
                return Err(Status::bad_request(format!(
                    "cannot bind token to object of type {group}/{version}, Kind={kind}"
                )));
            }
        };
        let wanted = text("uid");
        if !wanted.is_empty() && wanted != uid_of(&object) {
            let why = format!(
                "the UID in the bound object reference ({wanted}) does not match the UID in record. The object might \
                 have been deleted and then recreated"
            );
            return Err(Status::conflict(group, kind, name, &why));
        }
        Ok(())
    }
}

/// The credential ID of the token in an answered TokenRequest. It links the token's uses to who requested it.
pub(crate) fn issued_credential_id(answer: &Value) -> Option<String> {
    let claims = super::jwt::unverified_claims(answer["status"]["token"].as_str()?)?;
    Some(format!("JTI={}", claims["jti"].as_str()?))
}

fn uid_of(object: &Value) -> String {
    object.pointer("/metadata/uid").and_then(Value::as_str).unwrap_or("").to_owned()
}

fn validate(spec: &Value) -> Vec<Error> {
    let path = Path::new("spec");
    let mut errors = Vec::new();
    if let Some(seconds) = spec.get("expirationSeconds").and_then(Value::as_i64) {
        let path = path.child("expirationSeconds");
        if seconds < MIN_SECONDS {
            errors.push(Error::invalid(&path, seconds, "may not specify a duration less than 10 minutes"));
        }
        if seconds > 1 << 32 {
            errors.push(Error::invalid(
                &path,
                seconds,
                "may not specify a duration larger than 2^32 seconds",
            ));
        }
    }
    errors
}

#[async_trait]
impl VirtualResource for TokenRequest {
    fn resource(&self) -> (&'static str, &'static str, &'static str) {
        ("", "serviceaccounts", "token")
    }

    async fn create(&self, request: &VirtualRequest<'_>, mut object: Value) -> Result<Value, Status> {
        for (field, own) in [("name", request.name), ("namespace", request.namespace)] {
            let given = object["metadata"].get(field).and_then(Value::as_str).unwrap_or("").to_owned();
            if !given.is_empty() && given != own {
                let why = format!("must match the service account {field} if specified");
                let error = Error::invalid(&Path::new("metadata").child(field), given, why);
                return Err(Status::invalid(GROUP, "TokenRequest", request.name, &[error]));
            }
            object["metadata"][field] = json!(own);
        }
        let account = self.must_get("serviceaccounts", request.namespace, request.name).await?;
        let uid = uid_of(&account);
        if let Some(given) =
            object["metadata"]["uid"].as_str().filter(|given| !given.is_empty() && *given != uid)
        {
            let why = format!(
                "the UID in the token request ({given}) does not match the UID of the service account ({uid})"
            );
            return Err(Status::conflict(GROUP, "TokenRequest", request.name, &why));
        }
        object["metadata"]["uid"] = json!(uid);
        let asked = object.get("spec").cloned().unwrap_or_default();
        self.check_node(request, &object).await?;
        let mut errors = validate(&asked);
        // They belong to tokens for webhooks, which upstream disables by default.
        if let Some(attestations) = asked.get("attestations") {
            let why = "attestations may only be specified with a webhook bound object reference";
            errors.push(Error::invalid(&Path::new("spec").child("attestations"), attestations.clone(), why));
        }
        if !errors.is_empty() {
            return Err(Status::invalid(GROUP, "TokenRequest", request.name, &errors));
        }
        let seconds = asked.get("expirationSeconds").and_then(Value::as_i64).unwrap_or(DEFAULT_SECONDS);
        let max = self.tokens.max_seconds;
        if seconds > max {
            let _ = request
                .warning
                .set(format!("requested expiration of {seconds} seconds shortened to {max} seconds"));
        }
        let seconds = seconds.min(max);
        let audiences: Vec<String> = asked
            .get("audiences")
            .and_then(Value::as_array)
            .map(|list| list.iter().filter_map(Value::as_str).map(str::to_owned).collect())
            .unwrap_or_default();
        let mut spec = TokenSpec {
            namespace: request.namespace.to_owned(),
            account: Bound { name: request.name.to_owned(), uid },
            audiences: if audiences.is_empty() { self.tokens.audiences().to_vec() } else { audiences },
            seconds,
            extended: false,
            pod: None,
            secret: None,
            node: None,
        };
        if let Some(reference) = asked.get("boundObjectRef").filter(|reference| !reference.is_null()) {
            self.bind(&mut spec, reference).await?;
        }
        spec.extended = self.extends
            && spec.pod.is_some()
            && seconds == extended::MARK_SECONDS
            && spec.audiences.iter().all(|audience| self.tokens.audiences().contains(audience));
        let now = self.clock.now();
        let id = uuid::Uuid::new_v4().to_string();
        let token = self.tokens.issue(&spec, &id, now).await.map_err(Status::internal)?;
        let end = Timestamp::from_second(now.as_second() + seconds).map_err(Status::internal)?;
        object["metadata"]["creationTimestamp"] = json!(whole_seconds(now));
        object["spec"]["audiences"] = json!(spec.audiences);
        object["spec"]["expirationSeconds"] = json!(seconds);
        object["status"] = json!({"token": token, "expirationTimestamp": whole_seconds(end)});
        Ok(object)
    }
}

fn whole_seconds(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
