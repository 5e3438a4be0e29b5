//! The growth of a daemon's resident memory with each mounted volume.

use quorate_bench::measure::{
    machine,
    report::{Pairs, Report, Target},
};
use quorate_tests::{e2e::cluster::DevCluster, error::BoxError};

use crate::data;

const PODS: u32 = 4;
const CLAIMS_PER_POD: u32 = 16;

pub(crate) fn measure(cluster: &DevCluster, report: &mut Report) -> Result<(), BoxError> {
    let _ = cluster.run_ok("cordon n2");
    let daemon = [u32::try_from(cluster.daemon_pid("n1"))?];
    let claims: Vec<String> = (0..CLAIMS_PER_POD).map(|number| format!("data-{number}")).collect();
    let deploy = |pod: u32| {
        data::deploy(cluster, &format!("memory-{pod}"), &claims, "sleep 99999 & wait");
        let _ = cluster.run_ok("volume list -A");
    };
    // The first pod brings the daemon's code into memory.
    deploy(0);
    let before = machine::resident(&daemon)?;
    (1..=PODS).for_each(deploy);
    let kibibytes = u32::try_from(machine::resident(&daemon)?.saturating_sub(before) >> 10)?;
    let mut growth = Pairs::default();
    growth.push(f64::from(kibibytes) / 1024.0 / f64::from(PODS * CLAIMS_PER_POD), f64::NAN);
    report.add("daemon memory", "MiB per local volume", &growth, Target::OursAtMost(1.0));
    for pod in 0..=PODS {
        let _ = cluster.run_ok(&format!("delete namespace memory-{pod}"));
    }
    let _ = cluster.run_ok("uncordon n2");
    Ok(())
}
