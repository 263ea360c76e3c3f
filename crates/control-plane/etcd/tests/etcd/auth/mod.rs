//! Users and roles, with etcdctl as Debian ships it, with client certificates, and across a restart.

mod permissions;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use crate::support::{Certificates, TestServer};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use isopod_etcd::{AuthToken, TokenOptions};
use isopod_kv::grpc::{self, method, unary};
use isopod_kv::{
    AuthenticateRequest, AuthenticateResponse, Code, Error, PutRequest, PutResponse, RangeRequest,
};

/// Runs lines of etcdctl; each is followed by what it prints.
async fn transcript(served: &TestServer, lines: &str) -> String {
    let mut out = String::new();
    for line in lines.lines() {
        let args: Vec<&str> = line.split_whitespace().collect();
        let answer = served.etcdctl(&args, "").await;
        let answer = answer.replace("Error:  ", "Error: ").replace(&served.client.to_string(), "ADDRESS");
        out += &format!("$ {line}\n{}\n", answer.trim());
    }
    out
}

/// Users and roles as a first administrator would make them.
async fn set_up(served: &TestServer) {
    let setup = transcript(
        served,
        "user add root:secret\n\
         user grant-role root root\n\
         role add apps\n\
         role grant-permission apps --prefix readwrite a/\n\
         role grant-permission apps read shared\n\
         user add app:word\n\
         user grant-role app apps\n\
         auth enable",
    );
    assert!(setup.await.ends_with("Authentication Enabled\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_auth_user_and_role_commands_give_the_expected_output() {
    let served = TestServer::start(None).await;
    let first = transcript(
        &served,
        "auth enable\n\
         user add root:secret\n\
         user add root:secret\n\
         user add app:word\n\
         user add cert --no-password\n\
         user add temporary:x\n\
         role add apps\n\
         role add apps\n\
         role grant-permission apps --prefix readwrite a/\n\
         role grant-permission apps read shared\n\
         role grant-permission apps --from-key write x\n\
         role grant-permission apps write k m\n\
         role get apps\n\
         role revoke-permission apps --from-key x\n\
         role revoke-permission apps k m\n\
         role revoke-permission apps k m\n\
         user grant-role app apps\n\
         user grant-role app nothing\n\
         user grant-role nobody apps\n\
         user get app\n\
         user get app --detail\n\
         user revoke-role app apps\n\
         user revoke-role app apps\n\
         user grant-role app apps\n\
         user delete temporary\n\
         user delete temporary\n\
         user list\n\
         role list\n\
         user grant-role root root\n\
         auth enable",
    );
    expect_test::expect_file!["setup.txt"].assert_eq(&first.await);
    let enabled = transcript(
        &served,
        "put a/1 x\n\
         --user root:wrong put a/1 x\n\
         --user nobody:x put a/1 x\n\
         --user cert:x put a/1 x\n\
         --user root:secret put a/1 x\n\
         --user root:secret put shared s\n\
         --user root:secret put secret s\n\
         --user app:word put a/2 y\n\
         --user app:word get a/ --prefix\n\
         --user app:word get shared\n\
         --user app:word put shared t\n\
         --user app:word get secret\n\
         --user app:word get a --from-key\n\
         --user app:word del a/ --prefix\n\
         --user app:word compact 2\n\
         --user app:word user list\n\
         --user app:word user get app\n\
         --user app:word role get apps\n\
         --user app:word user add x:y\n\
         --user app:word defrag\n\
         --user app:word alarm list\n\
         --user app:word alarm disarm\n\
         --user app:word lease list\n\
         alarm list\n\
         user list\n\
         role list\n\
         --user root:secret user delete root\n\
         --user root:secret role delete root\n\
         --user root:secret role delete apps\n\
         --user app:word get a/ --prefix\n\
         --user root:secret user list\n\
         --user root:secret auth disable\n\
         get shared\n\
         auth disable",
    );
    expect_test::expect_file!["enabled.txt"].assert_eq(&enabled.await);
    let changed = served.etcdctl(&["user", "passwd", "app", "--interactive=false"], "new\n").await;
    assert_eq!(changed, "Password updated\n");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_watches_require_permissions() {
    let served = TestServer::start(None).await;
    set_up(&served).await;
    let ask = async |line: &str| served.etcdctl(&line.split(' ').collect::<Vec<_>>(), "").await;
    assert!(ask("--user app:word lock a/lock echo held").await.contains("held"));
    assert!(ask("--user app:word lock other echo held").await.contains("permission denied"));
    assert!(ask("--user app:word watch other").await.contains("permission denied"));
    assert!(ask("watch a/1").await.contains("user name is empty"));
    // The server's own services ask the same.
    let channel = grpc::channels(&[served.client.to_string()], None).unwrap().remove(0);
    let lock = isopod_kv::LockRequest { name: "a/lock".into(), lease: 0 };
    let refused: Result<isopod_kv::LockResponse, _> = unary(&channel, method::LOCK, lock).await;
    assert_eq!(refused.unwrap_err(), Error::UserEmpty);
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn users_survive_a_restart_and_a_password_change_revokes_tokens() {
    let served = TestServer::start(None).await;
    set_up(&served).await;
    let token = login(&served, "word").await.unwrap().token;
    put_with(&served, &token).await.unwrap();
    let invalid = put_with(&served, "no.1").await.unwrap_err();
    assert_eq!(
        (invalid.code(), invalid.message()),
        (Code::Unauthenticated, "etcdserver: invalid auth token")
    );
    // A token from the future: the member has everything there is, and the token is not in it.
    assert!(put_with(&served, "no.999999").await.is_err());
    let passwd = ["--user", "root:secret", "user", "passwd", "app", "--interactive=false"];
    assert_eq!(served.etcdctl(&passwd, "new\n").await, "Password updated\n");
    assert_eq!(put_with(&served, &token).await.unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(login(&served, "word").await, Err(Error::AuthFailed));
    served.engine.checkpoint().await.unwrap();
    let served = served.restart().await;
    assert_eq!(login(&served, "word").await, Err(Error::AuthFailed));
    let token = login(&served, "new").await.unwrap().token;
    put_with(&served, &token).await.unwrap();
    // No password is on the disk.
    for file in std::fs::read_dir(served.dir.path().join("data")).unwrap() {
        let bytes = std::fs::read(file.unwrap().path()).unwrap();
        assert!(!bytes.windows(6).any(|window| window == b"secret"));
    }
    served.stop().await;
}

async fn login(served: &TestServer, password: &str) -> Result<AuthenticateResponse, Error> {
    let channel = grpc::channels(&[served.client.to_string()], None).unwrap().remove(0);
    let request = AuthenticateRequest { name: "app".to_owned(), password: password.to_owned() };
    unary(&channel, method::AUTHENTICATE, request).await
}

/// Configures JWTs from the flag's options, with OpenSSL keys in `dir`.
fn signed(dir: &Path, options: &str, clock: &Arc<AtomicI64>) -> AuthToken {
    let clock = clock.clone();
    let duration = |text: &str| text.strip_suffix('s')?.parse().ok().map(Duration::from_secs);
    let read = |name: &str| std::fs::read(dir.join(name));
    let options = TokenOptions::parse(options).unwrap();
    options.load(read, duration, Arc::new(move || clock.load(Ordering::SeqCst))).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn jwt_tokens_are_valid_until_the_auth_revision_changes() {
    let keys = tempfile::tempdir().unwrap();
    let make =
        "openssl ecparam -name prime256v1 -genkey -noout -out key && openssl ec -in key -pubout -out public";
    let openssl = std::process::Command::new("sh").args(["-ec", make]).current_dir(&keys).output().unwrap();
    assert!(openssl.status.success(), "openssl is installed");
    let clock = Arc::new(AtomicI64::new(1_000_000));
    let issues = signed(keys.path(), "jwt,pub-key=public,priv-key=key,sign-method=ES256,ttl=100s", &clock);
    let served = TestServer::start_configured(|config| config.auth_token = issues.clone()).await;
    set_up(&served).await;
    // etcdctl asks for a token and shows it.
    let ask = async |line: &str| served.etcdctl(&line.split(' ').collect::<Vec<_>>(), "").await;
    assert_eq!(ask("--user app:word put a/1 x").await, "OK\n");
    assert_eq!(ask("--user app:word get a/1").await, "a/1\nx\n");
    assert!(ask("--user app:word put other x").await.contains("permission denied"));
    assert!(ask("--user app:wrong get a/1").await.contains("authentication failed"));
    let token = login(&served, "word").await.unwrap().token;
    assert_eq!(token.split('.').count(), 3);
    put_with(&served, &token).await.unwrap();
    // A well-formed signature of the same length, so that only its verification can refuse the token.
    let (claims, signature) = token.rsplit_once('.').unwrap();
    let mut signature = URL_SAFE_NO_PAD.decode(signature).unwrap();
    *signature.last_mut().unwrap() ^= 1;
    let forged = format!("{claims}.{}", URL_SAFE_NO_PAD.encode(signature));
    assert_eq!(put_with(&served, &forged).await.unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(put_with(&served, "no.1").await.unwrap_err().code(), Code::Unauthenticated);
    // A restart does not matter; a member that only verifies issues none.
    let verifies = signed(keys.path(), "jwt,pub-key=public,sign-method=ES256,ttl=100s", &clock);
    let served = served.restart_configured(|config| config.auth_token = verifies).await;
    put_with(&served, &token).await.unwrap();
    let refused = login(&served, "word").await.unwrap_err();
    assert_eq!(refused.to_string(), "auth: token signing attempted with verify-only key");
    assert_eq!(login(&served, "wrong").await, Err(Error::AuthFailed));
    let served = served.restart_configured(|config| config.auth_token = issues).await;
    // Expired.
    clock.fetch_add(100, Ordering::SeqCst);
    assert_eq!(put_with(&served, &token).await.unwrap_err().code(), Code::Unauthenticated);
    // Any change of users or roles makes the token stale for key requests, and a new password invalidates it entirely.
    let token = login(&served, "word").await.unwrap().token;
    put_with(&served, &token).await.unwrap();
    let ask =
        async |line: &str, input: &str| served.etcdctl(&line.split(' ').collect::<Vec<_>>(), input).await;
    assert!(ask("--user root:secret role add more", "").await.contains("Role more created"));
    let old = put_with(&served, &token).await.unwrap_err();
    assert_eq!(old.message(), "etcdserver: revision of auth store is old");
    let token = login(&served, "word").await.unwrap().token;
    put_with(&served, &token).await.unwrap();
    ask("--user root:secret user passwd app --interactive=false", "new\n").await;
    assert_eq!(put_with(&served, &token).await.unwrap_err().code(), Code::Unauthenticated);
    served.stop().await;
}

async fn put_with(served: &TestServer, token: &str) -> Result<(), tonic::Status> {
    let channel = grpc::channels(&[served.client.to_string()], None).unwrap().remove(0);
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let mut request = tonic::Request::new(PutRequest::new("a/1", "x"));
    request.metadata_mut().insert("token", token.parse().unwrap());
    let codec = tonic_prost::ProstCodec::<PutRequest, PutResponse>::default();
    let path = http::uri::PathAndQuery::from_static(method::PUT);
    client.unary(request, path, codec).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_certificate_authenticates_its_user() {
    let certificates = Certificates::new();
    let served = TestServer::start(Some(certificates.server_config())).await;
    let store = |name: &str| {
        let (certificate, key) = certificates.client(name);
        let tls = grpc::TlsConfig {
            ca_pem: certificates.ca_pem.clone().into_bytes(),
            identity: Some((certificate.into_bytes(), key.into_bytes())),
            server_name: None,
        };
        grpc::connect(&[format!("https://{}", served.client)], Some(tls)).unwrap()
    };
    let files = tempfile::tempdir().unwrap();
    let (certificate, key) = certificates.client("root");
    let write = |name: &str, text: &str| {
        let path = files.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (ca, cert, key) =
        (write("ca", &certificates.ca_pem), write("cert", &certificate), write("key", &key));
    let tls = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    assert!(Path::new(&ca).exists());
    for line in [
        "user add root --no-password",
        "user grant-role root root",
        "role add apps",
        "role grant-permission apps readwrite mine",
        "user add app --no-password",
        "user grant-role app apps",
        "auth enable",
    ] {
        let args: Vec<&str> = tls.into_iter().chain(line.split(' ')).collect();
        let answer = served.etcdctl(&args, "").await;
        assert!(!answer.contains("Error"), "{line}: {answer}");
    }
    let app = store("app");
    app.put(PutRequest::new("mine", "1")).await.unwrap();
    assert_eq!(app.put(PutRequest::new("other", "1")).await.unwrap_err(), Error::PermissionDenied);
    assert_eq!(store("root").range(RangeRequest::key("mine")).await.unwrap().count, 1);
    assert_eq!(store("else").range(RangeRequest::key("mine")).await.unwrap_err(), Error::PermissionDenied);
    let listed: Vec<&str> = tls.into_iter().chain(["user", "list"]).collect();
    assert_eq!(served.etcdctl(&listed, "").await, "app\nroot\n");
    served.stop().await;
}

#[test]
fn again_with_a_later_etcdctl() {
    crate::support::rerun_with_etcdctl_3_5(module_path!());
}
