//! Endpoints on a node that has stopped answering.

use super::{ask, head, ok, plain, server};
use isopod_connections::silent::{self, AddressSet};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

/// No other test has an endpoint there, since the silent addresses are the whole process's.
const NODE: &str = "127.91.0.1";

fn request(method: &str) -> Vec<u8> {
    format!("{method} / HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\n\r\n").into_bytes()
}

#[tokio::test]
async fn only_idempotent_requests_leave_a_silent_endpoint_and_the_last_endpoint_stays() {
    let (node, other) = (TcpListener::bind((NODE, 0)).await.unwrap(), server(|_| ok("other")).await);
    let at = node.local_addr().unwrap();
    // GET takes the fast path.
    for (method, endpoints, answer) in [
        ("GET", &[other, at][..], "other"),
        ("DELETE", &[other, at], "other"),
        ("POST", &[other, at], "late"),
        ("GET", &[at], "late"),
    ] {
        silent::set(AddressSet::default());
        let proxy = plain(endpoints).await;
        if endpoints.len() > 1 {
            assert!(ask(&proxy, &request("GET")).await.ends_with("other"), "the next turn is the node's");
        }
        let go_silent = async {
            let mut stream = BufReader::new(node.accept().await.unwrap().0);
            head(&mut stream).await.unwrap();
            silent::set(AddressSet::new([at.ip().into()]));
            for _ in 0..4 * (endpoints.len() - 1) {
                tokio::task::yield_now().await;
                assert!(ask(&proxy, &request("POST")).await.ends_with("other"));
            }
            // The proxy may have closed the connection.
            let _ = stream.write_all(ok("late").as_bytes()).await;
        };
        let request = request(method);
        let (answered, ()) = tokio::join!(ask(&proxy, &request), go_silent);
        assert!(answered.ends_with(answer), "{method} to {endpoints:?}: {answered}");
    }
}
