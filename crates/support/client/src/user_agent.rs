//! The `User-Agent` of network clients. The API server takes a write's field manager from it, and audits it.

use http::HeaderValue;
use http::header::USER_AGENT;
use isopod_metrics::Target;

/// The component that a client acts for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Component {
    /// The commands of `isopod`.
    Command,
    /// kube-controller-manager.
    ControllerManager,
    /// The kubelet, and what shares its credentials on an agent.
    Kubelet,
    /// kube-proxy.
    Proxy,
    /// kube-scheduler.
    Scheduler,
}

impl Component {
    /// Makes the clients that are built from `config` name this component.
    pub fn identify(self, config: &mut kube::Config) {
        macro_rules! agent {
            ($name:literal) => {
                concat!($name, "/v1.36 isopod/", env!("CARGO_PKG_VERSION"))
            };
        }
        let agent = match self {
            Self::Command => concat!("isopod/", env!("CARGO_PKG_VERSION")),
            Self::ControllerManager => agent!("kube-controller-manager"),
            Self::Kubelet => agent!("kubelet"),
            Self::Proxy => agent!("kube-proxy"),
            Self::Scheduler => agent!("kube-scheduler"),
        };
        config.headers.retain(|(name, _)| name != USER_AGENT);
        config.headers.push((USER_AGENT, HeaderValue::from_static(agent)));
    }
}

/// The component whose metrics count the requests of a client that was [identified](Component::identify).
pub(crate) fn target(config: &kube::Config) -> Option<Target> {
    let (_, agent) = config.headers.iter().find(|(name, _)| name == USER_AGENT)?;
    match agent.to_str().ok()?.split('/').next()? {
        "kube-controller-manager" => Some(Target::ControllerManager),
        "kubelet" => Some(Target::Kubelet),
        "kube-proxy" => Some(Target::Proxy),
        "kube-scheduler" => Some(Target::Scheduler),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_request_names_the_component_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut config =
            kube::Config::new(format!("http://{}", listener.local_addr().unwrap()).parse().unwrap());
        Component::Command.identify(&mut config);
        Component::Kubelet.identify(&mut config);
        let client = crate::Servers::new(config).unwrap().client();
        let request = tokio::spawn(async move { client.apiserver_version().await.is_ok() });
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        request.abort();
        let agents = head.lines().filter_map(|line| line.strip_prefix("user-agent: "));
        assert_eq!(agents.filter_map(|agent| agent.split('/').next()).collect::<Vec<_>>(), ["kubelet"]);
    }
}
