"""The state of replicated volumes, according to the cluster and to the guests' kernels."""

import re

from .cluster import Cluster, Json
from .database import Database, Workload
from .machine import Machine
from .process import PATIENCE_SECONDS, Failure, ensure, wait_for

CLASS = "replicated"
# A volume's slot is its DRBD minor, and its port is the first one plus the slot.
PORTS = range(21000, 22024)


def summary(workload: Workload) -> Json:
    volumes: list[Json] = workload.cluster.read("volume", "list")["items"]
    for volume in volumes:
        if volume["claim"] == workload.claim:
            return volume
    raise Failure(f"the claim {workload.claim} is not listed")


def slot(workload: Workload) -> str:
    volume = workload.cluster.read("get", "pv", summary(workload)["volume"])
    return str(volume["metadata"]["annotations"]["quorate.dev/replica-slot"])


def wait_until_in_sync(workload: Workload, patience: float = PATIENCE_SECONDS) -> None:
    """Waits until the workload can lose either machine."""
    workload.cluster.wait_until_whole()

    def attempt() -> None:
        volume = summary(workload)
        states = [copy["state"] for copy in volume["replicas"]]
        ensure(states == ["InSync", "InSync"], f"the copies are {volume['replicas']}")
        # Reports can be older than a short fault.
        minor = slot(workload)
        for status in workload.cluster.on_both(lambda machine: machine.shell("cat /proc/drbd")):
            ensure(re.search(rf"^ *{minor}: cs:Connected \S+ ds:UpToDate/UpToDate", status, re.MULTILINE), status)

    wait_for(f"both copies of {workload.claim}", attempt, interval=2, patience=patience)


def replicated_database(cluster: Cluster) -> Database:
    """Returns the database that most checks use, and deploys it if it does not exist."""
    database = Database(cluster, "db", 30432)
    database.deploy(database.manifest(CLASS, "256Mi"))
    wait_until_in_sync(database)
    return database


def freezes(machine: Machine) -> int:
    """Counts the freezes of volumes since the boot. Each one can make DRBD lose a flush."""
    return len(machine.shell("dmesg | sed -n '/susp( 0 -> 1 )/p'").splitlines())
