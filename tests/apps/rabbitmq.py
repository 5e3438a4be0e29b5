"""RabbitMQ forms a cluster by Kubernetes peer discovery. The node of a quorum queue's leader loses power."""

import json
from typing import Any

from harness import Cluster, Ledger, node_other_than, wait_for

CURL = "curl --silent --show-error --fail-with-body --user test:secret"
API = "http://management:15672/api"
QUEUE = "queues/%2F/ledger"
# The management API answers `routed` only after the queue's publisher confirm.
WRITE = f"""
{CURL} {API}/exchanges/%2F/amq.default/publish --json '{{"routing_key": "ledger", "payload": "'$NUMBER'",
  "payload_encoding": "string", "properties": {{"delivery_mode": 2}}}}' | grep '"routed":true'
"""


def run(cluster: Cluster) -> str:
    def request(pod: str, method: str, path: str, body: object = None) -> Any:
        data = f"--json '{json.dumps(body)}'" if body else ""
        return json.loads(cluster.shell(pod, f"{CURL} --request {method} {API}/{path} {data}") or "null")

    def leader_of_three_replicas() -> str | None:
        queue = request(first, "GET", QUEUE)
        return queue.get("leader") if len(queue.get("online", [])) == 3 else None

    cluster.apply("rabbitmq.yaml")
    first = cluster.wait_for_pods("app=rabbitmq", 3)[0]
    wait_for("a cluster of three", lambda: len(request(first, "GET", "nodes")) == 3)
    request(first, "PUT", QUEUE, {"durable": True, "arguments": {"x-queue-type": "quorum"}})
    leader = wait_for("the queue's three replicas", leader_of_three_replicas)
    leader_pod = leader.removeprefix("rabbit@").partition(".")[0]
    # RabbitMQ does not fsync the feature flags that it writes at its first start, and fails to boot
    # from an empty file. The ledger's writes come later, and get no such help.
    cluster.shell(leader_pod, "sync --file-system /var/lib/rabbitmq")
    node = cluster.node_of(leader_pod)
    ledger = Ledger(cluster, node_other_than(node), WRITE)

    with cluster.power_cut(node):
        ledger.wait_for_writes()
    cluster.wait_for_pods("app=rabbitmq", 3)
    wait_for("the return of the queue's third replica", leader_of_three_replicas)

    ledger.stop()
    take_all = {"count": 1_000_000, "ackmode": "ack_requeue_false", "encoding": "auto"}
    messages = request(first, "POST", f"{QUEUE}/get", take_all)
    figures = ledger.verify(" ".join(message["payload"] for message in messages))
    return f"{cluster.version('rabbitmq-server')}: {figures}"
