//! Recognizes a cluster of `isopod cluster create` by its context, `isopod-NAME`, with a server on this machine.

use std::env;

use kube::config::Kubeconfig;

/// The name of the local cluster with this API server, from the kubeconfigs that kubectl reads.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub(super) fn at(server: &str) -> Option<String> {
    if !server.starts_with("https://127.0.0.1:") {
        return None;
    }
    let named = env::var_os("KUBECONFIG").unwrap_or_default();
    let own = env::home_dir().map(|home| home.join(".kube/config"));
    let mut files = env::split_paths(&named).chain(own).filter(|path| path.is_file());
    files.find_map(|path| name_in(&isopod_client::read_user_kubeconfig(&path).ok()?, server))
}

fn name_in(kubeconfig: &Kubeconfig, server: &str) -> Option<String> {
    kubeconfig.contexts.iter().find_map(|context| {
        let name = context.name.strip_prefix("isopod-")?;
        let wanted = &context.context.as_ref()?.cluster;
        let cluster = kubeconfig.clusters.iter().find(|cluster| cluster.name == *wanted)?;
        (cluster.cluster.as_ref()?.server.as_deref() == Some(server)).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_context_with_the_server_names_the_cluster() {
        let names = ["isopod", "isopod-dev", "isopod-ci"];
        let contexts = names.map(|name| json!({"name": name, "context": {"cluster": name, "user": name}}));
        let clusters =
            names.map(|name| json!({"name": name, "cluster": {"server": format!("https://{name}")}}));
        let kubeconfig: Kubeconfig =
            serde_json::from_value(json!({"clusters": clusters, "contexts": contexts, "users": []})).unwrap();
        assert_eq!(name_in(&kubeconfig, "https://isopod-ci").as_deref(), Some("ci"));
        assert_eq!(name_in(&kubeconfig, "https://isopod"), None);
    }
}
