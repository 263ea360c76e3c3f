//! Requests to a registry, without a socket.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use http_body_util::BodyExt;
use isopod_client::{Clock, ManualClock, SystemClock};
use isopod_http_connection::mounted::{Handler, full};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use serde_json::json;

use crate::access::Caller;
use crate::names::{Digest, Repository};
use crate::space::{Disk, Measure};
use crate::{Kind, NODE_PREFIX, Registry, Retention, Target, api, link_files};

struct Client {
    registry: Arc<Registry>,
    clock: Arc<ManualClock>,
    root: tempfile::TempDir,
}

struct Reply {
    status: u16,
    headers: HeaderMap,
    body: String,
}

fn digest(content: &str) -> Digest {
    Digest::of(content.as_bytes(), None).unwrap()
}

/// What [`ROOMY`] accepts.
const ROOM: u64 = 1 << 30;
/// A disk that is the same on every host, however full its real one is.
const ROOMY: Measure = |_| {
    Ok(Disk { bytes: 2 * ROOM, free_bytes: ROOM + (256 << 20), inodes: 0, free_inodes: 0, is_shared: true })
};

impl Client {
    fn new() -> Self {
        Self::new_in(&std::env::temp_dir(), ROOMY, |_| {})
    }

    fn new_in(parent: &Path, measure: Measure, prepare: impl FnOnce(&Path)) -> Self {
        let (root, clock) =
            (tempfile::tempdir_in(parent).unwrap(), Arc::new(ManualClock::new(SystemClock.now())));
        prepare(root.path());
        Self { registry: Registry::open_with(root.path(), clock.clone(), measure).unwrap(), clock, root }
    }

    /// `line` is the method, the target, and headers as `name:value`.
    async fn send(&self, line: &str, body: &str) -> Reply {
        let mut words = line.split(' ');
        let request = http::Request::builder().method(words.next().unwrap()).uri(words.next().unwrap());
        let mut headers = words.filter_map(|word| word.split_once(':'));
        let request = headers.by_ref().fold(request, |request, (name, value)| request.header(name, value));
        let (head, ()) = request.body(()).unwrap().into_parts();
        let response =
            api::respond(&self.registry, Ok(Caller::Local), head.uri.path(), &head, full(body.to_owned()))
                .await;
        let (head, body) = response.into_parts();
        let body = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
        Reply { status: head.status.as_u16(), headers: head.headers, body }
    }

    /// Pushes an image of one layer, and returns its manifest's digest.
    async fn push(&self, repository: &str, tag: &str, layer: &str) -> Digest {
        for blob in ["{}", layer] {
            assert_eq!(
                self.send(&format!("POST /v2/{repository}/blobs/uploads/?digest={}", digest(blob)), blob)
                    .await
                    .status,
                201
            );
        }
        let manifest = manifest(layer);
        assert_eq!(self.send(&format!("PUT /v2/{repository}/manifests/{tag}"), &manifest).await.status, 201);
        digest(&manifest)
    }

    /// Pushes a manifest under a tag, or else under its digest.
    async fn put(&self, tag: Option<&str>, manifest: &str) -> Digest {
        let reference = tag.map_or(digest(manifest).to_string(), str::to_owned);
        let reply = self.send(&format!("PUT /v2/app/manifests/{reference}"), manifest).await;
        assert_eq!(reply.status, 201, "{}", reply.body);
        digest(manifest)
    }

    /// Pushes one platform of an index.
    async fn push_untagged(&self, layer: &str) -> Digest {
        self.push("app", &digest(&manifest(layer)).to_string(), layer).await
    }

    async fn has(&self, kind: &str, digest: &Digest) -> bool {
        self.send(&format!("GET /v2/app/{kind}/{digest}"), "").await.status == 200
    }

    fn blobs(&self) -> usize {
        fs::read_dir(self.root.path().join("blobs")).unwrap().count()
    }
}

fn manifest(layer: &str) -> String {
    let config = json!({"mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest("{}")});
    json!({"config": config, "layers": [{"digest": digest(layer)}]}).to_string()
}

fn index(entries: &[&Digest]) -> String {
    json!({"manifests": Vec::from_iter(entries.iter().map(|digest| json!({"digest": digest})))}).to_string()
}

fn referrer(subject: &Digest, note: &str) -> String {
    json!({"manifests": [], "subject": {"digest": subject}, "annotations": {"note": note}}).to_string()
}

const DAY: Duration = Duration::from_secs(86_400);

#[tokio::test]
async fn chunked_upload_needs_its_repository_order_and_digest() {
    let client = Client::new();
    for (named, status) in [("other", 400), ("abcdef", 201)] {
        let begun = client.send("POST /v2/app/blobs/uploads/", "").await;
        let upload = begun.headers["location"].to_str().unwrap();
        assert_eq!(
            client.send(&format!("PATCH {upload} content-range:0-2"), "abc").await.headers["range"],
            "0-2"
        );
        assert_eq!(client.send(&format!("PATCH {upload} content-range:0-2"), "abc").await.status, 416);
        assert_eq!(
            client.send(&format!("PATCH {}", upload.replace("/app/", "/other/")), "x").await.status,
            404
        );
        assert_eq!(
            client.send(&format!("PUT {upload}?digest={}", digest(named)), "def").await.status,
            status
        );
        assert_eq!(client.send(&format!("PATCH {upload}"), "x").await.status, 404);
    }
    for (range, status, body) in
        [("", 200, "abcdef"), ("bytes=1-2", 206, "bc"), ("bytes=4-", 206, "ef"), ("bytes=-1", 206, "f")]
    {
        let answer = client.send(&format!("GET /v2/app/blobs/{} range:{range}", digest("abcdef")), "").await;
        assert_eq!((answer.status, answer.body.as_str()), (status, body));
    }
    assert_eq!(client.blobs(), 1);
}

#[tokio::test]
async fn blob_is_stored_once_and_visible_only_where_it_was_pushed_or_mounted() {
    let (client, layer) = (Client::new(), digest("secret"));
    client.push("a/blobs", "1", "secret").await;
    client.push("b", "1", "secret").await;
    client.push("c", "1", "other").await;
    assert_eq!(client.blobs(), 5);
    assert_eq!(client.send(&format!("GET /v2/c/blobs/{layer}"), "").await.status, 404);
    assert!(
        client
            .send("PUT /v2/c/manifests/2", &manifest("secret"))
            .await
            .body
            .contains("MANIFEST_BLOB_UNKNOWN")
    );
    for (from, status) in [("c", 202), ("a/blobs", 201)] {
        assert_eq!(
            client.send(&format!("POST /v2/c/blobs/uploads/?mount={layer}&from={from}"), "").await.status,
            status
        );
    }
    assert_eq!(client.send(&format!("GET /v2/c/blobs/{layer}"), "").await.body, "secret");
    assert_eq!(client.send("GET /v2/_catalog?n=1&last=a/blobs", "").await.body, r#"{"repositories":["b"]}"#);
}

#[tokio::test]
async fn damaged_blobs_and_manifests_are_unknown_to_a_push_which_replaces_them() {
    let client = Client::new();
    let (image, layer) = (client.push("app", "1", "layer").await, digest("layer"));
    for damaged in [&image, &layer] {
        fs::write(client.registry.blob_path(damaged), "LAYER").unwrap();
    }
    let checks = [
        (format!("HEAD /v2/app/blobs/{layer}"), 404, 200),
        ("HEAD /v2/app/manifests/1".to_owned(), 404, 200),
        (format!("POST /v2/other/blobs/uploads/?mount={layer}&from=app"), 202, 201),
    ];
    for (request, damaged, _) in &checks {
        assert_eq!(client.send(request, "").await.status, *damaged, "{request}");
    }
    client.push("app", "1", "layer").await;
    for (request, _, repaired) in &checks {
        assert_eq!(client.send(request, "").await.status, *repaired, "{request}");
    }
    assert_eq!(client.send(&format!("GET /v2/app/blobs/{layer}"), "").await.body, "layer");
}

#[tokio::test]
async fn only_deletion_frees_an_image_and_a_backup_keeps_it() {
    let (client, copy) = (Client::new(), tempfile::tempdir().unwrap());
    let old = client.push("app", "1", "old").await;
    client.send("POST /v2/app/blobs/uploads/", "").await;
    client.clock.advance(Duration::from_secs(365 * 86_400));
    assert_eq!((client.registry.expire_uploads().unwrap(), client.blobs()), (0, 3));
    client.push("app", "1", "new").await;
    let layer = format!("GET /v2/app/blobs/{}", digest("old"));
    assert_eq!(client.send(&layer, "").await.body, "old", "pods may name it by its digest");

    link_files(client.root.path(), copy.path()).unwrap();
    assert_eq!(client.send(&format!("DELETE /v2/app/manifests/{old}"), "").await.status, 202);
    assert_eq!((client.send(&layer, "").await.status, client.blobs()), (404, 3));
    let restored = Client {
        registry: Registry::open_with(copy.path(), client.clock.clone(), ROOMY).unwrap(),
        root: copy,
        ..client
    };
    assert_eq!(restored.send(&layer, "").await.body, "old");
}

#[tokio::test]
async fn damaged_record_keeps_every_blob() {
    let client = Client::new();
    client.push("a", "1", "one").await;
    let other = client.push("b", "1", "two").await;
    fs::write(client.root.path().join("repositories/a.json"), "{").unwrap();
    client.send(&format!("DELETE /v2/b/manifests/{other}"), "").await;
    assert_eq!(
        (client.send("PUT /v2/a/manifests/2", &manifest("one")).await.status, client.blobs()),
        (500, 5)
    );
}

#[tokio::test]
async fn oversized_and_foreign_manifests_are_refused() {
    let client = Client::new();
    let page = json!({"mediaType": "text/html", "manifests": []}).to_string();
    for (body, status) in [(" ".repeat((4 << 20) + 1), 413), (page, 400), ("{}".to_owned(), 400)] {
        assert_eq!(client.send("PUT /v2/app/manifests/1", &body).await.status, status);
    }
}

#[tokio::test]
async fn nodes_can_only_pull() {
    let client = Client::new();
    client.push("app", "1", "layer").await;
    for (method, status) in [("GET", 200), ("DELETE", 405), ("PUT", 405)] {
        let request =
            http::Request::builder().method(method).uri(format!("{NODE_PREFIX}/v2/app/manifests/1"));
        assert_eq!(
            client.registry.clone().respond(request.body(()).unwrap().into_parts().0).await.status(),
            status
        );
    }
}

#[test]
fn loopback_refuses_the_requests_of_web_pages() {
    let is_admitted = |headers: &[(&'static str, &str)]| {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        Caller::local(&HeaderMap::from_iter(headers)).is_ok()
    };
    assert!(is_admitted(&[("host", "localhost:5000")]) && is_admitted(&[("host", "[::1]")]));
    assert!(!is_admitted(&[("host", "rebound.example:5000")]));
    assert!(!is_admitted(&[("host", "localhost:5000"), ("origin", "https://page.example")]));
    for (site, want) in [("cross-site", false), ("same-site", false), ("same-origin", false), ("none", true)]
    {
        assert_eq!(is_admitted(&[("host", "localhost:5000"), ("sec-fetch-site", site)]), want, "{site}");
    }
}

#[tokio::test]
async fn deleted_index_frees_the_platforms_and_referrers_that_nothing_else_has() {
    let client = Client::new();
    let (own, shared) = (client.push_untagged("own").await, client.push_untagged("shared").await);
    let (tagged, loose) = (client.push("app", "arm", "tagged").await, client.push_untagged("loose").await);
    let first = client.put(Some("1"), &index(&[&own, &shared, &tagged])).await;
    client.put(Some("2"), &index(&[&shared])).await;
    let signature = client.put(None, &referrer(&first, "signed")).await;
    client.clock.advance(DAY);
    assert_eq!(client.send(&format!("DELETE /v2/app/manifests/{first}"), "").await.status, 202);
    for (manifest, stays) in
        [(first, false), (own, false), (signature, false), (shared, true), (tagged, true), (loose, true)]
    {
        assert_eq!(client.has("manifests", &manifest).await, stays, "{manifest}");
    }
    assert!(!client.registry.blob_path(&digest("own")).exists());
    assert!(client.has("blobs", &digest("shared")).await);
}

#[tokio::test]
async fn blobs_that_an_index_lists_outlast_a_sweep() {
    let client = Client::new();
    client.send(&format!("POST /v2/app/blobs/uploads/?digest={}", digest("cache")), "cache").await;
    client.put(Some("cache"), &index(&[&digest("cache")])).await;
    client.clock.advance(DAY);
    client.registry.sweep();
    assert!(client.has("blobs", &digest("cache")).await);
}

#[tokio::test]
async fn referrers_are_limited_in_size_and_listed_in_pages() {
    let (client, subject) = (Client::new(), digest("subject"));
    let refused = client.send("PUT /v2/app/manifests/1", &referrer(&subject, &"x".repeat(64 << 10))).await;
    assert!(refused.status == 400 && refused.body.contains("64 KiB"), "{}", refused.body);
    for number in 0..40 {
        client.put(None, &referrer(&subject, &format!("{number:60000}"))).await;
    }
    let (mut next, mut counts) = (Some(format!("/v2/app/referrers/{subject}")), Vec::new());
    while let Some(path) = next {
        let page = client.send(&format!("GET {path}"), "").await;
        counts.push(page.body.matches("\"note\"").count());
        next = page
            .headers
            .get("link")
            .map(|link| link.to_str().unwrap()[1..].split('>').next().unwrap().to_owned());
    }
    assert_eq!(counts, [35, 5]);
}

#[tokio::test]
async fn record_that_is_too_large_only_shrinks() {
    let (client, app) = (Client::new(), Repository::parse("app").unwrap());
    let first = client.put(None, &referrer(&digest("subject"), "LARGE")).await;
    let path = client.registry.record_path(&app);
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("LARGE", &"x".repeat(16 << 20))).unwrap();
    let refused = client.send("PUT /v2/app/manifests/1", &index(&[])).await;
    assert!(refused.status == 403 && refused.body.contains("too many manifests"), "{}", refused.body);
    assert_eq!(client.send(&format!("DELETE /v2/app/manifests/{first}"), "").await.status, 202);
    client.put(Some("1"), &index(&[])).await;
}

#[tokio::test]
async fn prune_keeps_what_is_named_new_or_no_image() {
    let client = Client::new();
    let (by_digest, moved) =
        (client.push("app", "dev", "running").await, client.push("app", "dev", "moved").await);
    let named = client.push("app", "dev", "named").await;
    let unused = client.push("app", "old", "unused").await;
    let platform = client.push_untagged("platform").await;
    let multi = client.put(Some("multi"), &index(&[&platform])).await;
    let chart =
        json!({"config": {"mediaType": "application/vnd.cncf.helm.config.v1+json", "digest": digest("{}")}});
    let chart = client.put(Some("chart"), &chart.to_string()).await;
    let signature = |of: &Digest| of.file_name() + ".sig";
    let kept_signature = client.push("app", &signature(&named), "signs named").await;
    let lost_signature = client.push("app", &signature(&unused), "signs unused").await;
    client.push("other", "dev", "moved").await;

    let targets = [
        ("app", "dev".to_owned()),
        ("app", by_digest.to_string()),
        ("app", platform.to_string()),
        ("other", "dev".to_owned()),
    ];
    let used =
        targets.map(|(repository, reference)| Target { repository: repository.into(), reference }).into();
    let retention = Retention { used, age_seconds: 3600, last: 0 };
    let kinds = client
        .registry
        .entries(&retention.used)
        .unwrap()
        .into_iter()
        .filter(|entry| entry.kind == Kind::Artifact);
    assert_eq!(Vec::from_iter(kinds.map(|entry| entry.tags)), [["chart"]]);
    assert_eq!(client.registry.prune(&retention, false).unwrap().entries, []);
    client.clock.advance(DAY);
    let tags_kept = client.registry.prune(&Retention { last: 3, ..retention.clone() }, true).unwrap();
    assert_eq!(Vec::from_iter(tags_kept.entries.into_iter().map(|entry| entry.digest)), [moved.to_string()]);

    let (planned, before) =
        (client.registry.prune(&retention, true).unwrap(), crate::usage(client.root.path()).unwrap());
    assert_eq!(client.registry.prune(&retention, false).unwrap().entries, planned.entries);
    assert_eq!(before.bytes - crate::usage(client.root.path()).unwrap().bytes, planned.bytes);
    for manifest in [by_digest, named, multi, platform, chart, kept_signature] {
        assert!(client.has("manifests", &manifest).await, "{manifest}");
    }
    for manifest in [moved, unused, lost_signature] {
        assert!(!client.has("manifests", &manifest).await, "{manifest}");
    }
    assert!(!client.registry.blob_path(&digest("unused")).exists());
    assert_eq!(client.send(&format!("GET /v2/other/blobs/{}", digest("moved")), "").await.body, "moved");
}

#[tokio::test]
async fn prune_keeps_the_last_push_of_each_repository_whatever_the_files_times_are() {
    let client = Client::new();
    for tag in ["v1", "v2", "v3", "v4"] {
        client.push("dev", tag, tag).await;
    }
    client.clock.advance(DAY);
    let promoted = client.push("prod", "v1", "v1").await;
    let file = fs::File::open(client.registry.blob_path(&promoted)).unwrap();
    file.set_modified((client.clock.now() + DAY).into()).unwrap();
    let pruned = client.registry.prune(&Retention { last: 1, ..Retention::default() }, false).unwrap();
    assert_eq!(Vec::from_iter(pruned.entries.into_iter().flat_map(|entry| entry.tags)), ["v3", "v2", "v1"]);
}

#[tokio::test]
async fn record_without_push_times_takes_them_from_the_files_once() {
    let client = Client::new();
    let old = client.push("app", "old", "old").await;
    let path = client.root.path().join("repositories/app.json");
    let mut record: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    record.as_object_mut().unwrap().remove("pushed_micros").unwrap();
    fs::write(&path, record.to_string()).unwrap();
    let file = fs::File::open(client.registry.blob_path(&old)).unwrap();
    let time_of_old = || client.registry.entries(&[].into()).unwrap().pop().unwrap().pushed;
    file.set_modified(std::time::UNIX_EPOCH + DAY).unwrap();
    assert_eq!(time_of_old(), 86_400);
    client.push("app", "new", "new").await;
    file.set_modified(client.clock.now().into()).unwrap();
    assert_eq!(time_of_old(), 86_400);
}

#[tokio::test]
async fn table_of_tags_has_current_builds_and_a_share_for_each_namespace_and_repository() {
    let client = Client::new();
    let mut pushed = Vec::new();
    for name in ["b/app:dev", "b/app:dev", "a/db:15", "a/ci:1", "a/ci:2", "a/ci:3", "a/ci:4"] {
        let (repository, tag) = name.split_once(':').unwrap();
        pushed.push((
            repository,
            tag,
            client.push(repository, tag, &pushed.len().to_string()).await.to_string(),
        ));
    }
    let table = client.registry.tag_table(4).unwrap();
    let listed = pushed.iter().map(|(repository, tag, digest)| {
        table.get(&crate::current_tags::key(repository, tag)) == Some(digest)
    });
    assert_eq!(Vec::from_iter(listed), [false, true, true, false, false, true, true]);
}

#[tokio::test]
async fn signature_without_its_image_is_kept_and_is_not_the_newest_image() {
    let client = Client::new();
    client.push("app", "v1", "v1").await;
    for subject in ["elsewhere", "deleted"] {
        client.push("app", &(digest(subject).file_name() + ".sig"), &format!("signs {subject}")).await;
    }
    client.clock.advance(DAY);
    let pruned = client.registry.prune(&Retention { last: 1, ..Retention::default() }, false).unwrap();
    assert_eq!(pruned.entries, []);
}

/// Needs root.
#[test]
fn prune_frees_a_disk_that_has_no_byte_or_inode_left() {
    let outer = tempfile::tempdir().unwrap();
    let on_small_disk = |fill: fn(&Path)| {
        // Only this thread and those that it starts see the mount.
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        let mut client = Client::new_in(outer.path(), Disk::of, |root| {
            mount(Some("disk"), root, Some("tmpfs"), MsFlags::empty(), Some("size=1m,nr_inodes=64")).unwrap();
        });
        client.root.disable_cleanup(true);
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let unused = client.push("app", "old", &"unused".repeat(10_000)).await;
            let named = client.push("app", "new", "named").await;
            client.clock.advance(DAY);
            fill(client.root.path());
            let used = [Target { repository: "app".into(), reference: "new".into() }].into();
            let pruned = client.registry.prune(&Retention { used, ..Retention::default() }, false).unwrap();
            assert!(pruned.bytes > 60_000, "{pruned:?}");
            assert!(client.has("manifests", &named).await && !client.has("manifests", &unused).await);
            fs::write(client.root.path().join("after"), [1; 40_000]).unwrap();
        });
    };
    let fills: [fn(&Path); 2] = [
        |root| assert!(fs::write(root.join("large"), vec![1; 2 << 20]).is_err()),
        |root| assert!((0..64).any(|number| fs::write(root.join(number.to_string()), "").is_err())),
    ];
    for fill in fills {
        std::thread::scope(|scope| scope.spawn(|| on_small_disk(fill)).join().unwrap());
    }
}

#[tokio::test]
async fn namespace_leaves_uploads_and_disk_space_for_the_others() {
    let client = Client::new();
    let [busy, other] = ["busy/app", "other/app"].map(|name| Repository::parse(name).unwrap());
    client.push("busy/base", "1", "layer").await;
    let held = ["{}", "layer", &manifest("layer")].concat().len() as u64;
    assert_eq!([&busy, &other].map(|name| client.registry.held_by(name).unwrap()), [held, 0]);

    let refusal = |held, more| client.registry.require_room(held, more).err().map(|error| error.to_string());
    assert_eq!([refusal(None, ROOM), refusal(Some(0), ROOM / 4)], [None, None]);
    assert!(refusal(Some(ROOM / 2), ROOM / 2).unwrap().contains("its share"));
    assert!(refusal(None, ROOM + 1).unwrap().contains("no room"));

    client.registry.begin_upload(&busy).unwrap();
    let first = client.registry.uploads_of(&busy).unwrap().remove(0);
    (1..2048).for_each(|number| fs::write(format!("{}{number}", first.display()), "").unwrap());
    assert!(client.registry.begin_upload(&busy).is_err() && client.registry.begin_upload(&other).is_ok());

    let _receiving = Vec::from_iter(std::iter::from_fn(|| client.registry.manifests.take("busy")));
    assert_eq!(client.send("PUT /v2/busy/app/manifests/1", &index(&[])).await.status, 429);
    assert_eq!(client.send("PUT /v2/other/app/manifests/1", &index(&[])).await.status, 201);
}
