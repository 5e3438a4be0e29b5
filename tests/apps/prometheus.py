"""Prometheus discovers and scrapes pods, EndpointSlices and nodes. A target's node loses power."""

import json
import time

from harness import NODES, Cluster, wait_for


def run(cluster: Cluster) -> str:
    def scraped(job: str) -> list[str]:
        query = f"""curl --silent --fail localhost:9090/api/v1/query --data-urlencode 'query=up{{job="{job}"}} == 1'"""
        series = json.loads(cluster.shell("prometheus", query))["data"]["result"]
        return sorted(one["metric"]["instance"] for one in series)

    def wait_for_targets(exporters: list[str], nodes: list[str]) -> None:
        for job, targets in {"pods": exporters, "slices": exporters, "nodes": nodes}.items():
            wait_for(f"the job {job} to scrape exactly {targets}", lambda: scraped(job) == targets)

    cluster.apply("prometheus.yaml")
    exporters = cluster.wait_for_pods("app=exporter", 3)
    wait_for_targets(exporters, NODES)

    victim = next(pod for pod in exporters if cluster.node_of(pod) != cluster.node_of("prometheus"))
    node = cluster.node_of(victim)
    with cluster.power_cut(node):
        started = time.monotonic()
        wait_for("the loss of the target", lambda: victim not in cluster.ready_pods("app=exporter"))
        wait_for_targets(cluster.wait_for_pods("app=exporter", 3), [other for other in NODES if other != node])
        seconds = time.monotonic() - started
    wait_for("a scrape of the returned node", lambda: scraped("nodes") == NODES)

    return f"{cluster.version('prometheus')}: 9 targets in 3 jobs, replacement scraped after {seconds:.0f} s"
