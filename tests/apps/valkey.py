"""Sentinel watches a Valkey primary and two replicas. A partition isolates the primary's node."""

from harness import Cluster, Ledger, node_other_than, wait_for

# Replication is asynchronous, so a write counts only if WAIT reports that a replica has it.
WRITE = r"""
primary=$(valkey-cli -h sentinel -p 26379 sentinel get-master-addr-by-name main | head -n 1)
replies=$(printf 'SADD ledger %s\nWAIT 1 2000\n' $NUMBER | valkey-cli -h "$primary" | xargs)
echo "$replies"
[ "$replies" = "1 1" ] || [ "$replies" = "1 2" ]
"""


def run(cluster: Cluster) -> str:
    def knows_all_members(sentinel: str) -> bool:
        return "slaves=2,sentinels=3" in cluster.shell(sentinel, "valkey-cli -p 26379 info sentinel")

    def is_synchronised_replica(pod: str) -> bool:
        return "master_link_status:up" in cluster.shell(pod, "valkey-cli info replication")

    cluster.apply("valkey.yaml")
    primary, *replicas = cluster.wait_for_pods("app=valkey", 3)
    sentinels = cluster.wait_for_pods("app=sentinel", 3)
    wait_for("the replicas", lambda: all(map(is_synchronised_replica, replicas)))
    wait_for("the sentinels' discovery", lambda: all(map(knows_all_members, sentinels)))
    node = cluster.node_of(primary)
    ledger = Ledger(cluster, node_other_than(node), WRITE)

    with cluster.partition(node):
        ledger.wait_for_writes()
    ledger.stop()
    wait_for("the old primary's return as a replica", lambda: is_synchronised_replica(primary))

    figures = ledger.verify(cluster.shell(primary, "valkey-cli smembers ledger"))
    return f"{cluster.version('valkey-server')}: {figures}"
