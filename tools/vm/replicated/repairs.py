"""Checks in which a file system or a whole machine is damaged."""

from .cluster import Cluster
from .ledger import Ledger
from .process import PATIENCE_SECONDS, ensure, wait_for
from .volumes import replicated_database, slot, summary, wait_until_in_sync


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
