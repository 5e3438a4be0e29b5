//! The prediction of a node's loss, which names workloads and claims of all namespaces.

use quorate_objects::kinds::{PERSISTENTVOLUMECLAIMS, PODS};
use quorate_proto::{error::ApiError, rpc::Response};

use super::Shared;
use crate::{
    authorization::rbac,
    backend::{Attributes, Caller},
};

impl Shared {
    /// Checks the permissions that the request needs in addition to that for the cluster's status.
    pub(super) async fn predict_loss(&self, caller: &Caller, node: Option<&str>) -> Result<Response, ApiError> {
        // The local state, so that the response does not wait for a quorum.
        let snapshot = self.objects.latest();
        for kind in [&PODS, &PERSISTENTVOLUMECLAIMS] {
            rbac::check(&caller.user(), &Attributes::new("list", &kind.group, &kind.plural), &snapshot)?;
        }
        Ok(Response::Overview(self.cluster.node_loss(node).await?))
    }
}
