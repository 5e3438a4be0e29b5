"""The checks by name. Each starts and ends with a whole cluster, so they can run in any order."""

from collections.abc import Callable

from . import benchmark, faults, network, operations, repairs, restores
from .cluster import Cluster
from .ledger import Ledger
from .process import say
from .volumes import replicated_database


def database(cluster: Cluster) -> None:
    """PostgreSQL runs on the class, is intact, and has every commit that earlier checks have recorded."""
    with Ledger(replicated_database(cluster)) as ledger:
        ledger.database.check_integrity(ledger.verify())


CHECKS: dict[str, Callable[[Cluster], None]] = {
    "database": database,
    "ports": network.ports,
    "encryption": network.encryption,
    "restart": faults.restart,
    "growth": operations.growth,
    "drain": operations.drain,
    "faults": faults.faults,
    "backup": operations.backup,
    "lost": restores.lost,
    "migrate": operations.migrate,
    "compose": operations.compose,
    "repair": repairs.repair,
    "disk": repairs.disk,
    "reinstall": repairs.reinstall,
    "promote": faults.promote,
    "reboot": faults.reboot,
    "restore": restores.restore,
    "benchmark": benchmark.benchmark,
    "deletion": operations.deletion,
}


def run_checks(cluster: Cluster, names: list[str]) -> None:
    """Runs the named checks. Without names, it runs all but the benchmark."""
    for name in names or [name for name in CHECKS if name != "benchmark"]:
        say(name)
        CHECKS[name](cluster)
    say("All checks passed.")
