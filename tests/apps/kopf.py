"""An operator on Kopf gives each custom resource a ConfigMap, a status and a finalizer. Its node loses power."""

from harness import DIRECTORY, Cluster, Ledger, node_other_than, wait_for

WRITE = """
cd /var/run/secrets/kubernetes.io/serviceaccount
sleep 0.5 # The operator must keep up, also on a small machine.
curl --silent --show-error --fail --cacert ca.crt --oauth2-bearer "$(cat token)" \
  https://kubernetes.default.svc/apis/example.com/v1/namespaces/default/entries --json '{"apiVersion": "example.com/v1",
  "kind": "Entry", "metadata": {"name": "entry-'$NUMBER'"}, "spec": {"number": '$NUMBER'}}'
"""


def run(cluster: Cluster) -> str:
    def children() -> str:
        return " ".join(child["data"]["number"] for child in cluster.get("configmaps", "-l", "app=entry")["items"])

    def all_are_handled() -> bool:
        entries = cluster.get("entries")["items"]
        return all("create" in entry.get("status", {}) and entry["metadata"].get("finalizers") for entry in entries)

    cluster.quorate("create", "configmap", "operator", f"--from-file={DIRECTORY / 'kopf_operator.py'}")
    cluster.apply("kopf.yaml")
    [operator] = cluster.wait_for_pods("app=operator", 1)
    version = cluster.shell(operator, "kopf --version").split()[-1]
    node = cluster.node_of(operator)
    ledger = Ledger(cluster, node_other_than(node), WRITE)
    wait_for("the first ConfigMap", children)

    with cluster.power_cut(node):
        ledger.wait_for_writes()
        ledger.stop()
        wait_for("the replacement to handle all entries", all_are_handled)
        figures = ledger.verify(children())
        # The operator removes the finalizers, and the garbage collector the ConfigMaps.
        cluster.quorate("delete", "entries", "--all")
        wait_for("the deletion", lambda: not cluster.get("entries")["items"] and not children())
    return f"{version}: {figures}"
