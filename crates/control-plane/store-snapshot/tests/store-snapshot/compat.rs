//! Snapshots in a real S3 server, SeaweedFS, which checks signatures. curl is the other client.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use isopod_store_snapshot::s3::{Credentials, Location, Lookup};
use isopod_store_snapshot::{Protection, SnapshotLocation};
use isopod_testkit::{netns, run_ok, until};

use crate::{Server, files};

const ENDPOINT: &str = "http://127.0.0.1:8333";
const SECRET_KEY: &str = "secret/of+the=test";
/// A folder with everything that needs escaping, and the same in a URL.
const FOLDER: (&str, &str) = ("a b+c&d=e%f/\u{fc}~'(x)<y>", "a%20b%2Bc%26d%3De%25f/%C3%BC~%27%28x%29%3Cy%3E");

/// SeaweedFS has sockets at fixed paths in /tmp, so it gets its own, which hides a checkout below /tmp.
const START: &str = r#"exec 3< "$0"; mount -t tmpfs tmp /tmp; cd /tmp; echo "$1" > s3.json
exec /proc/self/fd/3 server -dir=/tmp -ip=127.0.0.1 -s3 -s3.config=/tmp/s3.json -s3.port.iceberg=0 -volume.max=40 \
    -master.volumeSizeLimitMB=64 -master.raftHashicorp -master.electionTimeout=100ms -master.heartbeatInterval=50ms"#;

struct SeaweedFs(Child);

impl SeaweedFs {
    fn start() -> Self {
        let weed = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/tools/seaweedfs/bin/weed");
        let keys = serde_json::json!([{"accessKey": "key", "secretKey": SECRET_KEY}]);
        let config =
            serde_json::json!({"identities": [{"name": "a", "credentials": keys, "actions": ["Admin"]}]});
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", START, weed, &config.to_string()]);
        let server = Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        until("the bucket is created", Duration::from_secs(120), || run_ok(&mut curl("PUT", "backups")))
            .unwrap();
        server
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn curl(method: &str, path: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["-sSf", "--noproxy", "*", "-X", method, "--aws-sigv4", "aws:amz:us-east-1:s3"]);
    curl.args(["-u", &format!("key:{SECRET_KEY}"), "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    curl.arg(format!("{ENDPOINT}/{path}"));
    curl
}

fn place(secret_key: &str) -> SnapshotLocation {
    let location = Location {
        endpoint: ENDPOINT.into(),
        bucket: "backups".into(),
        folder: FOLDER.0.into(),
        region: "us-east-1".into(),
        // An address has no virtual hosts, so this falls back to paths.
        lookup: Lookup::Dns,
        credentials: Credentials {
            access_key: "key".into(),
            secret_key: secret_key.to_owned().into(),
            session_token: None,
        }
        .into(),
        endpoint_ca: None,
    };
    SnapshotLocation::S3(location.checked(true).unwrap())
}

async fn round_trip() {
    let (server, wrong, place) = (Server::new(), place("wrong"), place(SECRET_KEY));
    let refused = server.save("refused", &wrong, &Protection::None).await.unwrap_err().report();
    assert!(refused.contains("SignatureDoesNotMatch"), "{refused}");
    let small = server.save("small", &place, &Protection::None).await.unwrap();
    for key in 0..9 {
        server.put(&format!("large-{key}"), 1 << 20).await;
    }
    let large = server.save("large", &place, &Protection::None).await.unwrap();
    for snapshot in [&small, &large] {
        let (path, _fetched) = place.get(&snapshot.name.file(), server.data_dir()).await.unwrap();
        isopod_etcd::snapshot::verify(&path).unwrap();
        let theirs = curl("GET", &format!("backups/{}/{}", FOLDER.1, snapshot.name.file())).output().unwrap();
        assert!(theirs.stdout == std::fs::read(path).unwrap(), "{}", String::from_utf8_lossy(&theirs.stderr));
    }
    run_ok(curl("PUT", &format!("backups/{}/below/other.db", FOLDER.1)).args(["-d", "x"])).unwrap();
    let listed = place.list().await.unwrap();
    let mut sizes: Vec<_> = listed.iter().map(|found| (found.file.clone(), found.bytes)).collect();
    sizes.sort();
    assert_eq!(sizes, [(large.name.file(), large.bytes), (small.name.file(), small.bytes)]);
    assert!(listed.iter().all(|found| found.time.as_second() > 0));
    for _ in 0..2 {
        place.delete(&small.name.file()).await.unwrap();
    }
    assert_eq!(files(&place).await, [large.name.file()]);
}

#[test]
fn seaweedfs_stores_lists_and_deletes_single_and_multipart_uploads() {
    netns::isolated(|| {
        let _server = SeaweedFs::start();
        tokio::runtime::Runtime::new().unwrap().block_on(round_trip());
    });
}
