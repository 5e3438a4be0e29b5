"""Checks in which machines lose power, are cut off or restart."""

import os
import random
import time

from .cluster import Cluster
from .database import Database
from .ledger import Ledger
from .machine import Machine
from .process import ensure, say, wait_for
from .volumes import freezes, replicated_database, summary, wait_until_in_sync

FAULTS = [(fault, role) for role in ("primary", "secondary") for fault in ("power cut", "partition")]


def schedule(rounds: int, seed: int) -> list[tuple[str, str]]:
    """Returns a fault and its target for each round. Every four rounds have each combination once."""
    generator = random.Random(seed)
    shuffled = [fault for _ in range(0, rounds, len(FAULTS)) for fault in generator.sample(FAULTS, len(FAULTS))]
    return shuffled[:rounds]


def wait_for_pod(database: Database, machine: Machine) -> None:
    def attempt() -> None:
        node = database.running_pod()["spec"]["nodeName"]
        ensure(node == machine.name, f"it is on {node}")

    wait_for(f"{database.pod_name} to run on {machine.name}", attempt)


def survive(ledger: Ledger, primary: Machine, fault: str, role: str) -> str:
    """Injects a fault, waits until the other machine commits alone, and returns the times."""
    cluster = ledger.database.cluster
    victim = primary if role == "primary" else cluster.peer(primary)
    survivor = cluster.peer(victim)
    container = ledger.database.container_id()
    if fault == "power cut":
        victim.cut_power()
    else:
        cluster.isolate(victim)
    injected = time.monotonic()
    pod = "stayed"
    if victim is primary:
        wait_for_pod(ledger.database, survivor)
        pod = f"ran after {time.monotonic() - injected:.1f} s"
    first = ledger.wait_for_commits(survivor, since=injected)
    if victim is not primary:
        ensure(ledger.database.container_id() == container, "the container restarted on the surviving machine")
    stray = [commit.id for commit in ledger.commits_since(injected) if commit.machine == victim.name]
    ensure(not stray, f"{victim.name} acknowledged {len(stray)} commits while it was cut off")
    return f"the pod {pod}, first commit after {first.acknowledged - injected:.1f} s"


def faults(cluster: Cluster) -> None:
    """The database survives power cuts and partitions of either machine."""
    rounds, seed = os.environ.get("ROUNDS", "20"), os.environ.get("SEED", "1")
    ensure(rounds.isdecimal() and seed.isdecimal(), "ROUNDS and SEED must be whole numbers")
    database = replicated_database(cluster)
    with Ledger(database) as ledger:
        primary = ledger.verify()
        for number, (fault, role) in enumerate(schedule(int(rounds), int(seed)), start=1):
            say(f"  round {number} of {rounds}: {fault} of the {role}; the primary is {primary.name}")
            say(f"    {survive(ledger, primary, fault, role)}")
            cluster.heal()
            wait_until_in_sync(database)
            primary = ledger.verify()
        database.check_integrity(primary)
        say(f"  the database has all {len(ledger.acknowledged())} acknowledged commits")


def restart(cluster: Cluster) -> None:
    """A restart of either daemon fails no I/O and restarts no container."""
    database = replicated_database(cluster)

    def io_errors(machine: Machine) -> str:
        return machine.shell("dmesg | sed -En '/I\\/O error|EXT4-fs error/p'")

    with Ledger(database) as ledger:
        primary = ledger.verify()
        container, errors, interruptions = database.container_id(), cluster.on_both(io_errors), ledger.interruptions
        for machine in (cluster.peer(primary), primary):
            machine.shell("systemctl restart quorate")
            wait_until_in_sync(database)
            ledger.verify()
            ensure(database.container_id() == container, f"the container restarted with the daemon of {machine.name}")
            ensure(
                ledger.interruptions == interruptions, f"a commit failed when the daemon of {machine.name} restarted"
            )
            found = cluster.on_both(io_errors)
            ensure(found == errors, f"the kernels report errors: {found}")


def reboot(cluster: Cluster) -> None:
    """Each machine shuts down without a timeout, the primary also if its daemon was stopped, and its copy returns."""
    database = replicated_database(cluster)
    with Ledger(database) as ledger:
        primary = ledger.verify()
        earlier_freezes = freezes(primary)
        reboot_cleanly(cluster.peer(primary))
        wait_until_in_sync(database)
        ensure(freezes(primary) == earlier_freezes, "the volume froze when the secondary shut down")
        for preparation in ("true", "systemctl stop quorate"):
            machine = ledger.verify()
            machine.shell(preparation)
            reboot_cleanly(machine)
            wait_until_in_sync(database)
        database.check_integrity(ledger.verify())


def reboot_cleanly(machine: Machine) -> None:
    boot = machine.wait_for_boot()
    machine.shell("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot")
    machine.close_ssh()
    wait_for(f"{machine.name} to reboot", lambda: ensure(machine.wait_for_boot() != boot, "it is still up"))
    pattern = "/timed out|Failed unmounting/p"
    trouble = machine.shell(f"journalctl --boot={boot.replace('-', '')} --output=cat _PID=1 | sed -En '{pattern}'")
    ensure(not trouble, f"the shutdown was not clean: {trouble}")


def promote(cluster: Cluster) -> None:
    """After both machines lose power and one returns, the volume waits for a forced promotion."""
    database = replicated_database(cluster)
    with Ledger(database) as ledger:
        # The former primary returns, because only its copy is sure to have every synced write.
        machine = ledger.verify()
        cluster.on_both(Machine.cut_power)
        cut = time.monotonic()
        machine.power_on()
        machine.wait_for_boot()

        def reason() -> str:
            copies = {copy["node"]: copy for copy in summary(database)["replicas"]}
            own, other = copies[machine.name], copies[cluster.peer(machine).name]
            ensure(
                own["waiting"] and not own["isServing"] and other["state"] == "Unreachable", f"the copies are {copies}"
            )
            return str(own["waiting"])

        say(f"  the volume waits: {wait_for('the volume to say what it waits for', reason, interval=2)}")
        ensure(not ledger.commits_since(cut), "the database ran on a copy that may be outdated")
        say(f"  {cluster.quorate('volume', 'promote', database.claim, machine.name, '--force')}")
        ledger.wait_for_commits(machine)
        cluster.heal()
        wait_until_in_sync(database)
        database.check_integrity(ledger.verify())
