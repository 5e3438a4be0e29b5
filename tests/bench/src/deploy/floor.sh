#!/usr/bin/env bash
# Starts containers with bare crun. Runs as PID 1 of private mount, network and PID namespaces, in a
# directory with the image's archive and the bundles 1, 2, and so on.
#
# Each line of input is a number of further containers. At its end, all containers are removed.
set -euo pipefail

started=0
remove_all() {
  # The cgroups would outlive the namespaces.
  for container in /run/crun/*/; do
    [ ! -d "$container" ] || crun delete --force "$(basename "$container")"
  done
}
mount -t tmpfs tmpfs /run
trap remove_all EXIT
mkdir lower
tar -xOf hello.tar layer.tar | tar -xC lower
ip link add pods up type bridge
crun --version | sed -n 1p

while read -r count; do
  # Three at a time, like three hosts.
  # shellcheck disable=SC2016 # the inner shell expands it
  seq $((started + 1)) $((started + count)) | xargs --max-procs 3 --max-args 1 sh -ec '
    cd "$0"
    mount -t overlay -o lowerdir=../lower,upperdir=upper,workdir=work,volatile overlay rootfs
    ip netns add "pod$0"
    ip link add "pod$0" up master pods type veth peer name eth0 netns "pod$0"
    crun run --detach "pod$0" </dev/null >/dev/null'
  started=$((started + count))
done
