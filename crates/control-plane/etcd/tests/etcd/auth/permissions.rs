//! No request gets around the permissions of its user.

use futures::StreamExt;
use http::uri::PathAndQuery;
use isopod_kv::alarm_request::AlarmAction;
use isopod_kv::grpc::{self, method};
use isopod_kv::watch_request::RequestUnion;
use isopod_kv::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, Error, LeaseGrantRequest,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, keys,
};
use prost::Message;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use super::{login, set_up};
use crate::support::TestServer;

/// The lease of the key `a/leased`, which the user may read and write.
const OWN_LEASE: i64 = 1;
/// The lease of the key `secret`, to which the user has no access.
const FOREIGN_LEASE: i64 = 2;

/// A server with authentication, and the token of a user who may read and write `a/*`, read `shared` and write `inbox`.
async fn start() -> (TestServer, String) {
    let served = TestServer::start(None).await;
    for (id, key) in [(OWN_LEASE, "a/leased"), (FOREIGN_LEASE, "secret")] {
        served.engine.lease_grant(LeaseGrantRequest { id, ttl: 3600 }).await.unwrap();
        served.engine.put(PutRequest { lease: id, ..PutRequest::new(key, "x") }).await.unwrap();
    }
    set_up(&served).await;
    let grant = ["--user", "root:secret", "role", "grant-permission", "apps", "write", "inbox"];
    assert_eq!(served.etcdctl(&grant, "").await, "Role apps updated\n");
    let token = login(&served, "word").await.unwrap().token;
    (served, token)
}

/// Sends one message to a method of any type, and returns the first response.
async fn call<Q, R>(
    served: &TestServer,
    token: Option<&str>,
    path: &'static str,
    message: Q,
) -> Result<R, Error>
where
    Q: Message + 'static,
    R: Message + Default + 'static,
{
    let mut client = Grpc::new(grpc::channels(&[served.client.to_string()], None).unwrap().remove(0));
    client.ready().await.unwrap();
    // A watch ends with its requests, and the other methods wait for the end of theirs.
    let rest = futures::stream::pending::<Q>().take(usize::from(path == method::WATCH));
    let mut request = tonic::Request::new(futures::stream::iter([message]).chain(rest));
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    let codec = ProstCodec::<Q, R>::default();
    let mut responses = client.streaming(request, PathAndQuery::from_static(path), codec).await?.into_inner();
    Ok(responses.message().await?.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_transactions_are_checked_at_every_level() {
    let (served, token) = start().await;
    let put = |key: &'static str| PutRequest::new(key, "y");
    let compare = |key: &'static str| TxnRequest::new(vec![Compare::mod_revision_is(key, 0)], vec![], vec![]);
    let cases: [(RequestOp, bool); 13] = [
        (RangeRequest::key("shared").into(), true),
        (RangeRequest::key("secret").into(), false),
        (compare("shared").into(), true),
        (compare("secret").into(), false),
        (put("inbox").into(), true),
        (put("shared").into(), false),
        (PutRequest { prev_kv: true, ..put("inbox") }.into(), false),
        (PutRequest { lease: OWN_LEASE, ..put("a/1") }.into(), true),
        (PutRequest { lease: FOREIGN_LEASE, ..put("a/1") }.into(), false),
        (DeleteRangeRequest::key("inbox").into(), true),
        (DeleteRangeRequest::key("secret").into(), false),
        (DeleteRangeRequest::prefix("a").into(), false),
        (DeleteRangeRequest { prev_kv: true, ..DeleteRangeRequest::key("inbox") }.into(), false),
    ];
    for (operation, is_allowed) in cases {
        let mut txn = TxnRequest::new(vec![], vec![operation], vec![]);
        for in_failure_branch in [false, false, true] {
            let inner = vec![RequestOp::from(txn)];
            let (success, failure) = if in_failure_branch { (vec![], inner) } else { (inner, vec![]) };
            txn = TxnRequest::new(vec![], success, failure);
            let outcome: Result<(), Error> = call(&served, Some(&token), method::TXN, txn.clone()).await;
            assert_eq!(outcome.err(), (!is_allowed).then_some(Error::PermissionDenied), "{txn:?}");
        }
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_a_lease_are_listed_only_to_a_user_who_may_read_them() {
    let (served, token) = start().await;
    for (id, keys, want) in [
        (OWN_LEASE, true, Ok(1)),
        (FOREIGN_LEASE, false, Ok(0)),
        (FOREIGN_LEASE, true, Err(Error::PermissionDenied)),
    ] {
        let request = LeaseTimeToLiveRequest { id, keys };
        let outcome: Result<LeaseTimeToLiveResponse, Error> =
            call(&served, Some(&token), method::LEASE_TIME_TO_LIVE, request).await;
        assert_eq!(outcome.map(|response| response.keys.len()), want, "lease {id}, keys {keys}");
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_needs_permission_for_its_whole_range() {
    let (served, token) = start().await;
    for (range_end, is_refused) in [(&b""[..], false), (&b"t"[..], true), (keys::FROM_KEY, true)] {
        let create =
            WatchCreateRequest { range_end: range_end.into(), ..WatchCreateRequest::key("shared", 0) };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let response: WatchResponse = call(&served, Some(&token), method::WATCH, request).await.unwrap();
        let refusal = (response.canceled, response.cancel_reason.ends_with("permission denied"));
        assert_eq!(refusal, (is_refused, is_refused), "{range_end:?}: {response:?}");
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_cluster_and_lease_methods_need_a_user_or_root() {
    let (served, token) = start().await;
    let (anonymous, user) = (Err::<(), _>(Error::UserEmpty), Err::<(), _>(Error::PermissionDenied));
    for path in [method::STATUS, method::MEMBER_LIST, method::ALARM, method::LEASE_TIME_TO_LIVE] {
        assert_eq!(call::<_, ()>(&served, None, path, ()).await, anonymous, "{path}");
        assert_eq!(call::<_, ()>(&served, Some(&token), path, ()).await, Ok(()), "{path}");
    }
    let grant = LeaseGrantRequest { id: 3, ttl: 60 };
    assert_eq!(call::<_, ()>(&served, None, method::LEASE_GRANT, grant).await, anonymous);
    for (token, want) in [(None, anonymous), (Some(token.as_str()), user)] {
        for path in [
            method::DEFRAGMENT,
            method::HASH,
            method::HASH_KV,
            method::SNAPSHOT,
            method::MOVE_LEADER,
            method::MEMBER_ADD,
            method::MEMBER_REMOVE,
            method::MEMBER_UPDATE,
            method::MEMBER_PROMOTE,
            // One of the leases has a key that the user may not read.
            method::LEASE_LEASES,
        ] {
            assert_eq!(call::<_, ()>(&served, token, path, ()).await, want, "{path}");
        }
        let (action, alarm) = (AlarmAction::Activate as i32, AlarmType::NoSpace as i32);
        let alarm = AlarmRequest { action, member_id: 1, alarm };
        assert_eq!(call::<_, ()>(&served, token, method::ALARM, alarm).await, want);
        let compact = CompactionRequest { revision: 2, physical: false };
        assert_eq!(call::<_, ()>(&served, token, method::COMPACT, compact).await, want);
    }
    served.stop().await;
}
