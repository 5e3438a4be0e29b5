# Draining a node evicts what its budget allows; the rest goes when what was evicted runs elsewhere.
nodes 3
behave app:1 start=2s
apply web replicas=6
budget web min=5
settle
never web below 5
drain n3
run 1s
----
web/6 has to wait: the disruption budget `web` needs 5 healthy pods and has 5 currently
web/1   n1  Ready
web/2   n2  Ready
web/4   n1  Ready
web/5   n2  Ready
web/6   n3  Ready
web/7   n1  ContainerCreating

run 5s
drain n3
settle
show nodes
----
web/1   n1  Ready
web/2   n2  Ready
web/4   n1  Ready
web/5   n2  Ready
web/7   n1  Ready
web/8   n2  Ready
n1      Ready
n2      Ready
n3      Ready,cordoned

uncordon n3
settle
drain n1
drain n2
run 1s
----
web/7 has to wait: the disruption budget `web` needs 5 healthy pods and has 5 currently
web/4 has to wait: the disruption budget `web` needs 5 healthy pods and has 5 currently
web/2 has to wait: the disruption budget `web` needs 5 healthy pods and has 5 currently
web/8 has to wait: the disruption budget `web` needs 5 healthy pods and has 5 currently
web/5 has to wait: the disruption budget `web` needs 5 healthy pods and has 5 currently
web/2   n2  Ready
web/4   n1  Ready
web/5   n2  Ready
web/7   n1  Ready
web/8   n2  Ready
web/9   n3  ContainerCreating
