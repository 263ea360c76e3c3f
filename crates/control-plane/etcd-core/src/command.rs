//! Log commands, encoded as protobuf. A command is the client's request: a transaction's comparisons are evaluated when
//! it is applied, never when it is logged.
//!
//! Tags are never reused. A member that finds an unknown operation must stop rather than skip it, or it would diverge.
//! Tags 16 to 19 and 40 and up are free.

use isopod_kv::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, CompactionRequest, DeleteRangeRequest, LeaseCheckpointRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest, request_op,
};

use crate::auth::{Authenticate, Caller};

/// One entry's payload.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct Command {
    /// The operation. Absent in the empty entry with which a leader begins its term.
    #[prost(oneof = "Op", tags = "1, 2, 3, 4, 5, 6, 7, 8, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31")]
    pub op: Option<Op>,
    /// The client that made the request; `None` for internal and in-process commands, which are not restricted.
    #[prost(message, optional, tag = "15")]
    pub caller: Option<Caller>,
}

/// An operation on the state. The requests are the client's own.
#[derive(Clone, PartialEq, Eq, ::prost::Oneof)]
pub enum Op {
    /// Write one key.
    #[prost(message, tag = "1")]
    Put(PutRequest),
    /// Delete a range.
    #[prost(message, tag = "2")]
    DeleteRange(DeleteRangeRequest),
    /// Compare and write.
    #[prost(message, tag = "3")]
    Txn(TxnRequest),
    /// Compact history.
    #[prost(message, tag = "4")]
    Compact(CompactionRequest),
    /// Grant a lease; the ID has been chosen before the command entered the log.
    #[prost(message, tag = "5")]
    LeaseGrant(LeaseGrantRequest),
    /// Revoke a lease, by request or because it expired.
    #[prost(message, tag = "6")]
    LeaseRevoke(LeaseRevokeRequest),
    /// Checkpoint the remaining TTL of long leases, so that a restart does not renew them.
    #[prost(message, tag = "7")]
    LeaseCheckpoint(LeaseCheckpointRequest),
    /// Raise or clear an alarm.
    #[prost(message, tag = "8")]
    Alarm(AlarmRequest),
    /// Enable authentication.
    #[prost(message, tag = "20")]
    AuthEnable(AuthEnableRequest),
    /// Disable authentication.
    #[prost(message, tag = "21")]
    AuthDisable(AuthDisableRequest),
    /// Issue a token.
    #[prost(message, tag = "22")]
    Authenticate(Authenticate),
    /// Add a user; the password has been replaced by its hash.
    #[prost(message, tag = "23")]
    UserAdd(AuthUserAddRequest),
    /// Delete a user.
    #[prost(message, tag = "24")]
    UserDelete(AuthUserDeleteRequest),
    /// Change a password; it has been replaced by its hash.
    #[prost(message, tag = "25")]
    UserChangePassword(AuthUserChangePasswordRequest),
    /// Grant a role to a user.
    #[prost(message, tag = "26")]
    UserGrantRole(AuthUserGrantRoleRequest),
    /// Revoke a role from a user.
    #[prost(message, tag = "27")]
    UserRevokeRole(AuthUserRevokeRoleRequest),
    /// Add a role.
    #[prost(message, tag = "28")]
    RoleAdd(AuthRoleAddRequest),
    /// Delete a role.
    #[prost(message, tag = "29")]
    RoleDelete(AuthRoleDeleteRequest),
    /// Grant a permission to a role.
    #[prost(message, tag = "30")]
    RoleGrantPermission(AuthRoleGrantPermissionRequest),
    /// Revoke a permission from a role.
    #[prost(message, tag = "31")]
    RoleRevokePermission(AuthRoleRevokePermissionRequest),
}

impl From<Op> for Command {
    fn from(op: Op) -> Command {
        Command { op: Some(op), caller: None }
    }
}

impl Op {
    /// Whether this may write a key or grant a lease: what the NOSPACE alarm forbids.
    pub fn adds_data(&self) -> bool {
        match self {
            Op::Put(_) | Op::LeaseGrant(_) => true,
            Op::Txn(request) => has_put(request),
            _ => false,
        }
    }

    /// Every put that this may carry out, in whichever branch.
    pub fn puts(&self) -> Vec<&PutRequest> {
        let mut puts = Vec::new();
        match self {
            Op::Put(put) => puts.push(put),
            Op::Txn(request) => collect_puts(request, &mut puts),
            _ => {}
        }
        puts
    }

    /// Whether this concerns users and roles rather than keys.
    pub(crate) fn is_auth(&self) -> bool {
        !matches!(
            self,
            Op::Put(_)
                | Op::DeleteRange(_)
                | Op::Txn(_)
                | Op::Compact(_)
                | Op::LeaseGrant(_)
                | Op::LeaseRevoke(_)
                | Op::LeaseCheckpoint(_)
                | Op::Alarm(_)
        )
    }
}

/// Whether either branch writes a key.
fn has_put(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match &op.request {
        Some(request_op::Request::RequestPut(_)) => true,
        Some(request_op::Request::RequestTxn(inner)) => has_put(inner),
        _ => false,
    })
}

fn collect_puts<'a>(request: &'a TxnRequest, puts: &mut Vec<&'a PutRequest>) {
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(request_op::Request::RequestPut(put)) => puts.push(put),
            Some(request_op::Request::RequestTxn(inner)) => collect_puts(inner, puts),
            _ => {}
        }
    }
}
