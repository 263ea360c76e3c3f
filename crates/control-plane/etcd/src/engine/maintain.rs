//! Maintenance operations: status, alarms and on-demand checkpoints.

use isopod_etcd_core::{Op, Reply};
use isopod_kv::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Code, Error, LOG_FAILED, LOG_FULL, LOG_STALLED,
    Member, StatusResponse, alarm_request,
};
use tokio::sync::oneshot;

use super::queue::Request;
use super::write::reply_of;
use super::{Engine, expect_reply};
use crate::member::{Change, Outcome};

/// The version reported to clients, which tells them what the API can do.
pub const VERSION: &str = "3.6.0";

impl Engine {
    /// The member's version, sizes, log position and errors.
    pub fn status(&self) -> StatusResponse {
        let state = self.shared.state.read();
        let mut errors: Vec<String> = state.alarms().iter().map(describe_alarm).collect();
        if let Some(shortage) = self.shared.shortage() {
            errors.push(format!(
                "alarm:NOSPACE ({}) on {}",
                shortage.cause,
                self.shared.name_of(shortage.member)
            ));
        }
        if self.shared.is_disk_full() {
            errors.push(LOG_FULL.to_owned());
        }
        if self.shared.is_log_failed() {
            errors.push(LOG_FAILED.to_owned());
        }
        if self.is_disk_stalled() {
            errors.push(LOG_STALLED.to_owned());
        }
        errors.extend(self.live.damage.lock().clone());
        if self.shared.leader() == 0 {
            errors.push(Error::NoLeader.to_string());
        }
        let in_use = state.size_bytes() as i64;
        StatusResponse {
            header: self.shared.header_at(state.revision()),
            version: VERSION.to_owned(),
            // Short keys count for more than they take on disk, but clients expect the total size to be at least the
            // size in use.
            db_size: in_use.max(self.shared.disk_bytes() as i64),
            leader: self.shared.leader(),
            raft_index: self.shared.raft_index().max(state.applied_index()),
            raft_term: self.shared.term(),
            raft_applied_index: state.applied_index(),
            errors,
            db_size_in_use: in_use,
            is_learner: self.shared.is_learner(),
            storage_version: VERSION.to_owned(),
            db_size_quota: self.shared.quota().try_into().unwrap_or(i64::MAX),
            downgrade_info: None,
        }
    }

    /// Lists, raises or clears alarms.
    ///
    /// # Errors
    /// As etcd's `Alarm`.
    pub async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Error> {
        let lists = request.action == alarm_request::AlarmAction::Get as i32;
        let kind = AlarmType::try_from(request.alarm)
            .map_err(|_| Error::other(Code::InvalidArgument, "etcdserver: there is no such alarm"))?;
        if lists || kind == AlarmType::None {
            // The type NONE lists all alarms; raising or clearing it has no effect.
            let mut alarms = if lists { self.shared.alarms() } else { Vec::new() };
            alarms.retain(|alarm| kind == AlarmType::None || alarm.alarm == request.alarm);
            return Ok(AlarmResponse { header: self.shared.header(), alarms });
        }
        let mut response = reply_of!(self.propose(Op::Alarm(request)).await?, Alarm);
        self.shared.stamp(&mut response.header);
        Ok(response)
    }

    /// Writes a checkpoint and deletes the WAL before it. This implements defragmentation.
    ///
    /// # Errors
    /// An I/O error.
    pub async fn checkpoint(&self) -> Result<(), Error> {
        let (reply, outcome) = oneshot::channel();
        self.live.queue.request_checkpoint(reply);
        tokio::select! {
            outcome = outcome => outcome.map_err(|_| Error::Stopped)?,
            () = self.live.stopped.cancelled() => Err(Error::Stopped),
        }
    }

    /// The member list, as this member has applied it.
    pub fn members(&self) -> Vec<Member> {
        self.shared.membership.read().list()
    }

    /// Changes the membership and returns the new member list.
    ///
    /// # Errors
    /// As the methods of etcd's Cluster service.
    pub async fn change_membership(&self, change: Change) -> Result<Vec<Member>, Error> {
        if self.shared.is_learner() {
            return Err(Error::NotSupportedForLearner);
        }
        match self.request(Request::Change(change), 0).await? {
            Outcome::Members(members) => Ok(members),
            _ => Err(Error::Stopped),
        }
    }

    /// Transfers leadership to another member.
    ///
    /// # Errors
    /// As etcd's `MoveLeader`, for example if this member is not the leader.
    pub async fn move_leader(&self, target: u64) -> Result<(), Error> {
        self.request(Request::MoveLeader(target), 0).await.map(drop)
    }

    /// Transfers leadership to any suitable member if this one is the leader, so that its shutdown causes no election.
    pub(crate) async fn hand_over(&self) {
        if !self.shared.is_leader() || self.shared.is_alone() {
            return;
        }
        if let Err(error) = self.request(Request::HandOver, 0).await {
            tracing::info!(%error, "failed to transfer leadership");
        }
    }
}

fn describe_alarm(alarm: &AlarmMember) -> String {
    let name = match AlarmType::try_from(alarm.alarm) {
        Ok(AlarmType::NoSpace) => "NOSPACE",
        Ok(AlarmType::Corrupt) => "CORRUPT",
        _ => "NONE",
    };
    format!("memberID:{} alarm:{name} ", alarm.member_id)
}
