//! Registration of plugins, `k8s.io/kubelet/pkg/apis/pluginregistration/v1`.

/// Identifies a plugin: takes an [`InfoRequest`], returns a [`PluginInfo`].
pub const GET_INFO: &str = "/pluginregistration.Registration/GetInfo";
/// Reports the result of the registration: takes a [`RegistrationStatus`], returns a [`RegistrationStatusResponse`].
pub const NOTIFY: &str = "/pluginregistration.Registration/NotifyRegistrationStatus";

/// The plugin type of CSI drivers.
pub const CSI_PLUGIN: &str = "CSIPlugin";
/// The plugin type of device plugins.
pub const DEVICE_PLUGIN: &str = "DevicePlugin";
/// The plugin type of DRA drivers.
pub const DRA_PLUGIN: &str = "DRAPlugin";

/// The empty request of [`GET_INFO`].
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct InfoRequest {}

/// The identity of a plugin.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct PluginInfo {
    /// The plugin type.
    #[prost(string, tag = "1")]
    pub r#type: String,
    /// Its name, unique for the type.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The socket of the plugin's service; empty if it is the registration socket.
    #[prost(string, tag = "3")]
    pub endpoint: String,
    /// The API versions that it supports.
    #[prost(string, repeated, tag = "4")]
    pub supported_versions: Vec<String>,
}

/// The result of the registration.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct RegistrationStatus {
    /// Whether the registration succeeded.
    #[prost(bool, tag = "1")]
    pub plugin_registered: bool,
    /// The reason if it failed.
    #[prost(string, tag = "2")]
    pub error: String,
}

/// The empty response of [`NOTIFY`].
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct RegistrationStatusResponse {}
