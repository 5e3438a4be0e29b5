"""Checks in which the cluster's store or a deleted claim is restored from a backup."""

import secrets
import signal
import time

from .cluster import Cluster
from .database import Database, Workload
from .ledger import Ledger
from .machine import Machine
from .operations import deploy_scratch, set_backup_target
from .process import ensure, say, wait_for
from .volumes import CLASS, replicated_database, slot, summary, wait_until_in_sync

STORE_BACKUP = "/var/backups/cluster.backup"


def move(ledger: Ledger, target: Machine) -> None:
    """Switches the database to a machine, and waits until both copies are in sync again."""
    database = ledger.database
    database.cluster.quorate("volume", "move", database.claim, target.name)
    ensure(ledger.verify() is target, f"the database did not move to {target.name}")
    wait_until_in_sync(database)


def stop_node(machine: Machine) -> None:
    """Stops the daemon and its containers, as docs/reference/backups.md prescribes."""
    machine.shell("systemctl stop quorate")
    machine.shell("quorate release-volumes")
    machine.shell("docker ps -q --filter label=quorate.io/cluster | xargs -r docker stop")


def restore_store(cluster: Cluster, machine: Machine) -> None:
    """Makes a machine the only node of a new cluster, and points the native CLI at that."""
    # A restore refuses the name of an existing context, such as that of an earlier run.
    context = f"restored-{secrets.token_hex(4)}"
    advertise = f"--advertise {machine.address}:7443"
    machine.shell(f"quorate backup restore {STORE_BACKUP} --context {context} --fresh {advertise}")
    machine.shell(f"quorate context use {context}")
    machine.shell(f"quorate init {advertise}")
    contexts = machine.shell("cat ~/.config/quorate/config.toml")
    (cluster.state / "config/quorate/config.toml").write_text(contexts)


def wait_for_refusal(database: Database, machine: Machine) -> str:
    """Waits until a machine reports that the restore keeps it from serving the volume. Returns its words."""

    def attempt() -> str:
        copies = {copy["node"]: copy for copy in summary(database)["replicas"]}
        ensure(machine.name in copies, f"the copies are {copies}")
        reason: str = copies[machine.name]["waiting"] or ""
        ensure("the cluster was restored" in reason, f"the copies are {copies}")
        return reason

    return wait_for("the volume to say what it waits for", attempt, interval=2)


def restore(cluster: Cluster) -> None:
    """A restored store names an outdated copy as the owner. The volume waits for the other one, and loses nothing."""
    database = replicated_database(cluster)
    outdated, current = cluster.machines
    minor = slot(database)
    with Ledger(database) as ledger:
        if ledger.verify() is not outdated:
            move(ledger, outdated)
        outdated.shell(f"quorate backup save --force {STORE_BACKUP}")
        move(ledger, current)

        # Replication ends with the daemon's tunnel, so only one copy gets the next commits.
        stop_node(outdated)
        is_disconnected = f"grep -E '^ *{minor}: cs:(WFConnection|StandAlone)' /proc/drbd"
        wait_for(f"{current.name} to lose its link", lambda: current.shell(is_disconnected))
        ledger.wait_for_commits(current)
        stop_node(current)
        cluster.witness.stop(signal.SIGTERM)
        stopped = time.monotonic()

        restore_store(cluster, outdated)
        say(f"  the volume waits: {wait_for_refusal(database, outdated)}")
        primary = outdated.shell(f"sed -n '/^ *{minor}: .* ro:Primary/p' /proc/drbd")
        ensure(not primary, f"{outdated.name} was promoted before the copies had met: {primary}")
        ensure(not ledger.commits_since(stopped), "the database ran before the copies had met")

        cluster.start_witness("join", "--witness", "--fresh", cluster.create_token())
        current.shell(f"quorate join --service --fresh --advertise {current.address}:7443 {cluster.create_token()}")
        # A power cut in a later check must not lose the new cluster's configuration.
        cluster.on_both(lambda machine: machine.shell("sync"))
        wait_until_in_sync(database)
        # Only the copy that was outdated can show that it has received the commits that it missed.
        if ledger.verify() is not outdated:
            move(ledger, outdated)
        database.check_integrity(outdated)
    outdated.shell(f"rm {STORE_BACKUP}")


def checksum(scratch: Workload) -> str:
    return scratch.shell("busybox sha256sum /data/file")


def delete_with_copies(scratch: Workload) -> None:
    """Deletes a workload, and waits until neither machine has its data."""
    cluster = scratch.cluster
    volume = summary(scratch)["volume"]
    directory = f"/var/lib/quorate/pods/replicas/{slot(scratch)}"
    scratch.delete()

    def is_deleted() -> None:
        volumes = [item["metadata"]["name"] for item in cluster.read("get", "pv")["items"]]
        ensure(volume not in volumes, f"the PersistentVolume {volume} remains")
        cluster.on_both(lambda machine: machine.shell(f"test ! -e {directory}"))

    wait_for(f"the copies of {scratch.claim} to be deleted", is_deleted, interval=2)


def lost(cluster: Cluster) -> None:
    """A deleted claim returns from its backup as a replicated one, and both copies have its contents."""
    set_backup_target(cluster, cluster.machines[0])
    scratch = deploy_scratch(cluster, "lost")
    scratch.shell("dd if=/dev/urandom of=/data/file bs=1M count=4 conv=fsync")
    expected = checksum(scratch)
    wait_until_in_sync(scratch)
    cluster.quorate("volume", "backup", scratch.claim)
    delete_with_copies(scratch)

    # The workload returns only afterwards, because its StatefulSet would create the claim and choose the class.
    cluster.quorate("volume", "restore", scratch.claim, "--yes")
    volume = summary(scratch)
    ensure(volume["class"] == CLASS, f"the claim has the class {volume['class']}")
    ensure(volume["requestedBytes"] == 32 << 20, f"the claim requests {volume['requestedBytes']} bytes")
    wait_until_in_sync(scratch)

    deploy_scratch(cluster, scratch.name)
    source = scratch.machine()
    ensure(checksum(scratch) == expected, f"the restored file differs on {source.name}")
    target = cluster.peer(source)
    cluster.quorate("volume", "move", scratch.claim, target.name)
    ensure(scratch.machine() is target, f"the pod did not move to {target.name}")
    ensure(checksum(scratch) == expected, f"the restored file differs on {target.name}")
    delete_with_copies(scratch)
