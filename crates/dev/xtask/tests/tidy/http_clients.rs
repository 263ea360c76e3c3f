//! Every hyper client of the product is guarded by `isopod_connections::liveness::dispatch`, or a request can hang when its connection
//! ends.

use super::check;

/// What creates a client: a handshake, hyper-util's pool, or a tonic channel.
const CLIENTS: [&str; 5] = [
    "sender, connection) =",
    "sender, driver) =",
    "legacy::Builder::new",
    "Endpoint::from_static",
    "Endpoint::from_shared",
];
const GUARDS: [&str; 3] = ["dispatch::guard(", "DispatchLock", "ChannelExecutor"];
/// It polls the connection in the task that sends.
const SINGLE_TASK: &str = "ingress/src/connection.rs";

#[test]
fn hyper_clients_are_guarded_against_lost_requests() {
    check("rs", |path, text| {
        let has_part = |name: &str| path.components().any(|part| part.as_os_str() == name);
        let is_test = path.to_string_lossy().ends_with("tests.rs") || path.ends_with("client/samples.rs");
        if !has_part("src")
            || has_part("dev")
            || has_part("testing")
            || is_test
            || path.ends_with(SINGLE_TASK)
        {
            return None;
        }
        let code = text.split("#[cfg(test)]\nmod tests").next()?;
        let client = CLIENTS.iter().find(|client| code.contains(**client))?;
        (!GUARDS.iter().any(|guard| code.contains(guard)))
            .then(|| format!("`{client}` needs isopod_connections::liveness::dispatch"))
    });
}
