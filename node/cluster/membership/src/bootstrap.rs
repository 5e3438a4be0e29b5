//! Cluster bootstrap: generates the cluster's CA, key, first node and administrator.
//!
//! The transaction from [`super::registration::bootstrap`] writes the result to the store.
//!
//! Invariant: the CA's private key leaves this module only in sealed form.

use std::{net::SocketAddr, sync::Arc};

use quorate_keys::sealer::{SecretError, SecretSealer};
use quorate_mesh::{ClusterAuthority, ClusterKey, Identity, IdentityError, UserIdentity};
use quorate_proto::{
    clock::Timestamp,
    error::ApiError,
    ids::{ClusterId, NodeId},
    random::Random,
    rpc::handshake::Epoch,
};
use quorate_state::{
    cluster_config::{ClusterSettings, SettingsError},
    data_dir::NodeRecord,
};
use thiserror::Error;

/// The name of the first user.
const ADMINISTRATOR: &str = "admin";

/// The credentials and record of a new cluster.
#[derive(Debug)]
pub struct NewCluster {
    /// The first node's identity.
    pub identity: Identity,
    /// The cluster key.
    pub key: ClusterKey,
    /// The first node's record.
    pub record: NodeRecord,
    /// The first user.
    pub administrator: UserIdentity,
}

/// The administrator's credentials for a new cluster. They are handed out only once.
#[derive(Debug)]
pub struct BootstrapCredentials {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's endpoints.
    pub endpoints: Vec<SocketAddr>,
    /// The administrator's identity.
    pub administrator: UserIdentity,
}

/// Saves the credentials of a new cluster. A trait object, because a type parameter would make each
/// caller compile the whole daemon.
pub type OnBootstrap<'a> = Box<dyn FnOnce(BootstrapCredentials) -> Result<(), ApiError> + 'a>;

/// An error from bootstrapping a cluster.
#[derive(Debug, Error)]
pub enum BootstrapError {
    /// The cluster settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// A certificate could not be created.
    #[error("failed to create the cluster's certificates")]
    Identity(#[from] IdentityError),
    /// A secret could not be sealed.
    #[error(transparent)]
    Secret(#[from] SecretError),
}

/// Generates a new cluster in memory. Nothing is written.
///
/// # Errors
/// Fails if the settings are invalid, or if the time is out of range for a certificate.
pub fn generate(
    settings: ClusterSettings,
    name: &str,
    random: &Arc<dyn Random>,
    wall: Timestamp,
) -> Result<NewCluster, BootstrapError> {
    settings.check()?;
    let authority = ClusterAuthority::generate(settings.cluster_id, wall, &**random)?;
    let key = ClusterKey::generate(&**random);
    let secrets = SecretSealer::new(key.clone(), Arc::clone(random)).initial_state(&authority)?;
    let identity = Identity::issue(&authority, NodeId(random.id()), wall, &**random)?;
    let administrator = UserIdentity::issue(&authority, ADMINISTRATOR, wall, &**random)?;
    // The first part of the pod range, which `registration::bootstrap` also assigns.
    let pod_range = settings.node_ranges().next().unwrap_or(settings.pod_range);
    let record = NodeRecord {
        name: name.to_owned(),
        incarnation: 0,
        pod_range,
        cluster: settings,
        peers: Vec::new(),
        founding: Some(secrets),
        has_store: false,
        left: false,
        epoch: Epoch::default(),
        recovering: None,
        adoption: None,
        join_token: None,
    };
    Ok(NewCluster { identity, key, record, administrator })
}
