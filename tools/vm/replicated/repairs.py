"""Checks in which a file system, a disk or a whole machine is damaged."""

from .cluster import Cluster
from .ledger import Ledger
from .machine import Machine
from .process import PATIENCE_SECONDS, ensure, say, wait_for
from .volumes import freezes, replicated_database, slot, summary, wait_until_in_sync


def repair(cluster: Cluster) -> None:
    """A file system error is reported, and a move repairs it."""
    database = replicated_database(cluster)
    with Ledger(database) as ledger:
        machine = ledger.verify()
        # The kernel makes the file system read-only, and may fail this write too.
        machine.shell(f"echo test >/sys/fs/ext4/drbd{slot(database)}/trigger_fs_error || true")

        def is_reported() -> None:
            reasons = [copy["waiting"] for copy in summary(database)["replicas"]]
            ensure(any("file system has errors" in (reason or "") for reason in reasons), f"it waits for {reasons}")

        wait_for("the error to be reported", is_reported)
        target = cluster.peer(machine)
        cluster.quorate("volume", "move", database.claim, target.name)
        ensure(ledger.verify() is target, f"the database did not move to {target.name}")
        errors = target.shell(f"cat /sys/fs/ext4/drbd{slot(database)}/errors_count")
        ensure(errors == "0", f"the file system still has {errors} errors")
        wait_until_in_sync(database)
        database.check_integrity(target)


def survive_disk_failure(ledger: Ledger, victim: Machine) -> None:
    """Fails the writes to one copy until that is reported and the other copy commits alone. Then lets it catch up."""
    database = ledger.database
    survivor = database.cluster.peer(victim)
    image = f"/var/lib/quorate/pods/replicas/{slot(database)}/data"

    def is_reported() -> None:
        copies = {copy["node"]: copy for copy in summary(database)["replicas"]}
        states = {node: copy["state"] for node, copy in copies.items()}
        ensure(states == {victim.name: "Failed", survivor.name: "Current"}, f"the copies are {states}")
        ensure("this node's disk" in (copies[victim.name]["waiting"] or ""), f"no reason names the disk: {copies}")

    earlier_freezes = freezes(survivor)
    # ext4 refuses writes to an immutable file even if it is open, so the loop device fails them. An `error` table in
    # the device-mapper layer would not last, because the daemon loads its own table before each attach.
    victim.shell(f"chattr +i {image}")
    try:
        ledger.wait_for_commits(survivor)
        wait_for(f"the copy on {victim.name} to be reported as faulty", is_reported)
        ensure(ledger.verify() is survivor, f"the database is not on {survivor.name}")
    finally:
        victim.shell(f"chattr -i {image}")
    wait_until_in_sync(database)
    ensure(freezes(survivor) == earlier_freezes, f"the volume froze on {survivor.name}")


def disk(cluster: Cluster) -> None:
    """The database survives a failed disk under either copy. The copy is reported, and catches up after a repair."""
    database = replicated_database(cluster)
    with Ledger(database) as ledger:
        primary = ledger.verify()
        container = database.container_id()
        say("  the secondary's disk fails")
        survive_disk_failure(ledger, cluster.peer(primary))
        ensure(database.container_id() == container, "the container restarted when the secondary's disk failed")

        # The failover also shows that the secondary has received the commits that it missed.
        say("  the primary's disk fails")
        survive_disk_failure(ledger, primary)
        cluster.quorate("volume", "move", database.claim, primary.name)
        ensure(ledger.verify() is primary, f"the database did not move back to {primary.name}")
        database.check_integrity(primary)
        wait_until_in_sync(database)


def reinstall(cluster: Cluster) -> None:
    """A machine that is erased and joins again gets a new copy, which has every commit."""
    database = replicated_database(cluster)
    first, erased = cluster.machines
    with Ledger(database) as ledger:
        ledger.verify()
        erased.shell("quorate reset --yes --delete-volumes")
        left = erased.shell("find /sys/block -name 'drbd*' -o -name 'dm-*'; losetup --list --noheadings")
        ensure(not left, f"the reset has left {left}")
        ledger.wait_for_commits(first)
        first.shell(f"quorate delete node {erased.name} --force")
        erased.shell(f"quorate join --service --advertise {erased.address}:7443 {cluster.create_token()}; sync")
        # The cluster cannot tell this from a disk that is not mounted yet, and waits 10 minutes for the old copy.
        # An emulated guest then copies about 1 MiB/s.
        wait_until_in_sync(database, patience=900 + PATIENCE_SECONDS)
        cluster.quorate("volume", "move", database.claim, erased.name)
        ensure(ledger.verify() is erased, f"the database did not move to {erased.name}")
        database.check_integrity(erased)
