//! Removes the etcd member of a server whose Node has been deleted, as k3s does.
//!
//! Only the Raft leader decides, and only within seconds of the deletion. A member that was partitioned sees it
//! late, when the name may already belong to a replacement; and a refused removal that succeeded hours later would stop
//! a server that its administrator believes to be safe. There is no finalizer, so a deletion never hangs, and a server
//! without a Node is never removed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_client::{Change, EventRecorder, EventType, Informers, object_reference};
use isopod_etcd::Engine;
use isopod_kv::Member;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::DeleteParams;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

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

/// The deleted Nodes of servers, by member ID.
type DeletedNodes = BTreeMap<u64, Arc<Node>>;

/// Runs until `stop`. `client` must be allowed to delete Nodes and to record events.
pub fn remove_members_of_deleted_nodes(
    engine: Arc<Engine>,
    data_dir: PathBuf,
    informers: Informers,
    client: kube::Client,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        stop.run_until_cancelled(run(engine, data_dir, informers, client)).await;
    })
}

async fn run(engine: Arc<Engine>, data_dir: PathBuf, informers: Informers, client: kube::Client) {
    let (pending, mut changes) = watch::channel(DeletedNodes::new());
    let (noted, weak) = (pending.clone(), Arc::downgrade(&engine));
    informers.get::<Node>().on_change(move |change| {
        let Change::Deleted(node) = change else { return };
        let members = weak.upgrade().map(|engine| engine.members()).unwrap_or_default();
        let own = members.iter().filter(|member| is_node_of(node, member));
        noted.send_modify(|pending| pending.extend(own.map(|member| (member.id, node.clone()))));
    });
    let events = EventRecorder::new(client.clone(), "isopod-membership", &engine.config().name);
    let nodes = Api::<Node>::all(client);
    while changes.changed().await.is_ok() {
        while tokio::time::timeout(SETTLE, changes.changed()).await.is_ok() {}
        let mut deleted = DeletedNodes::new();
        pending.send_if_modified(|pending| {
            deleted = std::mem::take(pending);
            false
        });
        let before = engine.members();
        let until = Instant::now() + ELECTION_MAX;
        while !deleted.is_empty() && engine.leader() == 0 && Instant::now() < until {
            tokio::time::sleep(RETRY).await;
        }
        if engine.leader() == engine.member_id() {
            remove_all(&engine, &data_dir, &deleted, &events).await;
        }
        let leaving: Vec<Member> = before.into_iter().filter(|m| deleted.contains_key(&m.id)).collect();
        delete_leftovers(&engine, &nodes, leaving, &changes).await;
    }
}

/// Whether a Node is that of a member's server. An agent can register any name and address, but not this label.
fn is_node_of(node: &Node, member: &Member) -> bool {
    let is_labelled = node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(CONTROL_PLANE));
    is_labelled && node.metadata.name.as_ref() == Some(&member.name)
}

async fn remove_all(engine: &Engine, data_dir: &Path, deleted: &DeletedNodes, events: &EventRecorder) {
    let mut left: Vec<u64> = deleted.keys().copied().collect();
    for attempt in 1..=ATTEMPTS {
        let mut failed = Vec::new();
        for id in left {
            let node = &*deleted[&id];
            let name = node.metadata.name.as_deref().unwrap_or_default();
            match remove_one(engine, data_dir, id, deleted).await {
                Ok(()) => {
                    info!(node = name, "removed the etcd member of a deleted Node");
                    let text = format!("Removed the etcd member {name}");
                    events.event(object_reference(node), EventType::Normal, "MemberRemoved", text);
                }
                Err(_) if attempt < ATTEMPTS => failed.push(id),
                Err(error) => {
                    let error = error.report();
                    warn!(node = name, error, "kept the etcd member of a deleted Node");
                    let text = format!("Kept the etcd member {name}: {error}");
                    events.event(object_reference(node), EventType::Warning, "MemberNotRemoved", text);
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
async fn remove_one(engine: &Engine, data_dir: &Path, id: u64, deleted: &DeletedNodes) -> Result<(), Error> {
    let tls = read_client_tls(data_dir)?;
    let listed = engine.members();
    let members = after_election(|| survey(&listed, &tls, BUSY_STATUS_TIME_MAX)).await;
    let Some(target) = members.iter().find(|member| member.id == id) else { return Ok(()) };
    check_intent(&members, id, deleted)?;
    remove_member(&members, target, &tls).await
}

/// Refuses a deletion that may not be meant to remove the member `id`.
fn check_intent(members: &[MemberState], id: u64, deleted: &DeletedNodes) -> Result<(), Error> {
    let running = members.iter().filter(|member| member.is_healthy() && deleted.contains_key(&member.id));
    if running.count() > 1 {
        return Err(refused(
            "the Nodes of several running servers were deleted at once: use `isopod member remove` to remove them",
        ));
    }
    // Whoever may patch Nodes, as many DaemonSets may, can make the garbage collector delete one.
    let owners = deleted.get(&id).and_then(|node| node.metadata.owner_references.as_ref());
    if owners.is_some_and(|owners| !owners.is_empty()) {
        return Err(refused(
            "its Node had an owner, so the garbage collector may have deleted it: use `isopod member remove` to \
             remove it",
        ));
    }
    Ok(())
}

/// Deletes the Nodes that kubelets registered again before their servers were removed. Every server does this, because
/// the leader may have removed itself. It gives up when further Nodes are deleted, which must not wait.
async fn delete_leftovers(
    engine: &Engine,
    nodes: &Api<Node>,
    mut leaving: Vec<Member>,
    changes: &watch::Receiver<DeletedNodes>,
) {
    let until = Instant::now() + REMOVAL_MAX;
    while !leaving.is_empty() && Instant::now() < until && !changes.has_changed().unwrap_or(true) {
        let members = engine.members();
        let (kept, gone): (Vec<_>, Vec<_>) =
            leaving.into_iter().partition(|old| members.iter().any(|member| member.name == old.name));
        leaving = kept;
        for member in gone {
            match nodes.delete(&member.name, &DeleteParams::default()).await {
                Ok(_) => {}
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                Err(error) => {
                    warn!(node = member.name, %error, "failed to delete the Node of a removed server");
                    // The removal itself may have caused an election.
                    leaving.push(member);
                }
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::cluster;
    use isopod_api::json;
    use isopod_api::object::typed;

    #[test]
    fn node_matches_a_member_only_by_name_and_control_plane_label() {
        let member = Member { name: "a".into(), ..Member::default() };
        for (name, label, want) in
            [("a", CONTROL_PLANE, true), ("a", "other", false), ("b", CONTROL_PLANE, false)]
        {
            let node: Node = typed(&json!({"metadata": {"name": name, "labels": {label: ""}}})).unwrap();
            assert_eq!(is_node_of(&node, &member), want, "{name} {label}");
        }
    }

    #[test]
    fn a_bulk_deletion_of_running_servers_removes_no_member() {
        let is_meant = |letters, ids: &[u64]| {
            let deleted: DeletedNodes = ids.iter().map(|id| (*id, Arc::default())).collect();
            check_intent(&cluster(letters), ids[0], &deleted).is_ok()
        };
        assert!(is_meant("uuu", &[1]) && is_meant("uuudd", &[1, 4, 5]));
        assert!(!is_meant("uuu", &[1, 2]) && !is_meant("uud", &[3, 1, 2]));
    }

    #[test]
    fn garbage_collection_removes_no_member() {
        let mut node = Node::default();
        node.metadata.owner_references = Some(vec![Default::default()]);
        assert!(check_intent(&cluster("uuu"), 1, &[(1, Arc::new(node))].into()).is_err());
    }
}
