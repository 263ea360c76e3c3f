//! Derives the settings of the control plane's components from the server's configuration and certificates.

use crate::components::controller_manager::certificate_signer::SigningCas;
use crate::components::controller_manager::token_signer::Signer;
use crate::config::Config;
use crate::flags::TokenKeys;
use anyhow::{Context, Result};
use isopod_admin::certificates::ServedCertificates;
use isopod_api::release::Release;
use isopod_apiserver::authn::ServiceAccountTokens;
use isopod_apiserver::registry::encryption;
use isopod_membership::NodeSettings;
use isopod_pki::Pki;
use isopod_pki::tls::ClientTrust;
use std::net::IpAddr;
use std::sync::Arc;

/// The names and addresses for this machine's certificates.
pub(super) fn pki_config(config: &Config) -> isopod_pki::Config {
    let mut names = vec![config.node_name.clone()];
    let other_addresses = [config.flags.api_vip, config.flags.advertise_address];
    names.extend(other_addresses.iter().flatten().map(IpAddr::to_string));
    let mut addresses = config.node_ips.clone();
    if !config.bind_address.is_unspecified() {
        addresses.push(config.bind_address);
    }
    names.extend(config.flags.node.node_external_ip.iter().map(IpAddr::to_string));
    let registry = config.registry().filter(|address| !address.is_loopback()).map(|address| &address.host);
    for san in config.flags.tls_san.iter().chain(registry) {
        match san.parse::<IpAddr>() {
            Ok(address) => addresses.push(address),
            Err(_) => names.push(san.clone()),
        }
    }
    isopod_pki::Config {
        directory: config.data_dir.join("pki"),
        node_name: config.node_name.clone(),
        server_names: names,
        node_addresses: addresses,
        service_address: config.kubernetes_service_ip(),
        cluster_domain: config.flags.cluster_domain.clone(),
    }
}

fn key_files(config: &Config, pki: &Pki) -> Result<TokenKeys> {
    let verifying =
        [vec![pki.service_account_public_key_pem.clone()], config.service_account_keys()?].concat();
    let signing = config.signing_key()?.unwrap_or_else(|| pki.service_account_key_pem.clone());
    Ok(TokenKeys::Files { signing, verifying })
}

fn tokens(config: &Config, keys: TokenKeys) -> Result<ServiceAccountTokens> {
    let issuer = format!("https://kubernetes.default.svc.{}", config.flags.cluster_domain);
    config.flags.api.service_accounts.tokens(Some(&issuer), keys)
}

pub(super) fn api_config(
    config: &Config,
    pki: &Pki,
    served: &ServedCertificates,
    signer: Option<TokenKeys>,
) -> Result<isopod_apiserver::Config> {
    let tokens = tokens(config, signer.map_or_else(|| key_files(config, pki), Ok)?)?;
    let mut api = config.new_api();
    api.service_cidrs.clone_from(&config.service_cidrs);
    api.has_stored_version = true;
    api.hostname = Some(config.node_name.clone());
    api.flags.clone_from(&config.published_flags);
    api.upgrade_files = Some(isopod_lifecycle::upgrade::served_directory(&config.data_dir));
    api.kubelet_tls = Some(served.to_kubelets.clone());
    api.proxy_client = Some(served.proxy_client.clone());
    api.authentication.client_ca = Some(Arc::new(ClientTrust::new(pki.client_ca.certificate_pem())?));
    api.authentication.front_proxy_ca =
        Some(Arc::new(ClientTrust::new(pki.front_proxy_ca.certificate_pem())?));
    api.authentication.service_accounts = Some(Arc::new(tokens));
    api.authentication.bootstrap_tokens = true;
    // `--encryption-provider-config` replaces the generated file.
    if config.flags.api.encryption_provider_config.is_none() {
        let file = config.data_dir.join("pki/encryption-config.yaml");
        let own = encryption::parse(&pki.encryption_config).with_context(|| {
            format!(
                "{} is invalid (correct it, or restore it from a backup: only its keys decrypt the Secrets)",
                file.display()
            )
        })?;
        api.encryption = Some(Arc::new(config.flags.api.follow(own, &file)));
    }
    config.configure_api(&mut api)?;
    Ok(api)
}

/// The settings published to the cluster's nodes.
pub(super) fn node_settings(config: &Config, pki: &Pki) -> NodeSettings {
    NodeSettings {
        client_ca: pki.client_ca.certificate_pem().to_owned(),
        serving_ca: pki.serving_ca.certificate_pem().to_owned(),
        cluster_cidr: config.cluster_cidrs.clone(),
        service_cluster_ip_range: config.service_cidrs.clone(),
        cluster_domain: config.flags.cluster_domain.clone(),
        cluster_dns: config.dns_service_ip(),
        kubernetes_version: Some(Release::current()),
        images: isopod_membership::ImageSettings::default(),
    }
}

pub(super) fn controller_config(config: &Config, pki: &Pki) -> Result<isopod_controller_manager::Config> {
    let signer = Signer::new(tokens(config, key_files(config, pki)?)?);
    let fixed =
        |ca: &Arc<isopod_pki::Authority>| Some(Arc::new(isopod_pki::reload::Reloading::fixed(ca.clone())));
    let signing_cas = SigningCas {
        client: fixed(&pki.client_ca),
        kubelet_client: fixed(&pki.client_ca),
        kubelet_serving: fixed(&pki.serving_ca),
    };
    let names = isopod_pki::apiserver_identity(&pki_config(config));
    let addresses = names.addresses.iter().map(IpAddr::to_string);
    Ok(isopod_controller_manager::Config {
        root_ca: Some(pki.serving_ca.certificate_pem().to_owned().into()),
        token_signer: Some(Arc::new(signer)),
        certificate_signer: Some(Arc::new(signing_cas)),
        api_server_hosts: names.dns_names.into_iter().chain(addresses).collect(),
        ..config.controller_manager()?
    })
}
