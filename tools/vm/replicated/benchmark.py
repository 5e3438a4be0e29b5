"""pgbench on a replicated volume, against DRBD that is configured by hand on the same disks.

The baseline is the same pod on a host path. Its DRBD uses protocol C on loop files with direct I/O,
and connects the machines' own addresses, without encryption or fencing.
"""

import re
import statistics

from .cluster import Cluster
from .database import Database, client
from .machine import Machine
from .process import Failure, run, say, wait_for
from .volumes import CLASS, replicated_database

PAIRS = 3
SECONDS = 10
CLIENTS = 4
# It is above the minors of replicated volumes.
MINOR = 2000
DIRECTORY = "/var/lib/baseline"


def create_baseline(cluster: Cluster, primary: Machine) -> None:
    def configure(machine: Machine) -> None:
        machine.shell(f"""
            modprobe drbd
            mkdir -p {DIRECTORY}/mount; cd {DIRECTORY}
            fallocate --length 256M data; fallocate --length 2M metadata
            data=$(losetup --find --show --direct-io=on --sector-size=4096 data)
            metadata=$(losetup --find --show --direct-io=on metadata)
            drbdmeta --force {MINOR} v08 $metadata flex-external create-md
            drbdsetup new-resource baseline; drbdsetup new-minor baseline {MINOR} 0
            drbdsetup attach {MINOR} $data $metadata flexible
            drbdsetup connect baseline ipv4:{machine.address}:7789 ipv4:{cluster.peer(machine).address}:7789 \
              --protocol=C --connect-int=2""")

    cluster.on_both(configure)
    wait_for("the baseline to connect", lambda: primary.shell(f"grep '^ *{MINOR}: cs:Connected' /proc/drbd"))
    primary.shell(f"""
        drbdsetup new-current-uuid {MINOR} --clear-bitmap; drbdsetup primary {MINOR}
        mke2fs -q -t ext4 -b 4096 -m 0 -E nodiscard /dev/drbd{MINOR}
        mount /dev/drbd{MINOR} {DIRECTORY}/mount; chmod 777 {DIRECTORY}/mount""")


def delete_baseline(machine: Machine) -> None:
    machine.shell(f"""
        if mountpoint --quiet {DIRECTORY}/mount; then umount {DIRECTORY}/mount; fi
        if [ -e /sys/block/drbd{MINOR} ]; then drbdsetup down baseline; fi
        for image in data metadata; do
          losetup --noheadings --output NAME --associated {DIRECTORY}/$image | xargs -r losetup --detach
        done
        rm -rf {DIRECTORY}""")


def transactions_per_second(database: Database, machine: Machine) -> float:
    options = (
        f"--client={CLIENTS}",
        f"--time={SECONDS}",
        "--builtin=simple-update",
        "--protocol=prepared",
        "--no-vacuum",
    )
    output = run(client("pgbench"), *options, database.connection(machine))
    found = re.search(r"^tps = ([\d.]+)", output, re.MULTILINE)
    if not found:
        raise Failure(f"pgbench printed no rate: {output}")
    return float(found[1])


def benchmark(cluster: Cluster) -> None:
    """Prints the rates of alternating runs, and their median ratio."""
    database = replicated_database(cluster)
    machine = database.wait_until_open()
    baseline = Database(cluster, "baseline", 30434)
    manifest = baseline.manifest(CLASS, "256Mi")
    del manifest["spec"]["volumeClaimTemplates"]
    pod = manifest["spec"]["template"]["spec"]
    pod["nodeSelector"] = {"kubernetes.io/hostname": machine.name}
    pod["volumes"] = [{"name": "data", "hostPath": {"path": f"{DIRECTORY}/mount"}}]
    try:
        create_baseline(cluster, machine)
        baseline.deploy(manifest)
        for each in (database, baseline):
            run(client("pgbench"), "--initialize", "--quiet", each.connection(machine))
            each.query(machine, "checkpoint")
        ratios = []
        for pair in range(PAIRS):
            order = (database, baseline) if pair % 2 == 0 else (baseline, database)
            rates = {each: transactions_per_second(each, machine) for each in order}
            ratios.append(rates[database] / rates[baseline])
            say(f"  replicated {rates[database]:.1f} tps, by hand {rates[baseline]:.1f} tps")
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        say(f"  pgbench: {statistics.median(ratios):.2f}× DRBD by hand ({spread}); the target is 0.9×")
        run(client("pgbench"), "--initialize", "--init-steps=d", database.connection(machine))
    finally:
        baseline.delete()
        for member in (machine, cluster.peer(machine)):
            wait_for(f"the baseline on {member.name} to be unused", lambda: delete_baseline(member), interval=2)
