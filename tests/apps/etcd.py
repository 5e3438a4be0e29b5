"""Three members of etcd find each other by their StatefulSet's names. The leader's node loses power."""

import json

from harness import Cluster, Ledger, node_other_than, wait_for


def run(cluster: Cluster) -> str:
    def is_leader(pod: str) -> bool:
        status = json.loads(cluster.shell(pod, "etcdctl endpoint status --write-out json"))[0]["Status"]
        return status.get("leader") == status["header"]["member_id"]

    cluster.apply("etcd.yaml")
    members = cluster.wait_for_pods("app=etcd", 3)
    leader = wait_for("a leader", lambda: next(filter(is_leader, members), None))
    node = cluster.node_of(leader)
    ledger = Ledger(cluster, node_other_than(node), "etcdctl --endpoints client:2379 put ledger/$NUMBER $NUMBER")

    with cluster.power_cut(node):
        ledger.wait_for_writes()
    cluster.wait_for_pods("app=etcd", 3)

    ledger.stop()
    # The old leader answers from its own copy, once that has caught up.
    stored = wait_for("a read", lambda: cluster.shell(leader, "etcdctl get --prefix ledger/ --print-value-only"))
    return f"{cluster.version('etcd-server')}: {ledger.verify(stored)}"
