//! Compatibility with the `etcd-client` crate, the most common Rust client.

use std::time::Duration;

use crate::support::TestServer;
use etcd_client::{
    AlarmAction, AlarmType, Client, Compare, CompareOp, ConnectOptions, DeleteOptions, EventType, GetOptions,
    LeaseGrantOptions, LeaseTimeToLiveOptions, LockOptions, Permission, ProclaimOptions, PutOptions,
    ResignOptions, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse, WatchOptions,
};

async fn connect(served: &TestServer, options: ConnectOptions) -> Client {
    let options = options.with_require_leader(true);
    Client::connect([served.client.to_string()], Some(options)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_client_runs_kv_requests_transactions_and_watches() {
    let served = TestServer::start(None).await;
    let mut client = connect(&served, ConnectOptions::new()).await;
    let mut watch =
        client.watch("k/", Some(WatchOptions::new().with_prefix().with_prev_key())).await.unwrap();
    let created = watch.message().await.unwrap().unwrap();
    assert!(created.created() && !created.canceled());
    for (key, value) in [("k/a", "3"), ("k/b", "1"), ("k/c", "2")] {
        client.put(key, value, None).await.unwrap();
    }
    let replaced = client.put("k/a", "4", Some(PutOptions::new().with_prev_key())).await.unwrap();
    assert_eq!(replaced.prev_key().unwrap().value(), b"3");
    let by_value =
        GetOptions::new().with_prefix().with_sort(SortTarget::Value, SortOrder::Descend).with_limit(2);
    let found = client.get("k/", Some(by_value)).await.unwrap();
    let values: Vec<_> = found.kvs().iter().map(|kv| kv.value_str().unwrap()).collect();
    assert_eq!((values, found.count(), found.more()), (vec!["4", "2"], 3, true));

    let swap = Txn::new()
        .when([Compare::value("k/a", CompareOp::Equal, "4"), Compare::version("k/x", CompareOp::Equal, 0)])
        .and_then([TxnOp::put("k/x", "new", None), TxnOp::delete("k/b", None), TxnOp::get("k/x", None)])
        .or_else([TxnOp::get("k/a", None)]);
    let done = client.txn(swap.clone()).await.unwrap();
    assert!(done.succeeded());
    assert!(matches!(&done.op_responses()[2], TxnOpResponse::Get(got) if got.kvs()[0].value() == b"new"));
    assert!(!client.txn(swap).await.unwrap().succeeded());
    let gone = client.delete("k/", Some(DeleteOptions::new().with_prefix().with_prev_key())).await.unwrap();
    assert_eq!((gone.deleted(), gone.prev_kvs().len()), (3, 3));

    let (mut puts, mut deletes) = (0, 0);
    while puts + deletes < 9 {
        let response = watch.message().await.unwrap().unwrap();
        for event in response.events() {
            match event.event_type() {
                EventType::Put => puts += 1,
                EventType::Delete => deletes += 1,
            }
        }
    }
    assert_eq!((puts, deletes), (5, 4));
    watch.cancel(created.watch_id()).await.unwrap();
    assert!(watch.message().await.unwrap().unwrap().canceled());

    let revision = gone.header().unwrap().revision();
    client.compact(revision, None).await.unwrap();
    let old = client.get("k/a", Some(GetOptions::new().with_revision(revision - 1))).await.unwrap_err();
    assert!(old.to_string().contains("required revision has been compacted"), "{old}");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_client_uses_leases_locks_and_elections() {
    let served = TestServer::start(None).await;
    let mut client = connect(&served, ConnectOptions::new()).await;
    let lease = client.lease_grant(60, Some(LeaseGrantOptions::new().with_id(7))).await.unwrap();
    assert_eq!((lease.id(), lease.ttl()), (7, 60));
    client.put("l", "1", Some(PutOptions::new().with_lease(7))).await.unwrap();
    let (mut keeper, mut answers) = client.lease_keep_alive(7).await.unwrap();
    keeper.keep_alive().await.unwrap();
    assert_eq!(answers.message().await.unwrap().unwrap().ttl(), 60);
    let keys = LeaseTimeToLiveOptions::new().with_keys();
    assert_eq!(client.lease_time_to_live(7, Some(keys)).await.unwrap().keys(), [b"l"]);
    let lock = client.lock("lock", Some(LockOptions::new().with_lease(7))).await.unwrap();
    assert!(lock.key().starts_with(b"lock/"));
    client.unlock(lock.key()).await.unwrap();

    let leader = client.campaign("election", "one", 7).await.unwrap().leader().unwrap().clone();
    let mut seen = client.observe("election").await.unwrap();
    assert_eq!(seen.message().await.unwrap().unwrap().kv().unwrap().value(), b"one");
    client.proclaim("two", Some(ProclaimOptions::new().with_leader(leader.clone()))).await.unwrap();
    assert_eq!(client.leader("election").await.unwrap().kv().unwrap().value(), b"two");
    client.resign(Some(ResignOptions::new().with_leader(leader))).await.unwrap();

    client.lease_revoke(7).await.unwrap();
    assert_eq!(client.get("l", None).await.unwrap().count(), 0);
    assert!(client.lease_keep_alive(7).await.is_err());
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_client_authenticates_and_refreshes_expired_tokens() {
    let ttl = Duration::from_secs(5);
    let served = TestServer::start_configured(|config| config.auth_token_ttl = ttl).await;
    let mut client = connect(&served, ConnectOptions::new()).await;
    client.user_add("root", "secret", None).await.unwrap();
    client.user_grant_role("root", "root").await.unwrap();
    client.role_add("reader").await.unwrap();
    client.role_grant_permission("reader", Permission::read("a").with_prefix()).await.unwrap();
    client.user_add("eve", "pass", None).await.unwrap();
    client.user_grant_role("eve", "reader").await.unwrap();
    client.auth_enable().await.unwrap();
    assert!(client.put("a", "1", None).await.is_err());

    let root = ConnectOptions::new().with_user("root", "secret").with_auto_token_refresh(true);
    let mut root = connect(&served, root).await;
    root.put("a", "1", None).await.unwrap();
    let mut eve = connect(&served, ConnectOptions::new().with_user("eve", "pass")).await;
    assert_eq!(eve.get("a", None).await.unwrap().count(), 1);
    assert!(eve.put("a", "2", None).await.unwrap_err().to_string().contains("permission denied"));
    tokio::time::sleep(ttl + Duration::from_secs(1)).await;
    // The error makes the crate authenticate again.
    root.put("a", "3", None).await.unwrap();
    assert!(eve.get("a", None).await.unwrap_err().to_string().contains("invalid auth token"));
    root.auth_disable().await.unwrap();
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_client_runs_maintenance_requests() {
    let served = TestServer::start(None).await;
    let mut client = connect(&served, ConnectOptions::new()).await;
    client.put("a", "1", None).await.unwrap();
    assert_eq!(client.member_list().await.unwrap().members().len(), 1);
    let status = client.status().await.unwrap();
    assert!(status.db_size() > 0);
    client.move_leader(status.leader()).await.unwrap();
    client.defragment().await.unwrap();
    assert_ne!(client.hash().await.unwrap().hash(), 0);
    assert_ne!(client.hash_kv(0).await.unwrap().hash(), 0);
    // Disarming the alarm type NONE has no effect and is not an error.
    for action in [AlarmAction::Deactivate, AlarmAction::Get] {
        assert!(client.alarm(action, AlarmType::None, None).await.unwrap().alarms().is_empty());
    }
    let mut snapshot = client.snapshot().await.unwrap();
    let mut bytes = 0;
    while let Some(piece) = snapshot.message().await.unwrap() {
        bytes += piece.blob().len();
    }
    assert_eq!(bytes % 512, 32, "pages and a checksum");
    served.stop().await;
}
