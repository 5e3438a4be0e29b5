//! The loss of a site in the middle of its work on the backups, and its rebuild from the recovery file alone.
//!
//! The target is an SFTP server behind a slow link. The new machines have less room on their system disks than one
//! volume needs, which is on a second disk. `SEED` selects the work and the moment.

use std::{path::Path, process::Stdio, time::Duration};

use quorate_tests::{
    e2e::{
        cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
        images,
        wait::{ensure, sleep_for, wait_for},
    },
    seeds,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    ledger::{self, Ledger},
    remote_targets::{ADDRESS, start_sftp_server},
    shell, slow_link, summary,
};
use crate::service_host::{Machine, host_dir};

const ROUND_TRIP: Duration = Duration::from_millis(60);

/// The space of a new machine above its reserve. It is enough for the database and its image.
const SPARE_MIB: u64 = 900;

/// The size of the volume on the second disk. Its files are equal, so that the link need not carry it.
const PHOTOS_MIB: u64 = 1000;

const DIGEST: &str = "cd disk/photos; ls | wc -l; cat * | cksum";

#[test]
fn long_site_is_rebuilt_with_the_restic_of_the_system() {
    lose_and_rebuild_site(seeds::from_env_or(1..=1)[0]);
}

#[test]
fn long_site_is_rebuilt_with_the_restic_of_debian_13() {
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    // The hosts inherit the mount from the test's sandbox.
    shell(&checkout, "mount --bind \"$(tools/unpack-debian-13 restic restic)/restic\" \"$(command -v restic)\"");
    lose_and_rebuild_site(seeds::from_env_or(2..=2)[0]);
}

fn lose_and_rebuild_site(seed: u64) {
    let cluster = DevCluster::on_docker();
    let home = cluster.directory().to_owned();
    shell(&home, "mkdir disk; mount -t tmpfs -o size=4g disk disk; mkdir disk/photos; head -c 2M /dev/urandom >photo");
    shell(&home, &format!("for number in $(seq {}); do cp photo disk/photos/$number; done", PHOTOS_MIB / 2));
    let photos = shell(&home, DIGEST);
    let cluster = cluster.with_three_hosts();
    let _ = cluster.run_ok(&format!("image load {}", images::guestbook(&home).display()));
    let ledger = Ledger::start(&cluster);
    cluster.apply(&format!(
        "{{apiVersion: v1, kind: PersistentVolumeClaim, spec: {{accessModes: [ReadWriteOnce], resources: {{requests: \
         {{storage: 1Gi}}}}}}, metadata: {{name: photos, annotations: {{volume.kubernetes.io/selected-node: n1, \
         quorate.dev/host-path: {}/disk/photos}}}}}}",
        home.display()
    ));
    summary(&cluster, "photos");

    let _server = start_sftp_server(&cluster);
    slow_link::start(9001, ADDRESS, ROUND_TRIP);
    let before = ledger.acknowledged();
    let location = format!("sftp://root@10.99.0.254:9001/{}/served/bucket", home.display());
    let _ = cluster.run_ok(&format!("backup setup {location} --ssh-key-file user --ssh-known-hosts-file host.known"));
    let _ = cluster.run_ok("site backup");
    ledger.wait_for_commits();

    cut_power_during_work(&cluster, seed);
    let all = ledger.finish();
    let _ = cluster.run_ok("dev down");
    shell(&home, "find disk -mindepth 1 -delete; rm user host.known");

    rebuild(&cluster);
    ledger::check_restored(&before, &all);
    assert_eq!(shell(&home, DIGEST), photos);
    let _ = cluster.run_ok("dev down");
    shell(&home, "umount --lazy disk");
}

fn cut_power_during_work(cluster: &DevCluster, seed: u64) {
    let command = match seed % 4 {
        0 => "site backup".to_owned(),
        1 => {
            let _ = cluster.run_ok("volume backup photos");
            let first = cluster.json("volume snapshots photos").unwrap()[0]["id"].as_str().unwrap().to_owned();
            format!("backup delete {first} --yes")
        }
        2 => "volume verify -A --restore".to_owned(),
        _ => "restore claim photos --yes".to_owned(),
    };
    let mut work = cluster.command(&command).stdin(Stdio::null()).spawn().unwrap();
    // A restore takes no lock, but stages its data.
    let evidence = "find served/bucket -path '*/locks/*' -type f; find disk -maxdepth 3 -path '*/.work/*' || true";
    wait_for("the work to begin", WAIT_TIMEOUT * 3, || {
        ensure(!shell(cluster.directory(), &format!("({evidence}) 2>/dev/null || true")).is_empty(), "it has not")
    });
    let delay = Duration::from_millis(StdRng::seed_from_u64(seed).random_range(0..3000));
    sleep_for(delay);
    for host in HOSTS {
        let _ = cluster.run_ok(&format!("dev kill --power {host}"));
    }
    work.kill().unwrap();
    work.wait().unwrap();
    let locks = shell(cluster.directory(), "find served/bucket -path '*/locks/*' -type f | wc -l");
    println!("seed {seed}: lost the site {delay:?} into `{command}`; locks left: {locks}");
}

fn rebuild(cluster: &DevCluster) {
    cluster.create_hosts();
    let machines = HOSTS.map(|name| Machine::new(cluster, name));
    for host in HOSTS {
        let fill = format!(
            "read -r size free < <(df -B1M --output=size,avail . | tail -1)
             fallocate -l $((free - size * 11 / 100 - {SPARE_MIB}))M filler"
        );
        shell(&host_dir(host), &fill);
    }
    let [first, others @ ..] = machines;
    let file = cluster.directory().join("quorate-recovery.json");
    let restore = format!("quorate restore site {} --nodes 3 {}", file.display(), first.flags);
    first.succeed(&format!("{restore} --no-wait"));
    for machine in others {
        let token = first.succeed("quorate token create --uses 1");
        machine.succeed(&format!("quorate join --service {} {}", token.trim(), machine.flags));
    }
    let restored = first.succeed(&format!("{restore} --timeout 10m"));
    assert!(restored.contains("The site is restored. Volumes: 3."), "{restored}");
}
