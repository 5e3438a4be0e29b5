//! The `DRAPlugin` service of dynamic resource allocation: its messages, and the node's client.
//!
//! Versions `v1` and `v1beta1` have the same messages, and differ only in the paths of their methods.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use prost::Message as _;
use thiserror::Error;

use crate::grpc::{Client, Status};

/// The name of the method that makes the devices of claims usable on the node.
pub const PREPARE: &str = "NodePrepareResources";
/// The name of the method that undoes [`PREPARE`].
pub const UNPREPARE: &str = "NodeUnprepareResources";

/// Timeout of each call, as with the kubelet.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);

/// Maximum size of the result for one claim in bytes. The node stores it.
const MAX_RESULT_BYTES: usize = 64 << 10;

/// A version of the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// The version of Kubernetes 1.34 and later.
    V1,
    /// The version of Kubernetes 1.32 and 1.33.
    V1Beta1,
}

impl Version {
    /// Returns the newest version among those that a driver lists when it registers.
    #[must_use]
    pub fn choose(listed: &[String]) -> Option<Self> {
        [Self::V1, Self::V1Beta1].into_iter().find(|version| listed.contains(&version.service()))
    }

    /// Returns the name under which a driver lists this version.
    #[must_use]
    pub fn service(self) -> String {
        let package = match self {
            Self::V1 => "v1",
            Self::V1Beta1 => "v1beta1",
        };
        format!("{package}.DRAPlugin")
    }

    /// Returns the full path of [`PREPARE`] or [`UNPREPARE`].
    #[must_use]
    pub fn path(self, method: &str) -> String {
        format!("/k8s.io.kubelet.pkg.apis.dra.{}/{method}", self.service())
    }
}

/// The request of both methods.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ClaimsRequest {
    /// The claims.
    #[prost(message, repeated, tag = "1")]
    pub claims: Vec<Claim>,
}

/// A reference to a ResourceClaim, which the driver reads from the API.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Claim {
    /// The claim's namespace.
    #[prost(string, tag = "1")]
    pub namespace: String,
    /// The claim's UID.
    #[prost(string, tag = "2")]
    pub uid: String,
    /// The claim's name.
    #[prost(string, tag = "3")]
    pub name: String,
}

/// The response of [`PREPARE`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PrepareResponse {
    /// The result of each claim, by UID.
    #[prost(btree_map = "string, message", tag = "1")]
    pub claims: BTreeMap<String, PrepareResult>,
}

/// The result of [`PREPARE`] for one claim.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PrepareResult {
    /// The driver's devices of the claim.
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<Device>,
    /// Empty on success.
    #[prost(string, tag = "2")]
    pub error: String,
}

/// A prepared device.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Device {
    /// The requests of the claim that the device belongs to. Empty means all of them.
    #[prost(string, repeated, tag = "1")]
    pub request_names: Vec<String>,
    /// The name of the device's pool.
    #[prost(string, tag = "2")]
    pub pool_name: String,
    /// The name of the device in its pool.
    #[prost(string, tag = "3")]
    pub device_name: String,
    /// The CDI devices that a container needs to use it, as `kind=name`.
    #[prost(string, repeated, tag = "4")]
    pub cdi_device_ids: Vec<String>,
}

/// The response of [`UNPREPARE`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UnprepareResponse {
    /// The result of each claim, by UID.
    #[prost(btree_map = "string, message", tag = "1")]
    pub claims: BTreeMap<String, UnprepareResult>,
}

/// The result of [`UNPREPARE`] for one claim.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UnprepareResult {
    /// Empty on success.
    #[prost(string, tag = "1")]
    pub error: String,
}

/// A call that has not succeeded for its claim. The driver's text is truncated.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CallError {
    /// The call as a whole has failed.
    #[error("{:.512}", .0.message)]
    Status(Status),
    /// The driver reports an error for the claim.
    #[error("{0:.512}")]
    Claim(String),
    /// The response does not mention the claim.
    #[error("the response has no result for the claim")]
    MissingResult,
    /// The result has this many bytes, which is too many.
    #[error("the result is {0} bytes, the limit is {MAX_RESULT_BYTES}")]
    TooLarge(usize),
}

/// A client of one instance of a driver. Each call is about one claim.
#[derive(Debug, Clone)]
pub struct DraClient {
    client: Client,
    version: Version,
}

impl DraClient {
    /// Creates a client for the driver that listens on `socket`.
    #[must_use]
    pub fn new(socket: impl Into<PathBuf>, version: Version) -> Self {
        Self { client: Client::new(socket), version }
    }

    /// Returns whether the driver accepts connections.
    pub async fn is_listening(&self) -> bool {
        self.client.is_listening().await
    }

    /// Calls [`PREPARE`], and returns the devices.
    ///
    /// # Errors
    /// Fails unless the driver confirms the claim within 45 s.
    pub async fn prepare(&self, claim: &Claim) -> Result<Vec<Device>, CallError> {
        let mut response: PrepareResponse = self.call(PREPARE, claim).await?;
        let result = response.claims.remove(&claim.uid).ok_or(CallError::MissingResult)?;
        if !result.error.is_empty() {
            return Err(CallError::Claim(result.error));
        }
        let size = result.encoded_len();
        if size > MAX_RESULT_BYTES {
            return Err(CallError::TooLarge(size));
        }
        Ok(result.devices)
    }

    /// Calls [`UNPREPARE`].
    ///
    /// # Errors
    /// Fails unless the driver confirms the claim within 45 s.
    pub async fn unprepare(&self, claim: &Claim) -> Result<(), CallError> {
        let mut response: UnprepareResponse = self.call(UNPREPARE, claim).await?;
        let result = response.claims.remove(&claim.uid).ok_or(CallError::MissingResult)?;
        if result.error.is_empty() { Ok(()) } else { Err(CallError::Claim(result.error)) }
    }

    async fn call<R: prost::Message + Default>(&self, method: &str, claim: &Claim) -> Result<R, CallError> {
        let path = self.version.path(method);
        let request = ClaimsRequest { claims: vec![claim.clone()] };
        self.client.call(&path, &request, CALL_TIMEOUT).await.map_err(CallError::Status)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::grpc::{decode, encode};

    #[test]
    fn newest_listed_version_is_chosen() {
        let path = |listed: &[&str]| {
            let listed: Vec<String> = listed.iter().map(|&service| service.to_owned()).collect();
            Version::choose(&listed).map(|version| version.path(PREPARE))
        };
        let v1 = "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources";
        assert_eq!(path(&["v1beta1.DRAPlugin", "v1.DRAPlugin"]).unwrap(), v1);
        let beta = "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodePrepareResources";
        assert_eq!(path(&["v1alpha1.DRAResourceHealth", "v1beta1.DRAPlugin"]).unwrap(), beta);
        assert_eq!(path(&["1.0.0"]), None);
    }

    #[test]
    fn messages_have_the_field_numbers_of_the_protocol() {
        let claim = Claim { namespace: "s".into(), uid: "u".into(), name: "n".into() };
        let request = encode(&ClaimsRequest { claims: vec![claim] });
        assert_eq!(request, Bytes::from_static(b"\x0a\x09\x0a\x01s\x12\x01u\x1a\x01n"));

        let prepared = b"\x0a\x16\x0a\x01u\x12\x11\x0a\x0c\x0a\x01r\x12\x01p\x1a\x01x\x22\x01y\x12\x01z";
        let response: PrepareResponse = decode(Bytes::from_static(prepared)).unwrap();
        let device = Device {
            request_names: vec!["r".into()],
            pool_name: "p".into(),
            device_name: "x".into(),
            cdi_device_ids: vec!["y".into()],
        };
        assert_eq!(response.claims["u"], PrepareResult { devices: vec![device], error: "z".into() });

        let response: UnprepareResponse = decode(Bytes::from_static(b"\x0a\x08\x0a\x01u\x12\x03\x0a\x01z")).unwrap();
        assert_eq!(response.claims["u"].error, "z");
    }
}
