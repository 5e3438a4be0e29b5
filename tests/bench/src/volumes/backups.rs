//! The first and the next backup of a volume, against plain restic on the same directory.
//!
//! A first backup includes the creation of its repository on both sides.

use std::fs;

use quorate_bench::measure::{
    report::{Report, Target},
    run_order,
};
use quorate_tests::{e2e::cluster::DevCluster, error::BoxError};

use crate::data::{self, Cost, Costs, Shape};

pub(crate) fn compare(cluster: &DevCluster, pairs: u32, report: &mut Report) -> Result<(), BoxError> {
    let (target, plain) = (data::set_target(cluster)?, cluster.directory().join("plain"));
    let (mut first, mut incremental) = (Costs::default(), Costs::default());
    for pair in 0..pairs {
        let namespace = format!("backup-{pair}");
        data::deploy(cluster, &namespace, &["data".to_owned()], "sleep 99999 & wait");
        let volume = data::locate(cluster, &namespace)?.directory;
        Shape::SMALL_FILES.fill(&volume)?;
        for (is_first, costs) in [(true, &mut first), (false, &mut incremental)] {
            Shape::SMALL_FILES.change(&volume)?;
            let mut results = [Cost::default(); 2];
            for side in run_order(pair) {
                results[side] = data::measure(|| {
                    if side == 0 {
                        let _ = cluster.run_ok(&format!("volume backup data -n {namespace}"));
                        return Ok(());
                    }
                    if is_first {
                        data::restic(cluster, &["init"], None);
                    }
                    data::restic(cluster, &["backup"], Some(&volume));
                    Ok(())
                })?;
            }
            costs.push(results);
        }
        let _ = cluster.run_ok(&format!("delete namespace {namespace}"));
        fs::remove_dir_all(&plain)?;
        fs::remove_dir_all(target.join("namespaces").join(&namespace))?;
    }
    for (part, costs) in [("first backup of 2 GiB", first), ("backup after a change of 1%", incremental)] {
        report.add(part, "time, s", &costs.time, Target::AtMost(1.2));
        report.add(part, "CPU, s", &costs.cpu, Target::None);
    }
    Ok(())
}
