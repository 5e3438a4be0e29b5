//! Opens and closes the port of the kubelet API as the cluster's setting `kubelet-port` changes.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use quorate_objects::{kinds::CONFIGMAPS, node_fault::NodeFault, settings::NAMESPACE, snapshot::Snapshot};
use quorate_routing::network_settings::{NAME, NetworkSettings};
use quorate_state::{faults::NodeFaults, snapshots::Snapshots};
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

/// Interval between attempts to listen.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a server on an address. The server stops when the guard is dropped.
pub(crate) type Listen = dyn Fn(SocketAddr) -> std::io::Result<DropGuard> + Send + Sync;

/// The task that maintains the port.
pub(crate) struct KubeletPortManager {
    /// The address on which the daemon listens.
    pub address: IpAddr,
    pub listen: Box<Listen>,
    pub snapshots: Snapshots,
    pub faults: NodeFaults,
    /// Receives the port for the Node's status.
    pub served: watch::Sender<Option<u16>>,
    pub open: Option<OpenPort>,
    /// The text of the setting in the last pass.
    pub seen_setting: Option<String>,
}

/// A running server.
pub(crate) struct OpenPort {
    number: u16,
    _server: DropGuard,
}

/// A port that is taken is a fault of the node, and not of this task.
impl Task for KubeletPortManager {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.snapshots, |snapshot| setting_text(snapshot) != self.seen_setting.as_deref()).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        self.seen_setting = setting_text(&snapshot).map(str::to_owned);
        let (wanted, open) = (NetworkSettings::read(&snapshot).kubelet_port, self.open.take());
        self.open = self.reconcile(open, wanted);
        let served = self.open.as_ref().map(|open| open.number);
        self.served.send_if_modified(|known| std::mem::replace(known, served) != served);
        Ok(if served == wanted { Next::OnWork } else { Next::After(RETRY_INTERVAL) })
    }
}

impl KubeletPortManager {
    /// Returns the server for the wanted port, and reports the fault if there can be none.
    fn reconcile(&self, open: Option<OpenPort>, wanted: Option<u16>) -> Option<OpenPort> {
        let mut open = open.filter(|open| Some(open.number) == wanted);
        let mut fault = None;
        if let Some(number) = wanted.filter(|_| open.is_none()) {
            match (self.listen)(SocketAddr::new(self.address, number)) {
                Ok(server) => open = Some(OpenPort { number, _server: server }),
                Err(error) => {
                    fault = Some(format!(
                        "cannot serve the kubelet API on TCP port {number}: {error}; stop the program that `ss -ltnp` \
                         shows there, or change `kubelet-port` in the ConfigMap {NAMESPACE}/{NAME}"
                    ));
                }
            }
        }
        self.faults.set(NodeFault::KubeletPortUnavailable, fault);
        open
    }
}

/// Returns the text of the setting. It is compared for every snapshot, so it is not parsed.
fn setting_text(snapshot: &Snapshot) -> Option<&str> {
    snapshot.find(&CONFIGMAPS, Some(NAMESPACE), NAME)?.object.text(&["data", "kubelet-port"])
}
