//! Leases.

use isopod_etcd_core::{MAX_TTL_S, Op, Reply};
use isopod_kv::{
    Error, LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

use super::queue::Request;
use super::write::reply_of;
use super::{Engine, expect_reply};
use crate::member::Outcome;

impl Engine {
    /// Grants a lease; for the ID 0 one is chosen.
    ///
    /// # Errors
    /// As etcd's `LeaseGrant`.
    pub async fn lease_grant(&self, mut request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
        if request.ttl > MAX_TTL_S {
            return Err(Error::LeaseTtlTooLarge);
        }
        if request.id == 0 {
            request.id = (super::new_id() >> 1).max(1) as i64;
        }
        let mut response = reply_of!(self.propose(Op::LeaseGrant(request)).await?, LeaseGrant);
        self.shared.stamp(&mut response.header);
        Ok(response)
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// As etcd's `LeaseRevoke`.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        let reply = self.propose(Op::LeaseRevoke(LeaseRevokeRequest { id })).await?;
        let mut response = reply_of!(reply, LeaseRevoke);
        self.shared.stamp(&mut response.header);
        Ok(response)
    }

    /// Renews a lease.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`] if it does not exist or has expired.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        // A leader with peers must confirm its leadership first.
        let ttl = if self.shared.is_alone() {
            let (ttl, checkpointed) = self.shared.renew_lease(id, self.live.now())?;
            if checkpointed {
                // Clear the checkpointed remaining TTL, so that the lease gets its full TTL after a restart.
                let checkpoints = vec![LeaseCheckpoint { id, remaining_ttl: 0 }];
                self.propose(Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints })).await?;
            }
            ttl
        } else {
            match self.request(Request::KeepAlive(id), 0).await? {
                Outcome::KeptAlive { ttl_s } => ttl_s,
                _ => return Err(Error::Stopped),
            }
        };
        Ok(LeaseKeepAliveResponse { header: self.shared.header(), id, ttl })
    }

    /// Returns a lease's remaining TTL (-1 if it does not exist), and its keys if requested.
    ///
    /// # Errors
    /// There is no leader.
    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let remaining = if self.shared.is_alone() {
            let now = self.live.now();
            let remaining = self.shared.with_lessor(|lessor| lessor.remaining(request.id, now));
            remaining.filter(|remaining| !remaining.is_zero()).map(|remaining| remaining.as_secs() as i64)
        } else {
            match self.request(Request::TimeToLive(request.id), 0).await {
                Ok(Outcome::Remaining { remaining_s, .. }) => Some(remaining_s),
                Ok(_) | Err(Error::LeaseNotFound) => None,
                Err(error) => return Err(error),
            }
        };
        let state = self.shared.state.read();
        let header = self.shared.header_at(state.revision());
        Ok(match (state.lease(request.id), remaining) {
            (Some(lease), Some(remaining)) => LeaseTimeToLiveResponse {
                header,
                id: request.id,
                ttl: remaining,
                granted_ttl: lease.ttl_s,
                keys: if request.keys { lease.keys.iter().cloned().collect() } else { Vec::new() },
            },
            _ => LeaseTimeToLiveResponse { header, id: request.id, ttl: -1, ..Default::default() },
        })
    }

    /// Lists all leases. On the leader, which knows their deadlines, they are sorted by expiry.
    pub fn lease_leases(&self) -> LeaseLeasesResponse {
        let state = self.shared.state.read();
        let mut leases: Vec<LeaseStatus> = state.leases().map(|(id, _)| LeaseStatus { id }).collect();
        let now = self.live.now();
        self.shared.with_lessor(|lessor| leases.sort_by_cached_key(|lease| lessor.remaining(lease.id, now)));
        LeaseLeasesResponse { header: self.shared.header_at(state.revision()), leases }
    }
}
