//! Removes the etcd member of a server whose Node has been deleted, as k3s does.
//!
//! Only the Raft leader decides, and only within seconds of the deletion. A member that was partitioned sees it
//! late, when the name may already belong to a replacement; and a refused removal that succeeded hours later would stop
//! a server that its administrator believes to be safe. There is no finalizer, so a deletion never hangs, and a server
//! without a Node is never removed.
//!
//! Every server remembers a deletion, since any of them may be elected meanwhile, and [records](Record) it for a restart.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::Node;
use isopod_client::{Api, Client};
use isopod_client::{
    Change, Clock, EventRecorder, EventType, Informer, Informers, ObjectKey, Store, SystemClock,
    object_reference,
};
use isopod_etcd::Engine;
use isopod_kv::Member;
use kube::api::DeleteParams;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::deletion_record::{DeletedNodes, Record};
use crate::error::{Error, refused};
use crate::group::{RETRY, read_client_tls};
use crate::members::{
    BUSY_STATUS_TIME_MAX, ELECTION_MAX, MemberState, after_election, remove_member, survey,
};

const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Deletions that are less than this apart count as one, such as those of `kubectl delete nodes --all`.
const SETTLE: Duration = Duration::from_secs(2);
/// A busy member may miss one health check, and removing a member that is down can make room for removing a running one.
const ATTEMPTS: u32 = 4;
/// How long a server waits for the leader to remove a member.
const REMOVAL_MAX: Duration = Duration::from_secs(10);

/// Runs until `stop`. `client` must be allowed to delete Nodes and to record events.
pub fn remove_members_of_deleted_nodes(
    engine: Arc<Engine>,
    data_dir: PathBuf,
    informers: Informers,
    client: Client,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let events = EventRecorder::new(client.clone(), "isopod-membership", &engine.config().name);
        let (informer, nodes) = (informers.get::<Node>(), Api::all(client));
        let remover = Remover { engine, data_dir, registered: informer.store(), nodes, events };
        stop.run_until_cancelled(remover.run(&informer)).await;
    })
}

/// A server's one chance to decide on a deletion, which it gets by being the leader soon enough.
struct Turn(Option<Instant>);

impl Turn {
    fn new(now: Instant) -> Self {
        Self(Some(now + ELECTION_MAX))
    }

    fn is_open(&self, now: Instant) -> bool {
        self.0.is_some_and(|until| now < until)
    }

    /// Whether the server decides now.
    fn take(&mut self, is_leader: bool, now: Instant) -> bool {
        is_leader && self.is_open(now) && self.0.take().is_some()
    }
}

struct Remover {
    engine: Arc<Engine>,
    data_dir: PathBuf,
    registered: Store<Node>,
    nodes: Api<Node>,
    events: EventRecorder,
}

impl Remover {
    /// The deletions that an earlier process has left, unless it may have seen only the beginning of a bulk deletion.
    fn resume(&self) -> DeletedNodes {
        let Some(record) = Record::load(&self.data_dir, SystemClock.now()) else {
            return DeletedNodes::new();
        };
        let (at, deleted) = (record.at.as_second(), record.into_nodes());
        let is_untouched = |member: &Member| {
            let node = self.registered.get(&ObjectKey::new("", &member.name));
            node.and_then(|node| node.metadata().creation_timestamp().get())
                .is_some_and(|time| time.as_second() < at)
        };
        if self.engine.members().iter().all(|member| deleted.contains_key(&member.id) || is_untouched(member))
        {
            return deleted;
        }
        warn!(
            "not removing the etcd members of Nodes that were deleted before this restart, because other Nodes are missing too"
        );
        Record::save(&self.data_dir, &DeletedNodes::new(), SystemClock.now());
        DeletedNodes::new()
    }

    async fn run(&self, informer: &Informer<Node>) {
        let (pending, mut changes) = watch::channel(DeletedNodes::new());
        let (noted, weak) = (pending.clone(), Arc::downgrade(&self.engine));
        informer.on_change(move |change| {
            let Change::Deleted(node) = change else { return };
            let members = weak.upgrade().map(|engine| engine.members()).unwrap_or_default();
            // The Nodes of agents only prolong a bulk deletion.
            noted.send_modify(|pending| {
                for member in members.iter().filter(|member| is_node_of(node, member)) {
                    pending.insert(member.id, node.clone());
                }
            });
        });
        informer.wait_synced().await;
        let resumed = self.resume();
        if !resumed.is_empty() {
            pending.send_modify(|pending| pending.extend(resumed));
        }
        // Without the channel's lock, which the informer needs.
        let save = || {
            let deleted = pending.borrow().clone();
            Record::save(&self.data_dir, &deleted, SystemClock.now());
        };
        while changes.changed().await.is_ok() {
            save();
            while tokio::time::timeout(SETTLE, changes.changed()).await.is_ok() {
                save();
            }
            let mut deleted = DeletedNodes::new();
            pending.send_if_modified(|pending| {
                deleted = std::mem::take(pending);
                false
            });
            self.handle(&deleted, &changes).await;
            save();
        }
    }

    /// Removes the members if this server is or becomes the leader, and waits for them to go. It gives up when further
    /// Nodes are deleted, which must not wait.
    async fn handle(&self, deleted: &DeletedNodes, changes: &watch::Receiver<DeletedNodes>) {
        let engine = &self.engine;
        let mut leaving: Vec<Member> = engine.members();
        leaving.retain(|member| deleted.contains_key(&member.id));
        let (mut turn, mut until) = (Turn::new(Instant::now()), Instant::now() + REMOVAL_MAX);
        while !leaving.is_empty() && Instant::now() < until {
            let leader = engine.leader();
            if turn.take(leader == engine.member_id(), Instant::now()) {
                self.remove_all(deleted).await;
                until = Instant::now() + REMOVAL_MAX;
            }
            leaving = self.delete_leftovers(leaving).await;
            let awaits_election = leader == 0 && turn.is_open(Instant::now());
            if !awaits_election && changes.has_changed().unwrap_or(true) {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn remove_all(&self, deleted: &DeletedNodes) {
        // An earlier leader may have removed some.
        let mut left: Vec<u64> = self.engine.members().iter().map(|member| member.id).collect();
        left.retain(|id| deleted.contains_key(id));
        for attempt in 1..=ATTEMPTS {
            let mut failed = Vec::new();
            for id in left {
                let node = &*deleted[&id];
                let name = node.name();
                match self.remove_one(id, deleted).await {
                    Ok(()) => {
                        info!(node = name, "removed the etcd member of a deleted Node");
                        let text = format!("Removed the etcd member {name}");
                        self.events.event(object_reference(node), EventType::Normal, "MemberRemoved", text);
                    }
                    Err(_) if attempt < ATTEMPTS => failed.push(id),
                    Err(error) => {
                        let error = error.report();
                        warn!(node = name, error, "kept the etcd member of a deleted Node");
                        let text = format!("Kept the etcd member {name}: {error}");
                        self.events.event(
                            object_reference(node),
                            EventType::Warning,
                            "MemberNotRemoved",
                            text,
                        );
                    }
                }
            }
            if failed.is_empty() {
                return;
            }
            left = failed;
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Removes a member; it may be gone already.
    async fn remove_one(&self, id: u64, deleted: &DeletedNodes) -> Result<(), Error> {
        let tls = read_client_tls(&self.data_dir)?;
        let listed = self.engine.members();
        let members = after_election(|| survey(&listed, &tls, BUSY_STATUS_TIME_MAX)).await;
        let Some(target) = members.iter().find(|member| member.id == id) else { return Ok(()) };
        check_intent(&members, id, deleted, |name| self.registered.get(&ObjectKey::new("", name)).is_some())?;
        remove_member(&members, target, &tls).await
    }

    /// Deletes the Nodes that kubelets registered again before their servers were removed, and returns the members that
    /// are left. Every server does this, because the leader may have removed itself.
    async fn delete_leftovers(&self, leaving: Vec<Member>) -> Vec<Member> {
        let members = self.engine.members();
        let (mut left, gone): (Vec<_>, Vec<_>) =
            leaving.into_iter().partition(|old| members.iter().any(|member| member.name == old.name));
        for member in gone {
            match self.nodes.delete(&member.name, &DeleteParams::default()).await {
                Ok(_) => {}
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                Err(error) => {
                    warn!(node = member.name, %error, "failed to delete the Node of a removed server");
                    // The removal itself may have caused an election.
                    left.push(member);
                }
            }
        }
        left
    }
}

/// Whether a Node is that of a member's server. An agent can register any name and address, but not this label.
fn is_node_of(node: &Node, member: &Member) -> bool {
    node.metadata().labels().contains_key(CONTROL_PLANE) && node.name() == member.name
}

/// Refuses a deletion that may not be meant to remove the member `id`. A server whose Node `is_registered` again was
/// running, even if it does not answer at the moment.
fn check_intent(
    members: &[MemberState],
    id: u64,
    deleted: &DeletedNodes,
    is_registered: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let leaving = members.iter().filter(|member| deleted.contains_key(&member.id));
    let running = leaving.filter(|member| member.is_healthy() || is_registered(&member.name));
    if running.count() > 1 {
        return Err(refused(
            "the Nodes of several running servers were deleted at once: use `isopod member remove` to remove them",
        ));
    }
    // Whoever may patch Nodes, as many DaemonSets may, can make the garbage collector delete one.
    if deleted.get(&id).is_some_and(|node| !node.metadata().owner_references().is_empty()) {
        return Err(refused(
            "its Node had an owner, so the garbage collector may have deleted it: use `isopod member remove` to \
             remove it",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::cluster;
    use isopod_api::json;
    use isopod_api::view::View;

    #[test]
    fn node_matches_a_member_only_by_name_and_control_plane_label() {
        let member = Member { name: "a".into(), ..Member::default() };
        for (name, label, want) in
            [("a", CONTROL_PLANE, true), ("a", "other", false), ("b", CONTROL_PLANE, false)]
        {
            let node = Node::from_json(json!({"metadata": {"name": name, "labels": {label: ""}}}));
            assert_eq!(is_node_of(&node, &member), want, "{name} {label}");
        }
    }

    #[test]
    fn a_bulk_deletion_of_running_servers_removes_no_member() {
        let is_meant = |letters, ids: &[u64]| {
            let deleted: DeletedNodes = ids.iter().map(|id| (*id, Arc::default())).collect();
            check_intent(&cluster(letters), ids[0], &deleted, |_| false).is_ok()
        };
        assert!(is_meant("uuu", &[1]) && is_meant("uuudd", &[1, 4, 5]));
        assert!(!is_meant("uuu", &[1, 2]) && !is_meant("uud", &[3, 1, 2]));
    }

    #[test]
    fn garbage_collection_removes_no_member() {
        let node = Node::from_json(json!({"metadata": {"ownerReferences": [{}]}}));
        assert!(check_intent(&cluster("uuu"), 1, &[(1, Arc::new(node))].into(), |_| false).is_err());
    }

    #[test]
    fn a_server_that_restarts_after_a_bulk_deletion_counts_as_running() {
        let deleted = DeletedNodes::from([1, 2].map(|id| (id, Arc::default())));
        assert!(check_intent(&cluster("udu"), 2, &deleted, |name| name != "n2").is_ok());
        assert!(check_intent(&cluster("udu"), 2, &deleted, |_| true).is_err());
    }

    #[test]
    fn a_server_decides_once_and_only_if_it_is_elected_soon() {
        let start = Instant::now();
        let mut turn = Turn::new(start);
        assert!(!turn.take(false, start));
        assert!(turn.take(true, start + ELECTION_MAX / 2));
        assert!(!turn.take(true, start + ELECTION_MAX / 2));
        assert!(!Turn::new(start).take(true, start + ELECTION_MAX));
    }
}
