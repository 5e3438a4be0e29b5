"""Patroni runs PostgreSQL with the Kubernetes API as its store. The primary's node loses power."""

from harness import Cluster, Ledger, node_other_than, wait_for

PSQL = "psql --username postgres --quiet --no-align --tuples-only"


def run(cluster: Cluster) -> str:
    def sql(pod: str, statement: str) -> str:
        return cluster.shell(pod, f'{PSQL} --host localhost --command "{statement}"')

    def primary_with_two_standbys() -> str | None:
        for pod in cluster.ready_pods("app=patroni,role=primary"):
            standbys = sql(pod, "select sync_state from pg_stat_replication where state = 'streaming'")
            if sorted(standbys.split()) == ["async", "sync"]:
                return pod
        return None

    cluster.apply("patroni.yaml")
    primary = wait_for("a primary with two standbys", primary_with_two_standbys)
    sql(primary, "create table ledger (number int)")
    node = cluster.node_of(primary)
    # The Service has no selector. Patroni writes the primary's address to its Endpoints.
    write = f'{PSQL} --host patroni --command "insert into ledger values ($NUMBER)"'
    ledger = Ledger(cluster, node_other_than(node), write)

    with cluster.power_cut(node):
        ledger.wait_for_writes()
    successor = wait_for("the old primary's return as a standby", primary_with_two_standbys)

    ledger.stop()
    figures = ledger.verify(sql(successor, "select number from ledger"))
    return f"{cluster.version('patroni')} with PostgreSQL {cluster.version('postgresql-17')}: {figures}"
