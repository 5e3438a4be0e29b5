"""Checks of a volume's life: growth, drains, backups, migration, Compose and deletion."""

import json
import secrets

from .cluster import Cluster, Json
from .database import IMAGE, Database, Workload
from .ledger import Ledger
from .machine import Machine
from .process import ensure, wait_for
from .volumes import CLASS, replicated_database, summary, wait_until_in_sync


def deploy_scratch(cluster: Cluster, name: str) -> Workload:
    """Returns a running, idle workload with a replicated volume of 32 MiB."""
    scratch = Workload(cluster, name)
    manifest = scratch.manifest(CLASS, "32Mi")
    manifest["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 1
    manifest["spec"]["template"]["spec"]["containers"][0]["command"] = ["sleep", "86400"]
    cluster.apply(manifest)
    wait_for(scratch.pod_name, scratch.running_pod)
    return scratch


def growth(cluster: Cluster) -> None:
    """A volume's size is enforced, and a larger request grows it under a running container."""
    scratch = deploy_scratch(cluster, "scratch")
    container = scratch.container_id()
    write = "dd if=/dev/zero of=/data/file bs=1M count=36 conv=fsync 2>&1"
    output = scratch.shell(f"{write} || true")
    ensure("No space left on device" in output, f"36 MiB fit into a volume of 32 MiB: {output}")

    cluster.quorate(
        "patch", "pvc", scratch.claim, "--patch", '{"spec": {"resources": {"requests": {"storage": "96Mi"}}}}'
    )

    def has_grown() -> None:
        capacity = cluster.read("get", "pvc", scratch.claim)["status"]["capacity"]["storage"]
        ensure(capacity in ("96Mi", str(96 << 20)), f"its capacity is {capacity}")

    wait_for("the claim to grow", has_grown)
    scratch.shell(write)
    ensure(scratch.container_id() == container, "the container restarted")
    wait_until_in_sync(scratch)
    scratch.delete()


def drain(cluster: Cluster) -> None:
    """A drain switches the volume to its other copy."""
    database = replicated_database(cluster)
    with Ledger(database) as ledger:
        drained = ledger.verify()
        try:
            cluster.quorate("drain", drained.name)
            ensure(ledger.verify() is cluster.peer(drained), f"the database is still on {drained.name}")
        finally:
            cluster.quorate("uncordon", drained.name)
        wait_until_in_sync(database)


def set_backup_target(cluster: Cluster, server: Machine) -> None:
    password, known_hosts = cluster.state / "config/password", cluster.state / "config/known_hosts"
    if not password.exists():
        password.write_text(secrets.token_hex())
    known_hosts.write_text(f"{server.address} {server.shell('cat /etc/ssh/ssh_host_ed25519_key.pub')}\n")
    files = ("--password-file", password, "--ssh-key-file", server.image / "key", "--ssh-known-hosts-file", known_hosts)
    cluster.quorate("volume", "target", "set", f"sftp:root@{server.address}:/var/backups/volumes", *files)


def backup(cluster: Cluster) -> None:
    """A backup under load freezes no pod, and restores to one point in time."""
    database = replicated_database(cluster)
    set_backup_target(cluster, cluster.machines[0])
    with Ledger(database) as ledger:
        machine = ledger.verify()
        before, container = ledger.acknowledged(), database.container_id()
        cluster.quorate("volume", "backup", database.claim)
        operations = [item for item in cluster.read("volume", "operations") if item["action"] == "Backup"]
        frozen = max(operations, key=lambda item: item["created"])["frozenMillis"]
        ensure(not frozen, f"the pod was frozen for {frozen} ms")
        ensure(database.container_id() == container, "the container restarted")
        ledger.wait_for_commits(machine)

    cluster.quorate("volume", "restore", database.claim, "--yes")
    machine = database.wait_until_open()
    stored, acknowledged = ledger.stored(machine), ledger.acknowledged()
    ensure(before <= stored, "commits from before the backup are lost")
    last = max(stored)
    ensure(last < max(acknowledged), "commits from after the backup are still there")
    ensure({row for row in acknowledged if row <= last} <= stored, "the backup has a gap")
    ledger.forget_after(last)
    database.check_integrity(machine)
    wait_until_in_sync(database)


def migrate(cluster: Cluster) -> None:
    """A local claim becomes replicated under load, and its other copy has every commit."""
    database = Database(cluster, "migrated", 30433)
    database.deploy(database.manifest("local", "256Mi"))
    with Ledger(database) as ledger:
        source = ledger.verify()
        cluster.quorate("volume", "migrate", database.claim)
        wait_until_in_sync(database)
        volume = summary(database)
        ensure(volume["class"] == CLASS, f"the claim has the class {volume['class']}")
        source.shell(f"test ! -e /var/lib/quorate/pods/volumes/{volume['volume']}")
        target = cluster.peer(ledger.verify())
        cluster.quorate("volume", "move", database.claim, target.name)
        ensure(ledger.verify() is target, f"the database did not move to {target.name}")
        database.check_integrity(target)
    database.delete()
    ledger.file.unlink()


def deletion(cluster: Cluster) -> None:
    """Deleting all claims frees their devices and files on both machines."""
    database = replicated_database(cluster)
    listing = """
        find /sys/block -name 'drbd*' -o -name 'dm-*'
        losetup --list --noheadings
        find /var/lib/quorate/pods/replicas -type f -size +1023k"""
    ensure(all(cluster.on_both(lambda machine: machine.shell(listing))), "a machine has no copy to delete")
    # A check that has failed leaves its workload behind.
    for name in (database.name, "scratch", "migrated", "lost"):
        Workload(cluster, name).delete()
        (cluster.state / "ledgers" / name).unlink(missing_ok=True)

    def is_freed() -> None:
        left = cluster.on_both(lambda machine: machine.shell(listing))
        ensure(not any(left), f"these remain: {left}")
        ensure(not cluster.read("get", "pv")["items"], "a PersistentVolume remains")

    wait_for("the copies to be deleted", is_freed, interval=2)


def compose(cluster: Cluster) -> None:
    """A Compose volume can choose the class, takes an import, and follows a drain."""
    directory = cluster.state / "compose"
    (directory / "seed").mkdir(parents=True, exist_ok=True)
    (directory / "seed/imported").write_text("imported")
    service = {"image": IMAGE, "command": ["sleep", "86400"], "stop_grace_period": "1s", "volumes": ["data:/data"]}
    volume = {"driver": CLASS, "driver_opts": {"size": "32m"}}
    file = directory / "compose.yaml"
    file.write_text(json.dumps({"name": "notes", "services": {"app": service}, "volumes": {"data": volume}}))
    cluster.quorate("compose", "-f", file, "up", "--detach")
    cluster.quorate("compose", "-f", file, "exec", "-T", "app", "sh", "-c", "echo written >/data/written; sync")

    def listed() -> Json:
        return dict(cluster.read("volume", "list", "-n", "notes")["items"][0])

    def is_in_sync() -> None:
        ensure([copy["state"] for copy in listed()["replicas"]] == ["InSync", "InSync"], f"it is {listed()}")

    wait_for("both copies", is_in_sync)
    claim, drained = listed()["claim"], listed()["node"]
    cluster.quorate("volume", "import", "-n", "notes", "--force", claim, directory / "seed")
    try:
        cluster.quorate("drain", drained)
        wait_for("the switch", lambda: ensure(listed()["node"] != drained, f"the volume is still on {drained}"))
    finally:
        cluster.quorate("uncordon", drained)
    cluster.quorate("volume", "export", "-n", "notes", "--force", claim, directory / "export")
    found = {path.name: path.read_text().strip() for path in (directory / "export").iterdir()}
    ensure(found == {"imported": "imported", "written": "written"}, f"the volume has {found}")
    cluster.quorate("compose", "-f", file, "down", "--volumes")
