//! The `User-Agent` of network clients. The API server takes a write's field manager from it, and audits it.

use http::HeaderValue;
use http::header::USER_AGENT;
use isopod_api::release::Release;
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
        let agent = HeaderValue::from_str(&self.agent()).expect("names and versions are ASCII");
        config.headers.retain(|(name, _)| name != USER_AGENT);
        config.headers.push((USER_AGENT, agent));
    }

    fn agent(self) -> String {
        let own = concat!("isopod/", env!("CARGO_PKG_VERSION"));
        let name = match self {
            Self::Command => return own.to_owned(),
            Self::ControllerManager => "kube-controller-manager",
            Self::Kubelet => "kubelet",
            Self::Proxy => "kube-proxy",
            Self::Scheduler => "kube-scheduler",
        };
        format!("{name}/v{} {own}", Release::current())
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

    #[test]
    fn user_agent_names_the_selected_release() {
        isopod_testkit::own_process!();
        isopod_api::release::Selection::of(Release::V1_34).apply();
        assert!(Component::Kubelet.agent().starts_with("kubelet/v1.34 isopod/"));
        assert!(Component::Command.agent().starts_with("isopod/"));
    }
}
