"""rsyslog ships containers' logs with their pods' metadata. A partition isolates a shipper from the collector."""

from harness import Cluster, Ledger, node_other_than, wait_for


def run(cluster: Cluster) -> str:
    cluster.apply("rsyslog.yaml")
    cluster.wait_for_pods("app=collector", 1)
    cluster.wait_for_pods("app=shipper", 3)
    node = node_other_than(cluster.node_of("collector"))
    # The ledger's own log is the data.
    ledger = Ledger(cluster, node, "true")

    def collected() -> str:
        # The namespace and the pod come from the file's name, the label and the node from the API.
        pattern = f"s/^default ledger app=ledger {node} .*acknowledged ([0-9]+) .*/\\1/p"
        return cluster.shell("collector", f"sed -En '{pattern}' /tmp/collected")

    wait_for("the first lines", collected)
    with cluster.partition(node):
        wait_for("the loss of the node", lambda: not cluster.ready_pods("app=ledger"))
    ledger.wait_for_writes()
    ledger.stop()
    wait_for("all lines", lambda: not ledger.missing_from(collected()))

    return f"{cluster.version('rsyslog')}: all {ledger.count()} lines arrived with their pod's metadata"
