//! The checks that need only this node's probe pods: cluster DNS, the API server, and traffic between pods.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    sync::{Arc, atomic::Ordering},
};

use futures_util::future::join_all;
use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RecordType},
};
use quorate_network::host::Traffic;
use quorate_objects::identity::api_service_address;
use quorate_proto::rpc::self_test::Outcome;
use quorate_runtime::ipam;

use super::{Tester, firewall_fix};
use crate::{
    echo::{self, Exchange},
    handshake::{self, Answer},
    probe_pod::{ProbePod, ProbePods},
};

const DNS_PORT: u16 = 53;

/// A port on which no pod is expected to listen. Its refusal shows that the address is in use.
const DISCARD_PORT: u16 = 9;

const UNKNOWN_CAUSE: &str = "run `quorate doctor` on the machine, and see the daemon's log";

/// The reason why a node has no probe pods.
pub(super) enum NoProbePods {
    /// Releases before 0.4 gave the addresses to any pod.
    AddressInUse(Ipv4Addr),
    Failed(io::Error),
}

impl NoProbePods {
    /// Returns the outcome of a check that leaves it to `services` to report a failure.
    pub(super) fn skip(&self) -> Outcome {
        Outcome::Skipped(match self {
            Self::AddressInUse(address) => format!("an older pod has {address}, which is for the test pod"),
            Self::Failed(error) => format!("the test pod cannot be set up: {error}"),
        })
    }
}

impl Tester {
    /// Returns the probe pods, after creating them if they are missing.
    pub(super) async fn probe_pods(&self) -> Result<Arc<ProbePods>, NoProbePods> {
        let mut current = self.probe_pods.lock().await;
        if let Some(pods) = current.as_ref()
            && pods.are_attached().await
        {
            return Ok(Arc::clone(pods));
        }
        *current = None;
        self.shared.is_probe_usable.store(false, Ordering::Relaxed);
        let addresses = ipam::self_test_addresses(self.node.network.node_range);
        if let Some(address) =
            join_all(addresses.map(|address| self.if_in_use(address))).await.into_iter().flatten().next()
        {
            return Err(NoProbePods::AddressInUse(address));
        }
        let pods = ProbePods::create(&self.node.network, self.node.pod_mtu).await.map_err(NoProbePods::Failed)?;
        Ok(Arc::clone(current.insert(Arc::new(pods))))
    }

    async fn if_in_use(&self, address: Ipv4Addr) -> Option<Ipv4Addr> {
        let has_pod = self.node.enforced.borrow().pods.values().any(|pod| *pod == address);
        // Not every container on the bridge is a pod of this cluster.
        let answers = async || {
            let answer = handshake::from_host(SocketAddrV4::new(address, DISCARD_PORT)).await;
            matches!(answer, Some(Answer::Open | Answer::Refused))
        };
        (has_pod || answers().await).then_some(address)
    }

    pub(super) async fn check_services(&self) -> Outcome {
        let tested = match self.probe_pods().await {
            Ok(pods) => self.find_service_fault(&pods.client).await,
            Err(NoProbePods::Failed(error)) => Err(error),
            Err(missing) => return missing.skip(),
        };
        match tested {
            Ok(None) => Outcome::Passed("a pod resolved the API server's Service and connected to it".to_owned()),
            Ok(Some(cause)) => {
                Outcome::failed(cause, firewall_fix(&[Traffic::Services(&self.node.network)], UNKNOWN_CAUSE).await)
            }
            Err(error) => {
                Outcome::failed(format!("it cannot set up the network of a test pod: {error}"), UNKNOWN_CAUSE)
            }
        }
    }

    async fn find_service_fault(&self, pod: &ProbePod) -> io::Result<Option<String>> {
        let network = &self.node.network;
        let (dns, api) = (network.redirect_address, api_service_address(network.services.network()));
        let name = format!("kubernetes.default.svc.{}.", self.node.zone.trim_end_matches('.'));
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(&name).map_err(io::Error::other)?, RecordType::A));
        let query = query.to_vec().map_err(io::Error::other)?;
        let Some(response) = pod.query(SocketAddrV4::new(dns, DNS_PORT), &query).await? else {
            return Ok(Some(format!("its pods get no answer from cluster DNS at {dns}")));
        };
        let has_address = |response: Message| {
            response.answers.iter().any(|record| record.data.ip_addr() == Some(IpAddr::V4(*api.ip())))
        };
        if !Message::from_vec(&response).is_ok_and(has_address) {
            return Ok(Some(format!("cluster DNS does not give its pods the address of {name}")));
        }
        let answer = pod.handshake(api).await?;
        Ok((answer != Answer::Open).then(|| format!("its pods cannot connect to the API server at {api}: {answer}")))
    }

    pub(super) async fn check_local_pods(&self) -> Outcome {
        let pods = match self.probe_pods().await {
            Ok(pods) => pods,
            Err(missing) => return missing.skip(),
        };
        let exchanged = pods.client.exchange(pods.neighbour.address, self.node.pod_mtu).await;
        self.shared.is_probe_usable.store(matches!(exchanged, Ok(Exchange::Complete)), Ordering::Relaxed);
        match exchanged {
            Ok(Exchange::Complete) => self.check_host_to_pod(&pods.neighbour).await,
            Ok(_) => Outcome::failed(
                "its pods cannot reach each other",
                firewall_fix(&[Traffic::BetweenPods(&self.node.network)], UNKNOWN_CAUSE).await,
            ),
            Err(error) => NoProbePods::Failed(error).skip(),
        }
    }

    /// Connects as the Ingress proxy does.
    async fn check_host_to_pod(&self, pod: &ProbePod) -> Outcome {
        match handshake::from_host(SocketAddrV4::new(pod.address, echo::PORT)).await {
            Some(Answer::Open) | None => Outcome::Passed("a pod reached another on this node".to_owned()),
            Some(_) => Outcome::failed(
                "the node cannot connect to its own pods, as the Ingress proxy must",
                format!("let this machine's firewall allow outgoing connections to {}", self.node.network.range),
            ),
        }
    }
}
