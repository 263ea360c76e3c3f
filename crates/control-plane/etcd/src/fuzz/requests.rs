//! Fuzzes every gRPC method: each request gets a response, the store keeps running, and a restart recovers the same
//! state.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::{Request, header};
use isopod_fuzzing::Input;
use isopod_kv::grpc::method;
use isopod_kv::{
    AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, DeleteRangeRequest, LeaseGrantRequest,
    PutRequest, RangeRequest, TxnRequest, WatchCreateRequest, WatchRequest, watch_request,
};
use prost::Message;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use super::state::summary;
use crate::config::Config;
use crate::engine::open_in;
use crate::server::fuzzing::{Credentials, dispatch};
use crate::storage::SimStorage;

/// How long to wait for a response before the next request. Some responses depend on later requests.
const RESPONSE_WAIT: Duration = Duration::from_millis(20);
/// Requests of one input.
const REQUESTS_MAX: usize = 40;
/// Bytes of an answer that are looked at.
const ANSWER_BYTES: usize = 1 << 20;

/// Every method, and one that does not exist.
const METHODS: &[&str] = &[
    method::RANGE,
    method::PUT,
    method::DELETE_RANGE,
    method::TXN,
    method::COMPACT,
    method::WATCH,
    method::LEASE_GRANT,
    method::LEASE_REVOKE,
    method::LEASE_KEEP_ALIVE,
    method::LEASE_TIME_TO_LIVE,
    method::LEASE_LEASES,
    method::STATUS,
    method::ALARM,
    method::DEFRAGMENT,
    method::HASH,
    method::HASH_KV,
    method::SNAPSHOT,
    method::MOVE_LEADER,
    method::MEMBER_LIST,
    method::MEMBER_ADD,
    method::MEMBER_REMOVE,
    method::MEMBER_UPDATE,
    method::MEMBER_PROMOTE,
    method::AUTH_ENABLE,
    method::AUTH_DISABLE,
    method::AUTH_STATUS,
    method::AUTHENTICATE,
    method::USER_ADD,
    method::USER_GET,
    method::USER_LIST,
    method::USER_DELETE,
    method::USER_CHANGE_PASSWORD,
    method::USER_GRANT_ROLE,
    method::USER_REVOKE_ROLE,
    method::ROLE_ADD,
    method::ROLE_GET,
    method::ROLE_LIST,
    method::ROLE_DELETE,
    method::ROLE_GRANT_PERMISSION,
    method::ROLE_REVOKE_PERMISSION,
    method::LOCK,
    method::UNLOCK,
    method::CAMPAIGN,
    method::PROCLAIM,
    method::LEADER,
    method::RESIGN,
    method::OBSERVE,
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/etcdserverpb.KV/Nothing",
];

/// Makes requests.
pub fn requests(data: &[u8]) {
    let storage = SimStorage::default();
    let config =
        Config { bcrypt_cost: 4, segment_bytes: 64 << 10, name: "m2".to_owned(), ..Config::new("fuzz") };
    let engine = open_in(Arc::new(storage.clone()), config).expect("an empty disk");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut input = Input::new(data);
        let mut waiting = JoinSet::new();
        for _ in 0..REQUESTS_MAX {
            if input.is_empty() {
                break;
            }
            let (request, name) = request(&mut input);
            let credentials = Credentials::new(request.headers(), name);
            let engine = engine.clone();
            waiting.spawn(async move {
                let answer = dispatch(&engine, request, credentials, CancellationToken::new()).await;
                let mut body = answer.into_body();
                let mut bytes = 0;
                while let Some(Ok(frame)) = body.frame().await {
                    bytes += frame.data_ref().map_or(0, bytes::Bytes::len);
                    // Trailers are the end, as they are on a connection.
                    if bytes > ANSWER_BYTES || frame.is_trailers() {
                        break;
                    }
                }
            });
            if let Ok(Some(done)) = tokio::time::timeout(RESPONSE_WAIT, waiting.join_next()).await {
                done.expect("a request does not panic");
            }
        }
        waiting.shutdown().await;
        assert!(!engine.shared().is_log_failed(), "requests end a store");
        engine.stop().await;
    });
    let alone = engine.members().len() == 1;
    let left = summary(&engine.shared().state.read());
    drop(engine);
    let again = super::log::open(&storage, 2).expect("a store that was stopped opens again");
    let found = summary(&again.state());
    assert!(!alone || found == left, "a restart changes the state: {left:?}, {found:?}");
}

/// A request, and the name in its certificate.
fn request(input: &mut Input<'_>) -> (Request<Body>, Option<String>) {
    let path = METHODS[input.below(METHODS.len())];
    let flags = input.byte();
    let mut body = Vec::new();
    for _ in 0..=(flags >> 6) {
        let message = input.piece();
        if flags & 0x0f == 0x0f {
            // Not even a frame.
            body.extend_from_slice(message);
            continue;
        }
        body.push(u8::from(flags & 0x0f == 0x0e));
        body.extend_from_slice(&(message.len() as u32).to_be_bytes());
        body.extend_from_slice(message);
    }
    let mut request =
        Request::builder().method("POST").uri(path).header(header::CONTENT_TYPE, "application/grpc");
    if flags & 0x0f == 0x0d {
        request = request.header("token", "token.1").header("hasleader", "true");
    }
    let name = [None, Some("root"), Some("u"), None][usize::from(flags >> 4 & 3)];
    let body = Body::new(Full::new(bytes::Bytes::from(body)));
    (request.body(body).expect("constants"), name.map(str::to_owned))
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    fn one(path: &str, flags: u8, message: &impl Message) -> Vec<u8> {
        let method = METHODS.iter().position(|method| *method == path).expect("one of them");
        let message = message.encode_to_vec();
        [&[method as u8, flags, message.len() as u8][..], &message].concat()
    }
    let put = one(method::PUT, 0, &PutRequest::new("k", "v"));
    let range = one(method::RANGE, 0, &RangeRequest::prefix("k"));
    let delete = one(method::DELETE_RANGE, 0, &DeleteRangeRequest::key("k"));
    let put_op = PutRequest::new("k", "w").into();
    let range_op = RangeRequest::key("k").into();
    let txn = one(method::TXN, 0, &TxnRequest::new(Vec::new(), vec![put_op, range_op], Vec::new()));
    let create = watch_request::RequestUnion::CreateRequest(WatchCreateRequest::prefix("k", 1));
    let watch = one(method::WATCH, 0, &WatchRequest { request_union: Some(create) });
    let lease = one(method::LEASE_GRANT, 0, &LeaseGrantRequest { id: 1, ttl: 1000 });
    let leased = one(method::PUT, 0, &PutRequest { lease: 1, ..PutRequest::new("l", "v") });
    let lock = one(method::LOCK, 0, &isopod_kv::LockRequest { name: "n".into(), lease: 0 });
    let user = AuthUserAddRequest { name: "root".to_owned(), password: "x".to_owned(), ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    let auth = [
        one(method::USER_ADD, 0, &user),
        one(method::ROLE_ADD, 0, &AuthRoleAddRequest { name: "root".to_owned() }),
        one(method::USER_GRANT_ROLE, 0, &grant),
        one(method::AUTH_ENABLE, 0, &isopod_kv::AuthEnableRequest::default()),
        one(method::PUT, 0x10, &PutRequest::new("k", "v")),
        one(method::PUT, 0x20, &PutRequest::new("k", "v")),
        one(method::USER_LIST, 0x10, &isopod_kv::AuthUserListRequest::default()),
    ];
    let every: Vec<u8> = (0..METHODS.len()).flat_map(|method| [method as u8, 0x10, 2, 8, 1]).collect();
    vec![
        Vec::new(),
        [&put[..], &range, &txn, &delete].concat(),
        [&watch[..], &put, &lease, &leased, &range].concat(),
        [&lock[..], &lock, &put].concat(),
        auth.concat(),
        every[..100].to_vec(),
        every[100..200].to_vec(),
        every[200..].to_vec(),
    ]
}
