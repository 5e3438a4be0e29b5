"""PostgreSQL in a StatefulSet, and its native clients."""

from pathlib import Path

from .cluster import Cluster, Json
from .machine import Machine
from .process import ensure, run, wait_for

IMAGE = "test/postgres:1"
# Keepalives end the connection to a machine that has lost power.
CONNECTION = (
    "user=postgres dbname=postgres connect_timeout=5 keepalives_idle=2 keepalives_interval=2 tcp_user_timeout=10000"
)


def client(program: str) -> Path:
    return max(Path("/usr/lib/postgresql").iterdir(), key=lambda path: float(path.name)) / "bin" / program


class Workload:
    """A StatefulSet with one pod, which has the claim `data` at /data."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.pod_name = f"{name}-0"
        self.claim = f"data-{name}-0"

    def manifest(self, storage_class: str, size: str) -> Json:
        container = {"name": "main", "image": IMAGE, "imagePullPolicy": "Never"}
        pod = {
            "securityContext": {"fsGroup": 65534, "fsGroupChangePolicy": "OnRootMismatch"},
            "containers": [{**container, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        }
        claim = {
            "storageClassName": storage_class,
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": size}},
        }
        spec = {
            "serviceName": self.name,
            "selector": {"matchLabels": {"app": self.name}},
            "template": {"metadata": {"labels": {"app": self.name}}, "spec": pod},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }
        return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": self.name}, "spec": spec}

    def running_pod(self) -> Json:
        pod: Json = self.cluster.read("get", "pod", self.pod_name)
        ensure("deletionTimestamp" not in pod["metadata"], f"{self.pod_name} is terminating")
        states = [container["state"] for container in pod["status"].get("containerStatuses", [])]
        ensure(states and "running" in states[0], f"{self.pod_name} does not run: {states or pod['status']}")
        return pod

    def machine(self) -> Machine:
        """Waits until the pod runs, and returns its machine."""
        return self.cluster.machine(wait_for(self.pod_name, self.running_pod)["spec"]["nodeName"])

    def container_id(self) -> str:
        return str(wait_for(self.pod_name, self.running_pod)["status"]["containerStatuses"][0]["containerID"])

    def shell(self, script: str) -> str:
        return self.cluster.quorate("exec", self.pod_name, "--", "sh", "-ec", script)

    def delete(self) -> None:
        for kind, name in (("statefulset", self.name), ("service", self.name), ("pvc", self.claim)):
            self.cluster.quorate("delete", kind, name, "--ignore-not-found")


class Database(Workload):
    def __init__(self, cluster: Cluster, name: str, port: int) -> None:
        super().__init__(cluster, name)
        self.port = port

    def deploy(self, manifest: Json) -> None:
        # A node port leads only to the pod on its own machine, so a client knows which machine has answered.
        ports = [{"port": 5432, "nodePort": self.port}]
        spec = {"type": "NodePort", "externalTrafficPolicy": "Local", "selector": {"app": self.name}, "ports": ports}
        self.cluster.apply({"apiVersion": "v1", "kind": "Service", "metadata": {"name": self.name}, "spec": spec})
        self.cluster.apply(manifest)
        self.wait_until_open()

    def connection(self, machine: Machine) -> str:
        return f"host={machine.address} port={self.port} {CONNECTION}"

    def psql_command(self, machine: Machine) -> list[str]:
        return [str(client("psql")), "-XAtq", "--set=ON_ERROR_STOP=1", self.connection(machine)]

    def query(self, machine: Machine, sql: str) -> str:
        return run(*self.psql_command(machine), stdin=sql)

    def wait_until_open(self) -> Machine:
        """Returns the machine on which the database answers."""

        def attempt() -> Machine:
            machine = self.cluster.machine(self.running_pod()["spec"]["nodeName"])
            self.query(machine, "select 1")
            return machine

        return wait_for(f"the database {self.name}", attempt, interval=2)

    def check_integrity(self, machine: Machine) -> None:
        run(client("pg_amcheck"), "--heapallindexed", self.connection(machine))
