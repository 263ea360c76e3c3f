//! S3 servers that differ from Amazon's, or fail as it sometimes does. Each is a script of responses.

use isopod_store_snapshot::{Protection, SnapshotLocation};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::{Server, files, location};

/// Answers each request that has the first text with the second, which follows `HTTP/1.1 `.
async fn script(steps: &'static [(&'static str, &'static str)]) -> (SnapshotLocation, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let place = location(listener.local_addr().unwrap(), "");
    let served = tokio::spawn(async move {
        for (expected, response) in steps {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "{head}");
            }
            assert!(head.contains(expected), "no {expected:?} in {head}");
            let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
            stream
                .read_exact(&mut vec![0; length.map_or(0, |length| length.parse().unwrap())])
                .await
                .unwrap();
            let response = response.replacen('\n', "\nConnection: close\n", 1);
            stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
        }
    });
    (place, served)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_survives_a_wrong_region_a_redirect_and_an_error_with_status_200() {
    let (place, served) = script(&[
        ("Content-Length: 0\r\n", "301 Moved\nx-amz-bucket-region: eu-2\n\n"),
        ("/eu-2/s3/", "200 OK\n\n<R><UploadId>\n u \n</UploadId></R>"),
        ("?partNumber=1&uploadId=u ", "307 Moved\nLocation: /moved?partNumber=1\n\n"),
        ("PUT /moved?partNumber=1 ", "200 OK\nServer : s\nETag: a\n\n"),
        ("?partNumber=2&", "400 Bad\n\n<Error><Code>RequestTimeout</Code></Error>"),
        ("?partNumber=2&", "200 OK\nETag: b\n\n"),
        ("application/xml", "200 OK\n\n  <Error><Code>InternalError</Code></Error>"),
        ("application/xml", "200 OK\n\n<CompleteMultipartUploadResult/>"),
        // The credentials may only write.
        ("HEAD ", "403 Forbidden\n\n"),
    ])
    .await;
    let server = Server::new();
    for key in 0..9 {
        server.put(&format!("large-{key}"), 1 << 20).await;
    }
    let saved = server.save("large", &place, &Protection::None).await;
    saved.map_err(|error| error.report()).unwrap();
    served.await.unwrap();
}

#[tokio::test]
async fn a_listing_is_paged_by_marker_if_there_is_no_token_and_an_error_is_not_an_empty_one() {
    let (place, served) = script(&[
        ("list-type=2", "403 Forbidden\nDate: Thu, 01 Jan 2015 00:00:00 GMT\n\n"),
        ("X-Amz-Date: 2015", "200 OK\n\n<IsTruncated>true</IsTruncated><Contents><Key>a.db</Key></Contents>"),
        (
            "&marker=a.db&",
            "200 OK\n\n<Contents><Key>b.db</Key></Contents><Contents><Key>c/d.db</Key></Contents>",
        ),
        ("list-type=2", "200 OK\n\n<Error><Code>AccessDenied</Code></Error>"),
    ])
    .await;
    assert_eq!(files(&place).await, ["a.db", "b.db"]);
    let refused = place.list().await.unwrap_err().report();
    assert!(refused.ends_with("AccessDenied"), "{refused}");
    served.await.unwrap();
}

#[tokio::test]
async fn an_interrupted_download_resumes_and_a_missing_object_counts_as_deleted() {
    let (place, served) = script(&[
        ("GET ", "200 OK\nContent-Length: 6\n\nab"),
        ("Range: bytes=2-", "200 OK\nContent-Length: 6\n\nabcd"),
        ("Range: bytes=4-", "206 Partial\nContent-Length: 2\n\nef"),
        ("DELETE ", "404 Not Found\n\n<Error><Code>NoSuchKey</Code></Error>"),
        ("DELETE ", "404 Not Found\n\n<Error><Code>NoSuchBucket</Code></Error>"),
    ])
    .await;
    let staging = tempfile::tempdir().unwrap();
    let (path, _fetched) = place.get("a.db", staging.path()).await.unwrap();
    assert_eq!(std::fs::read(path).unwrap(), b"abcdef");
    place.delete("a.db").await.unwrap();
    place.delete("a.db").await.unwrap_err();
    served.await.unwrap();
}
