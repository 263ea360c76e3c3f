//! The Auth service and client authentication.
//!
//! A client is identified by the token in each request's metadata, or else by its certificate. Authorization happens
//! where the request takes effect: for commands when they are applied, for reads around their execution.

use std::sync::Arc;

use http::HeaderMap;
use isopod_etcd_core::{Caller, Op, State};
use isopod_kv::{
    AlarmRequest, AlarmResponse, AuthDisableRequest, AuthDisableResponse, AuthEnableRequest,
    AuthEnableResponse, AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest,
    AuthRoleDeleteResponse, AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse,
    AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse,
    AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse, Error,
    alarm_request,
};

use super::kv::own;
use crate::engine::{Engine, current_caller};

/// A client's credentials.
#[derive(Debug, Default)]
pub(crate) struct Credentials {
    /// From the request's metadata.
    token: Option<String>,
    /// From the certificate, which the handshake has verified.
    common_name: Option<String>,
}

impl Credentials {
    pub(crate) fn new(headers: &HeaderMap, common_name: Option<String>) -> Credentials {
        // gRPC clients use the first header, gateways the second.
        let token = headers.get("token").or_else(|| headers.get("authorization"));
        let token = token.and_then(|value| value.to_str().ok());
        let token = token.map(|token| token.strip_prefix("Bearer ").unwrap_or(token).to_owned());
        Credentials { token, common_name }
    }

    /// Authenticates the client against the current state.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`].
    pub(super) async fn caller(&self, engine: &Engine) -> Result<Caller, Error> {
        if self.token.is_none() && self.common_name.is_none() {
            return Ok(Caller::default());
        }
        let (enabled, revision) = engine.with_auth(|auth| (auth.is_enabled(), auth.revision()));
        match (&self.token, &self.common_name) {
            (Some(token), _) if enabled => engine.token_caller(token).await,
            (None, Some(name)) => Ok(Caller { user: name.clone(), revision }),
            _ => Ok(Caller::default()),
        }
    }
}

/// What a method requires of its caller before it is dispatched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequiredAccess {
    /// Nothing, not even a valid token.
    Nobody,
    /// The method, or its command, checks the caller itself.
    Method,
    /// An authenticated user, if authentication is enabled.
    Authenticated,
    /// The root role, if authentication is enabled.
    Root,
}

impl RequiredAccess {
    pub(super) fn check(self, engine: &Engine, caller: &Caller) -> Result<(), Error> {
        match self {
            RequiredAccess::Nobody | RequiredAccess::Method => Ok(()),
            RequiredAccess::Authenticated => engine.with_auth(|auth| auth.check_authenticated(caller)),
            RequiredAccess::Root => engine.with_auth(|auth| auth.check_root(caller)),
        }
    }
}

/// Defines methods that only propose their request as a command.
macro_rules! changes {
    ($($name:ident($request:ident) -> $response:ident = $op:ident;)*) => {$(
        pub(super) async fn $name(engine: Arc<Engine>, request: $request) -> Result<$response, Error> {
            Ok($response { header: engine.change_auth(Op::$op(request)).await? })
        }
    )*};
}

changes! {
    enable(AuthEnableRequest) -> AuthEnableResponse = AuthEnable;
    disable(AuthDisableRequest) -> AuthDisableResponse = AuthDisable;
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse = UserDelete;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse = UserGrantRole;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse = UserRevokeRole;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse = RoleAdd;
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = RoleDelete;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse
        = RoleRevokePermission;
}

pub(super) async fn role_grant_permission(
    engine: Arc<Engine>,
    mut request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, Error> {
    if let Some(permission) = &mut request.perm {
        own(&mut permission.key);
        own(&mut permission.range_end);
    }
    let header = engine.change_auth(Op::RoleGrantPermission(request)).await?;
    Ok(AuthRoleGrantPermissionResponse { header })
}

pub(super) async fn user_add(
    engine: Arc<Engine>,
    request: AuthUserAddRequest,
) -> Result<AuthUserAddResponse, Error> {
    root(&engine).await?;
    Ok(AuthUserAddResponse { header: engine.user_add(request).await? })
}

pub(super) async fn user_change_password(
    engine: Arc<Engine>,
    request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Error> {
    root(&engine).await?;
    Ok(AuthUserChangePasswordResponse { header: engine.user_change_password(request).await? })
}

/// Rejects non-root callers before a password is hashed for them. The command is checked again when applied.
async fn root(engine: &Engine) -> Result<(), Error> {
    engine.checked(|state, caller| state.auth().check_root(caller), async { Ok(()) }).await
}

pub(super) async fn authenticate(
    engine: Arc<Engine>,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Error> {
    let (header, token) = engine.authenticate(&request.name, &request.password).await?;
    Ok(AuthenticateResponse { header, token })
}

pub(super) async fn status(
    engine: Arc<Engine>,
    _request: AuthStatusRequest,
) -> Result<AuthStatusResponse, Error> {
    engine.catch_up().await?;
    let (enabled, auth_revision) = engine.with_auth(|auth| (auth.is_enabled(), auth.revision()));
    Ok(AuthStatusResponse { header: engine.shared().header(), enabled, auth_revision })
}

pub(super) async fn user_get(
    engine: Arc<Engine>,
    request: AuthUserGetRequest,
) -> Result<AuthUserGetResponse, Error> {
    let check = |state: &State, caller: &Caller| state.auth().check_user(caller, &request.name);
    let read = async {
        engine.catch_up().await?;
        engine.with_auth(|auth| auth.user_roles(&request.name).map(<[String]>::to_vec))
    };
    let roles = engine.checked(check, read).await?;
    Ok(AuthUserGetResponse { header: engine.shared().header(), roles })
}

pub(super) async fn role_get(
    engine: Arc<Engine>,
    request: AuthRoleGetRequest,
) -> Result<AuthRoleGetResponse, Error> {
    let check = |state: &State, caller: &Caller| state.auth().check_role(caller, &request.role);
    let read = async {
        engine.catch_up().await?;
        engine.with_auth(|auth| auth.role_permissions(&request.role))
    };
    let perm = engine.checked(check, read).await?;
    Ok(AuthRoleGetResponse { header: engine.shared().header(), perm })
}

pub(super) async fn user_list(
    engine: Arc<Engine>,
    _request: AuthUserListRequest,
) -> Result<AuthUserListResponse, Error> {
    let read = async {
        engine.catch_up().await?;
        Ok(engine.with_auth(|auth| auth.users().cloned().collect()))
    };
    let users = engine.checked(|state, caller| state.auth().check_root(caller), read).await?;
    Ok(AuthUserListResponse { header: engine.shared().header(), users })
}

pub(super) async fn role_list(
    engine: Arc<Engine>,
    _request: AuthRoleListRequest,
) -> Result<AuthRoleListResponse, Error> {
    let read = async {
        engine.catch_up().await?;
        Ok(engine.with_auth(|auth| auth.roles().cloned().collect()))
    };
    let roles = engine.checked(|state, caller| state.auth().check_root(caller), read).await?;
    Ok(AuthRoleListResponse { header: engine.shared().header(), roles })
}

/// Any authenticated user may list alarms; only root may change them.
pub(super) async fn alarm(engine: Arc<Engine>, request: AlarmRequest) -> Result<AlarmResponse, Error> {
    let list = request.action == alarm_request::AlarmAction::Get as i32;
    let rights = if list { RequiredAccess::Authenticated } else { RequiredAccess::Root };
    if let Some(caller) = current_caller() {
        rights.check(&engine, &caller)?;
    }
    engine.alarm(request).await
}
