//! The plugin's side of the registration, for which real drivers run `node-driver-registrar`.

use std::path::PathBuf;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_plugins::grpc::{Code, Reply, Service, Status, decode, reply};

#[derive(Clone, PartialEq, prost::Message)]
struct PluginInfo {
    #[prost(string, tag = "1")]
    plugin_type: String,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, tag = "3")]
    endpoint: String,
    #[prost(string, repeated, tag = "4")]
    supported_versions: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    plugin_registered: bool,
    #[prost(string, tag = "2")]
    error: String,
}

/// The service on the registration socket.
pub(crate) struct Registrar {
    pub(crate) plugin_type: &'static str,
    /// The supported version of the driver's service.
    pub(crate) version: String,
    pub(crate) name: String,
    /// The socket of the driver's service.
    pub(crate) endpoint: PathBuf,
}

#[async_trait]
impl Service for Registrar {
    async fn call(&self, method: &str, request: Bytes) -> Result<Reply, Status> {
        match method {
            "/pluginregistration.Registration/GetInfo" => Ok(reply(&PluginInfo {
                plugin_type: self.plugin_type.to_owned(),
                name: self.name.clone(),
                endpoint: self.endpoint.display().to_string(),
                supported_versions: vec![self.version.clone()],
            })),
            "/pluginregistration.Registration/NotifyRegistrationStatus" => {
                let status: RegistrationStatus = decode(request)?;
                log(&status);
                Ok(reply(&()))
            }
            _ => Err(Status::new(Code::Unimplemented, method)),
        }
    }
}

fn log(status: &RegistrationStatus) {
    eprintln!("{status:?}");
}
