//! Services as clients inside and outside the cluster see them.

use crate::{BUSYBOX, binary, cluster, cluster_with, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, busybox, eventually, run, run_ok, until};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn curl(cluster: &Cluster, url: &str) -> Result<String> {
    run_ok(cluster.host.command("curl").args(["-sf", "--max-time", "15", url]))
}

fn service_ip(cluster: &Cluster, name: &str) -> Result<String> {
    cluster.kubectl(&["get", "service", name, "-o", "jsonpath={.spec.clusterIP}"])
}

#[test]
fn services_of_every_type_are_reachable() -> Result<()> {
    sandbox!();
    services("nftables")
}

#[test]
fn services_of_every_type_are_reachable_in_userspace_mode() -> Result<()> {
    sandbox!();
    services("userspace")
}

/// What clients see is the same in every mode of kube-proxy.
fn services(mode: &str) -> Result<()> {
    let mut cluster = cluster_with(&["--proxy-mode", mode])?;
    let status = until("it is healthy", Duration::from_secs(60), || {
        cluster.isopod(&["status"], &["--timeout-seconds=30"])
    })?;
    ensure!(status.contains(&format!("kube-proxy  {mode}\n")), "{status}");
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    let ip = service_ip(&cluster, "echo")?;
    until("the cluster IP answers", MINUTE, || curl(&cluster, &format!("http://{ip}/")))?;
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..40 {
        seen.insert(curl(&cluster, &format!("http://{ip}/"))?);
    }
    ensure!(seen.len() == 3, "all three pods answer: {seen:?}");
    let sticky = service_ip(&cluster, "sticky")?;
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..20 {
        seen.insert(curl(&cluster, &format!("http://{sticky}/"))?);
    }
    ensure!(seen.len() == 1, "one client, one pod: {seen:?}");
    // From another host on the network.
    let outside = cluster.lan.host()?;
    let node_port =
        cluster.kubectl(&["get", "service", "ported", "-o", "jsonpath={.spec.ports[0].nodePort}"])?;
    let url = format!("http://{}:{node_port}/", cluster.host.address);
    until("the node port answers outside", MINUTE, || {
        run_ok(outside.command("curl").args(["-sf", "--max-time", "3", &url]))
    })?;
    let url = format!("http://{}:8081/", cluster.host.address);
    until("the host port answers outside", MINUTE, || {
        run_ok(outside.command("curl").args(["-sf", "--max-time", "3", &url]))
    })?;
    // A pod reaches itself through its Service.
    let script = format!("for i in 1 2 3 4 5 6 7 8 9; do get {ip} 80 / || exit 1; done");
    cluster.kubectl(&["exec", "deploy/echo", "--", "sh", "-c", &script])?;
    // Nothing behind it: refused at once, not after a timeout.
    let empty = service_ip(&cluster, "empty")?;
    let finished = run(
        cluster.host.command("curl").args(["-s", "--max-time", "10", &format!("http://{empty}/")]),
        None,
    )?;
    // curl exits with 7 for a refused connection, and with 28 for a timeout.
    ensure!(finished.code == Some(7), "{finished:?}");
    // An endpoint that goes is not asked any more.
    cluster.kubectl(&["scale", "deployment/echo", "--replicas=1"])?;
    eventually("one endpoint is left", MINUTE, || {
        let path = "jsonpath={.items[*].endpoints[*].addresses[0]}";
        let slices =
            cluster.kubectl(&["get", "endpointslices", "-l", "kubernetes.io/service-name=echo", "-o", path]);
        slices.is_ok_and(|s| s.split_whitespace().count() == 1)
    })?;
    until("only it answers", MINUTE, || {
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..10 {
            seen.insert(curl(&cluster, &format!("http://{ip}/"))?);
        }
        ensure!(seen.len() == 1, "{seen:?}");
        Ok(())
    })
}

#[test]
fn cluster_dns_resolves_service_names() -> Result<()> {
    sandbox!();
    let cluster = cluster()?;
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    let dig = |name: &str, kind: &str| {
        run_ok(cluster.host.command("dig").args([
            "+short",
            "+time=15",
            "+tries=1",
            "@10.43.0.10",
            name,
            kind,
        ]))
    };
    let ip = service_ip(&cluster, "echo")?;
    until("the name resolves", MINUTE, || {
        let answer = dig("echo.default.svc.cluster.local", "A")?;
        ensure!(answer.trim() == ip, "{answer}");
        Ok(())
    })?;
    ensure!(
        dig("_http._tcp.echo.default.svc.cluster.local", "SRV")?
            .contains("80 echo.default.svc.cluster.local.")
    );
    ensure!(dig("kubernetes.default.svc.cluster.local", "A")?.trim() == "10.43.0.1");
    ensure!(
        run_ok(cluster.host.command("dig").args(["+short", "@10.43.0.10", "-x", &ip]))?
            .contains("echo.default.svc.cluster.local.")
    );
    let missing =
        run_ok(cluster.host.command("dig").args(["@10.43.0.10", "absent.default.svc.cluster.local"]))?;
    ensure!(missing.contains("NXDOMAIN"), "{missing}");
    ensure!(dig("alias.default.svc.cluster.local", "CNAME")?.contains("example.com."));
    Ok(())
}

#[test]
fn load_balancers_work_without_a_cloud_provider() -> Result<()> {
    sandbox!();
    load_balancers("nftables")
}

#[test]
fn load_balancers_work_without_a_cloud_provider_in_userspace_mode() -> Result<()> {
    sandbox!();
    load_balancers("userspace")
}

/// A Service of type LoadBalancer is served at the node's address, where the node keeps its own ports.
fn load_balancers(mode: &str) -> Result<()> {
    let mut cluster = cluster_with(&["--proxy-mode", mode])?;
    let outside = cluster.lan.host()?;
    let address = cluster.host.address;
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    let expose = |name: &str, port: &str| {
        let (name, port) = (format!("--name={name}"), format!("--port={port}"));
        let to = ["--type=LoadBalancer", "--target-port=http"];
        cluster.kubectl(&["expose", "deployment/echo", to[0], to[1], &name, &port])
    };
    let has_address = |name: &str| {
        let wanted = format!("--for=jsonpath={{.status.loadBalancer.ingress[0].ip}}={address}");
        cluster.kubectl(&["wait", &format!("service/{name}"), &wanted, "--timeout=60s"])
    };
    let is_told = |name: &str, reason: &str, wanted: &str| {
        until(&format!("{name} reports {reason}"), MINUTE, || {
            let about = format!("involvedObject.name={name},reason={reason}");
            let path = "jsonpath={.items[*].message}";
            let events = cluster.kubectl(&["get", "events", "--field-selector", &about, "-o", path])?;
            ensure!(events.contains(wanted), "{events}");
            Ok(())
        })
    };
    let served = |port: u16| {
        until("the load balancer answers outside", MINUTE, || {
            run_ok(outside.command("curl").args([
                "-sf",
                "--max-time",
                "3",
                &format!("http://{address}:{port}/"),
            ]))
        })
    };
    expose("web", "80")?;
    has_address("web")?;
    is_told("web", "EnsuredLoadBalancer", "Ensured load balancer")?;
    served(80)?;
    // Another one with the same port waits for it.
    expose("second", "80")?;
    is_told("second", "SyncLoadBalancerFailed", "port 80/TCP of the nodes is in use by Service default/web")?;
    // The API server listens on the node's port 6443, and still does.
    expose("greedy", "6443")?;
    is_told("greedy", "PortInUse", &format!("port 6443/TCP of {address}"))?;
    let url = format!("https://{address}:6443/version");
    let version = run_ok(outside.command("curl").args(["-sk", "--max-time", "15", &url]))?;
    ensure!(version.starts_with('{'), "{version}");
    // The port goes on to who waits when the type of the first changes.
    cluster.kubectl(&["patch", "service/web", "-p", r#"{"spec":{"type":"ClusterIP"}}"#])?;
    has_address("second")?;
    served(80)?;
    let path = "jsonpath={.status.loadBalancer.ingress}{.metadata.finalizers}";
    let left = cluster.kubectl(&["get", "service/web", "-o", path])?;
    ensure!(left.is_empty(), "{left}");
    // Another load balancer replaces the address, as MetalLB does, and keeps the Service until it is given back.
    let set_status = |status: &str| {
        let patch = format!(r#"{{"status":{status}}}"#);
        cluster.kubectl(&["patch", "service/second", "--subresource=status", "--type=merge", "-p", &patch])
    };
    set_status(r#"{"loadBalancer":{"ingress":[{"ip":"198.51.100.7"}]}}"#)?;
    is_told("second", "OtherLoadBalancer", "Another load balancer")?;
    let path = "jsonpath={.status.loadBalancer.ingress[*].ip}{.metadata.finalizers}";
    assert_eq!(cluster.kubectl(&["get", "service/second", "-o", path])?, "198.51.100.7");
    set_status(r#"{"conditions":null,"loadBalancer":null}"#)?;
    has_address("second")?;
    cluster.kubectl(&["delete", "service/second", "service/greedy", "--timeout=60s"])?;
    Ok(())
}

const DUAL_STACK_FLAGS: [&str; 4] =
    ["--cluster-cidr", "10.42.0.0/16,fd42::/48", "--service-cluster-ip-range", "10.43.0.0/16,fd43::/108"];

#[test]
fn dual_stack_services_are_reachable() -> Result<()> {
    sandbox!();
    dual_stack("nftables")
}

#[test]
fn dual_stack_services_are_reachable_in_userspace_mode() -> Result<()> {
    sandbox!();
    dual_stack("userspace")
}

/// Pods, Services, node ports, host ports and names in IPv4 and IPv6 at once.
fn dual_stack(mode: &str) -> Result<()> {
    let mut cluster = cluster_with(&[&DUAL_STACK_FLAGS[..], &["--proxy-mode", mode]].concat())?;
    let host = cluster.host.clone();
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/hosted", "--timeout=60s"])?;
    let get = |what: &str, path: &str| cluster.kubectl(&["get", what, "-o", &format!("jsonpath={{{path}}}")]);
    ensure!(get("node/node-1", ".spec.podCIDRs")? == r#"["10.42.0.0/24","fd42::/64"]"#);
    let ips = get("pod/hosted", ".status.podIPs[*].ip")?;
    ensure!(ips.starts_with("10.42.0.") && ips.contains(" fd42::"), "{ips}");
    let ips = get("pod/hosted", ".status.hostIPs[*].ip")?;
    ensure!(ips == format!("{} {}", host.address, host.ipv6), "{ips}");

    // A Service gets its second address when it asks for it, and gives it back.
    let families = |policy: &str| {
        let patch = format!(r#"{{"spec":{{"ipFamilyPolicy":"{policy}"}}}}"#);
        for service in ["service/echo", "service/ported", "service/sticky"] {
            cluster.kubectl(&["patch", service, "-p", &patch])?;
        }
        get("service/echo", ".spec.clusterIPs[*]")
    };
    ensure!(get("service/echo", ".spec.ipFamilyPolicy")? == "SingleStack");
    let ips = families("PreferDualStack")?;
    let (v4, v6) = ips.split_once(' ').context("two addresses")?;
    ensure!(v4.starts_with("10.43.") && v6.starts_with("fd43::"), "{ips}");
    for ip in [v4.to_owned(), format!("[{v6}]")] {
        until("the cluster IP answers", MINUTE, || curl(&cluster, &format!("http://{ip}/")))?;
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..40 {
            seen.insert(curl(&cluster, &format!("http://{ip}/"))?);
        }
        ensure!(seen.len() == 3, "all three pods answer at {ip}: {seen:?}");
    }
    let sticky = get("service/sticky", ".spec.clusterIPs[1]")?;
    until("the other Service answers", MINUTE, || curl(&cluster, &format!("http://[{sticky}]/")))?;
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..20 {
        seen.insert(curl(&cluster, &format!("http://[{sticky}]/"))?);
    }
    ensure!(seen.len() == 1, "one client, one pod: {seen:?}");
    // A pod reaches it too, by its name.
    let ask = format!("nslookup -type=aaaa echo.default.svc.cluster.local && get {v6} 80 /");
    cluster.kubectl(&["exec", "hosted", "--", "sh", "-c", &ask])?;
    let dig = |question: &[&str]| run_ok(host.command("dig").args(["+short", "@10.43.0.10"]).args(question));
    ensure!(dig(&["echo.default.svc.cluster.local", "AAAA"])?.trim() == v6);
    ensure!(dig(&["-x", v6])?.contains("echo.default.svc.cluster.local."));

    let node_port = get("service/ported", ".spec.ports[0].nodePort")?;
    let outside = cluster.lan.host()?;
    for at in [host.address.to_string(), format!("[{}]", host.ipv6)] {
        for port in [&*node_port, "8081"] {
            let url = format!("http://{at}:{port}/");
            until("the port answers outside", MINUTE, || {
                run_ok(outside.command("curl").args(["-sf", "--max-time", "3", &url]))
            })?;
        }
    }
    let patch = r#"{"spec":{"ipFamilyPolicy":"SingleStack"}}"#;
    cluster.kubectl(&["patch", "service/echo", "-p", patch])?;
    let path = "jsonpath={.spec.clusterIPs[*]} {.spec.ipFamilies[*]}";
    let left = cluster.kubectl(&["get", "service/echo", "-o", path])?;
    ensure!(left == format!("{v4} IPv4"), "{left}");
    let gone = cluster.kubectl_try(&["get", "ipaddress", v6])?;
    ensure!(!gone.ok, "{gone:?}");
    Ok(())
}

#[test]
fn services_and_dns_work_in_an_ipv6_only_cluster() -> Result<()> {
    sandbox!();
    let mut cluster =
        cluster_with(&["--cluster-cidr", "fd42::/48", "--service-cluster-ip-range", "fd43::/108"])?;
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    let ip = service_ip(&cluster, "echo")?;
    ensure!(ip.starts_with("fd43::"), "{ip}");
    until("the cluster IP answers", MINUTE, || curl(&cluster, &format!("http://[{ip}]/")))?;
    // Names by the cluster's DNS, the API by its Service, and the kubelet by the API.
    let script = "nslookup -type=aaaa echo.default.svc.cluster.local && echo | timeout 5 nc $KUBERNETES_SERVICE_HOST 443";
    cluster.kubectl(&["exec", "deploy/echo", "--", "sh", "-c", script])?;
    let node_port =
        cluster.kubectl(&["get", "service", "ported", "-o", "jsonpath={.spec.ports[0].nodePort}"])?;
    let (outside, node) = (cluster.lan.host()?, cluster.host.ipv6);
    until("the node port answers outside", MINUTE, || {
        run_ok(outside.command("curl").args([
            "-sf",
            "--max-time",
            "3",
            &format!("http://[{node}]:{node_port}/"),
        ]))
    })?;
    Ok(())
}

#[test]
fn an_existing_cluster_converts_to_dual_stack() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&[])?;
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["create", "ingress", "web", "--class=isopod", "--rule=/*=echo:80"])?;
    let ingress_has = |cluster: &Cluster, count: usize| {
        until("the ingress controller's Service has the cluster's families", MINUTE, || {
            let ips = cluster.kubectl(&[
                "get",
                "-n=kube-system",
                "service/ingress-80",
                "-o=jsonpath={.spec.clusterIPs[*]}",
            ])?;
            ensure!(ips.split_whitespace().count() == count, "{ips}");
            Ok(())
        })
    };
    ingress_has(&cluster, 1)?;
    cluster.terminate()?;
    for flag in ["--cluster-cidr", "10.42.0.0/16,fd42::/48"] {
        cluster.add_flag(flag);
    }
    for flag in ["--service-cluster-ip-range", "10.43.0.0/16,fd43::/108"] {
        cluster.add_flag(flag);
    }
    cluster.launch()?;
    cluster.wait_ready()?;
    until("Services have both ranges", MINUTE, || {
        let path = "jsonpath={.spec.cidrs[*]}";
        let ranges = cluster.kubectl(&["get", "servicecidr", "kubernetes", "-o", path])?;
        ensure!(ranges == "10.43.0.0/16 fd43::/108", "{ranges}");
        Ok(())
    })?;
    // A node gets its ranges as it joins.
    cluster.kubectl(&["delete", "node", "node-1"])?;
    until("the node is back with two ranges", MINUTE, || {
        let ranges = cluster.kubectl(&["get", "node", "node-1", "-o", "jsonpath={.spec.podCIDRs[*]}"])?;
        ensure!(ranges.split_whitespace().count() == 2, "{ranges}");
        Ok(())
    })?;
    ingress_has(&cluster, 2)?;
    cluster.kubectl(&["rollout", "restart", "deployment/echo"])?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    let patch = r#"{"spec":{"ipFamilyPolicy":"PreferDualStack"}}"#;
    cluster.kubectl(&["patch", "service/echo", "-p", patch])?;
    let ips = cluster.kubectl(&["get", "service/echo", "-o", "jsonpath={.spec.clusterIPs[*]}"])?;
    let (v4, v6) = ips.split_once(' ').context("two addresses")?;
    for ip in [v4.to_owned(), format!("[{v6}]")] {
        until("the cluster IP answers", MINUTE, || curl(&cluster, &format!("http://{ip}/")))?;
    }
    Ok(())
}

/// Debian's plugins, which `scripts/install-deps` unpacks beside the build.
pub(crate) const PLUGINS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/cni/usr/lib/cni");

#[test]
fn cni_plugins_replace_the_built_in_network() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let directory = cluster.directory.path().join("net.d");
    std::fs::create_dir(&directory)?;
    // The bridge of the built-in network has the subnet that the plugins use below.
    cluster.launch()?;
    cluster.wait_ready()?;
    run_ok(cluster.host.command("ip").args(["link", "show", "isopod0"]))?;
    // These pods are not drained, as those of a DaemonSet.
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/hosted", "--timeout=60s"])?;
    cluster.terminate()?;
    for flag in ["--cni-conf-dir", &directory.to_string_lossy(), "--cni-bin-dir", PLUGINS] {
        cluster.add_flag(flag);
    }
    cluster.launch()?;
    let condition = "jsonpath={.status.conditions[?(@.type==\"Ready\")].message}";
    eventually("the node waits for a configuration", MINUTE, || {
        let message = cluster.kubectl(&["get", "node", "node-1", "-o", condition]);
        message.is_ok_and(|message| message.contains("cni plugin not initialized"))
    })?;
    let addresses = cluster.directory.path().join("addresses");
    let ipam = serde_json::json!({"type": "host-local", "dataDir": addresses, "subnet": "10.42.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
    let configuration = serde_json::json!({"cniVersion": "1.1.0", "name": "pods", "plugins": [
        {"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true, "ipam": ipam},
        {"type": "portmap", "backend": "nftables", "capabilities": {"portMappings": true}}]});
    std::fs::write(directory.join("10-pods.conflist"), configuration.to_string())?;
    cluster.wait_ready()?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/hosted", "--timeout=60s"])?;
    let ip = service_ip(&cluster, "echo")?;
    until("the cluster IP answers", MINUTE, || curl(&cluster, &format!("http://{ip}/")))?;
    let script = format!("nslookup echo.default.svc.cluster.local && get {ip} 80 /");
    until("a pod finds it by name", MINUTE, || {
        cluster.kubectl(&["exec", "hosted", "--", "sh", "-c", &script])
    })?;
    let (outside, node) = (cluster.lan.host()?, cluster.host.address);
    until("the host port answers outside", MINUTE, || {
        run_ok(outside.command("curl").args(["-sf", "--max-time", "3", &format!("http://{node}:8081/")]))
    })?;
    // Ingresses are served at the node's own address, for clients of the Service alone.
    cluster.kubectl(&["create", "ingress", "web", "--class=isopod", "--rule=web.example.com/*=echo:80"])?;
    let ask = |port: u16| {
        let mut curl = outside.command("curl");
        curl.args([
            "-sf",
            "--max-time",
            "3",
            "-H",
            "host: web.example.com",
            &format!("http://{node}:{port}/"),
        ]);
        run_ok(&mut curl)
    };
    until("an Ingress answers outside", MINUTE, || ask(80))?;
    ensure!(ask(20_080).is_err(), "nobody outside gets past the Service");
    cluster.kubectl(&["delete", "pod", "hosted"])?;
    cluster.kubectl(&["delete", "deployment", "echo"])?;
    eventually("plugins have their addresses back", MINUTE, || {
        let held = std::fs::read_dir(addresses.join("pods")).into_iter().flatten().flatten();
        held.filter(|file| file.file_name().to_string_lossy().starts_with("10.")).count() == 0
    })
}
