"""pgbench on a replicated volume, against DRBD that is configured by hand on the same disks, and memory per volume.

The baseline is the same pod on a host path. Its DRBD uses protocol C on loop files with direct I/O,
and connects the machines' own addresses, without encryption or fencing.
"""

import re
import statistics
from dataclasses import dataclass

from .cluster import Cluster
from .database import Database, Workload, client
from .machine import Machine
from .process import Failure, run, say, wait_for
from .volumes import CLASS, replicated_database, wait_until_in_sync

PAIRS = 5
SECONDS = 15
CLIENTS = 4
# It is above the minors of replicated volumes.
MINOR = 2000
DIRECTORY = "/var/lib/baseline"
# The number of volumes over which the daemon's memory is averaged.
VOLUMES = 8


@dataclass(frozen=True)
class Result:
    """One run of pgbench."""

    transactions_per_second: float
    # The CPU time of both guests, in milliseconds.
    cpu_per_transaction: float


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


def busy_milliseconds(machine: Machine) -> int:
    """Returns the CPU time that a guest has used since its boot."""
    user, nice, system, _idle, _iowait, irq, softirq = map(int, machine.shell("head -1 /proc/stat").split()[1:8])
    return (user + nice + system + irq + softirq) * 10


def run_pgbench(database: Database, machine: Machine) -> Result:
    options = (
        f"--client={CLIENTS}",
        f"--time={SECONDS}",
        "--builtin=simple-update",
        "--protocol=prepared",
        "--no-vacuum",
    )
    before = sum(database.cluster.on_both(busy_milliseconds))
    output = run(client("pgbench"), *options, database.connection(machine))
    cpu = sum(database.cluster.on_both(busy_milliseconds)) - before
    found = re.search(r"^tps = ([\d.]+)", output, re.MULTILINE)
    if not found:
        raise Failure(f"pgbench printed no rate: {output}")
    rate = float(found[1])
    return Result(transactions_per_second=rate, cpu_per_transaction=cpu / (rate * SECONDS))


def describe(result: Result) -> str:
    return f"{result.transactions_per_second:.1f} tps at {result.cpu_per_transaction:.1f} ms of CPU each"


def summarize(ratios: list[float]) -> str:
    return f"{statistics.median(ratios):.2f}× ({min(ratios):.2f} to {max(ratios):.2f})"


def pgbench(cluster: Cluster) -> None:
    """Prints the results of alternating runs, and their median ratios."""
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
            # The first run fills the caches, also QEMU's cache of translated code.
            run_pgbench(each, machine)
        rates, costs = [], []
        for pair in range(PAIRS):
            order = (database, baseline) if pair % 2 == 0 else (baseline, database)
            results = {each: run_pgbench(each, machine) for each in order}
            ours, by_hand = results[database], results[baseline]
            rates.append(ours.transactions_per_second / by_hand.transactions_per_second)
            costs.append(ours.cpu_per_transaction / by_hand.cpu_per_transaction)
            say(f"  replicated {describe(ours)}, by hand {describe(by_hand)}")
        say(f"  rate: {summarize(rates)} that of DRBD by hand; the target is 0.9×")
        say(f"  CPU per transaction: {summarize(costs)}")
        run(client("pgbench"), "--initialize", "--init-steps=d", database.connection(machine))
    finally:
        baseline.delete()
        for member in (machine, cluster.peer(machine)):
            wait_for(f"the baseline on {member.name} to be unused", lambda: delete_baseline(member), interval=2)


def daemon_mebibytes(machine: Machine) -> float:
    """Returns the daemon's anonymous memory. Its code is resident once, for any number of volumes."""
    status = machine.shell("grep RssAnon /proc/$(systemctl show --value --property=MainPID quorate)/status")
    return int(status.split()[1]) / 1024


def memory(cluster: Cluster) -> None:
    """Prints the growth of each daemon for a replicated volume, beyond the first one."""
    replicated_database(cluster)
    before = cluster.on_both(daemon_mebibytes)
    workload = Workload(cluster, "many")
    manifest = workload.manifest(CLASS, "32Mi")
    pod = manifest["spec"]["template"]["spec"]
    pod["terminationGracePeriodSeconds"] = 1
    container = pod["containers"][0]
    container["command"] = ["sleep", "86400"]
    templates = manifest["spec"]["volumeClaimTemplates"]
    names = [f"extra{number}" for number in range(1, VOLUMES)]
    for name in names:
        templates.append({"metadata": {"name": name}, "spec": templates[0]["spec"]})
        container["volumeMounts"].append({"name": name, "mountPath": f"/{name}"})
    try:
        cluster.apply(manifest)
        server = workload.machine()
        wait_until_in_sync(workload)
        after = cluster.on_both(daemon_mebibytes)
        for machine, earlier, later in zip(cluster.machines, before, after):
            role = "serving" if machine is server else "other"
            say(f"  the {role} node: {(later - earlier) / VOLUMES:.2f} MiB per volume; the target is 1 MiB")
    finally:
        workload.delete()
        for name in names:
            cluster.quorate("delete", "pvc", f"{name}-{workload.pod_name}", "--ignore-not-found")


def set_pod_network(cluster: Cluster, mode: str) -> None:
    """Restarts the daemons one by one in another mode."""
    database = replicated_database(cluster)
    for machine in cluster.machines:
        machine.shell(f"""sed -Ei 's/^(# )?pod-network = .*/pod-network = "{mode}"/' /etc/quorate/config.toml; sync""")
        machine.shell("systemctl restart quorate")
        wait_until_in_sync(database)


def pgbench_without_encryption(cluster: Cluster) -> None:
    """Compares like with like, because the baseline is not encrypted."""
    try:
        set_pod_network(cluster, "direct")
        pgbench(cluster)
    finally:
        set_pod_network(cluster, "tunnel")


def benchmark(cluster: Cluster) -> None:
    say("  through the encrypted tunnel")
    pgbench(cluster)
    say("  with `--pod-network direct`")
    pgbench_without_encryption(cluster)
    memory(cluster)
