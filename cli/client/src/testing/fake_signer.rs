//! A fake node that signs user certificates.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream};
use quorate_host::clock::SystemRandom;
use quorate_mesh::{ClusterAuthority, UserIdentity};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    ids::ClusterId,
    rpc::{Request, Response},
};

use crate::{
    client::{Client, InputSender, ResponseStream, Transport},
    config::Context,
};

/// A fake node that only signs certificates. It can also refuse to.
pub struct FakeSigner {
    authority: ClusterAuthority,
    can_sign: bool,
    pub(crate) signed: AtomicUsize,
}

/// Returns the time `day` days after a fixed date in 2027.
pub fn day(day: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + day * 86_400).unwrap()
}

impl FakeSigner {
    /// Creates a node with a new CA.
    pub fn new(can_sign: bool) -> Arc<Self> {
        let authority = ClusterAuthority::generate(ClusterId(7), day(0), &SystemRandom).unwrap();
        Arc::new(Self { authority, can_sign, signed: AtomicUsize::new(0) })
    }

    /// Returns a client of this node.
    pub fn client(self: &Arc<Self>) -> Client {
        let transport = Arc::clone(self) as Arc<dyn Transport>;
        Client::new(transport, Arc::new(SystemRandom), Duration::from_secs(5))
    }

    /// Returns a context whose certificate was issued on day 0.
    pub fn context(&self) -> Context {
        let user = UserIdentity::issue(&self.authority, "ada", day(0), &SystemRandom).unwrap();
        Context {
            endpoints: vec!["n1:7443".to_owned()],
            cluster: user.cluster.to_string(),
            identity: user.to_pem().to_string(),
            namespace: Some("shop".to_owned()),
        }
    }
}

#[async_trait]
impl Transport for FakeSigner {
    async fn send(&self, request: &Request) -> Result<ResponseStream, ApiError> {
        let response = match request {
            Request::Certify { signing_request } if self.can_sign => {
                // Each certificate is issued one day after the previous one.
                let signed = self.signed.fetch_add(1, Ordering::SeqCst);
                let wall = day(200 + i64::try_from(signed).unwrap());
                let leaf = self.authority.issue_user(signing_request, "ada", wall, &SystemRandom).unwrap();
                Response::Certified { leaf, authority: self.authority.certificate().clone() }
            }
            Request::Endpoints => Response::Endpoints(vec!["n2:7443".to_owned()]),
            _ => {
                Response::Error(ApiError::new(Reason::Forbidden, "failed to serve the request", "the node refuses it"))
            }
        };
        Ok(stream::iter([Ok(response)]).boxed())
    }

    async fn connect(&self, _request: &Request) -> Result<(InputSender, ResponseStream), ApiError> {
        Err(ApiError::new(Reason::BadRequest, "failed to connect to the pod", "there is no pod"))
    }

    fn add_endpoints(&self, _endpoints: &[String]) -> Option<String> {
        None
    }
}
