//! The four CAs of a cluster.

/// File stems and common names of the CAs.
pub(crate) const CA_NAMES: [(&str, &str); 4] = [
    ("client-ca", "isopod-client-ca"),
    ("serving-ca", "isopod-serving-ca"),
    ("etcd/ca", "isopod-etcd-ca"),
    ("front-proxy-ca", "isopod-front-proxy-ca"),
];
