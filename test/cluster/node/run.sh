#!/usr/bin/env bash
# Runs a single-node Kubernetes cluster. Once it is ready, prints the PID of the node's init process and its data
# directory. When stdin closes, the node stops and its files are removed.
# usage: run.sh BINARIES node|controlPlane
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
files=$(mktemp -d --tmpdir hayate-node.XXXXXX)
cgroup=/hayate-test-$$
hierarchies=(/sys/fs/cgroup)
[ -e /sys/fs/cgroup/cgroup.procs ] || hierarchies=(/sys/fs/cgroup/*/) # cgroup v1: one hierarchy per controller

# The node is a session of its own. With autogroups, it would not get the priority of the tests that wait for it.
nice 2>/dev/null >/proc/self/autogroup || true
for hierarchy in "${hierarchies[@]}"; do mkdir -p "$hierarchy$cgroup"; done
# When init exits, the kernel kills all processes in the PID namespace and removes the mounts and the network.
unshare --pid --fork --kill-child --mount --net "$here/node.sh" "$1" "$2" "$files" "$cgroup" || status=$?
for hierarchy in "${hierarchies[@]}"; do
  for _ in {1..50}; do # killed processes take a moment to exit
    [ -e "$hierarchy$cgroup" ] || break
    find "$hierarchy$cgroup" -depth -type d -exec rmdir {} + 2>/dev/null || sleep 0.1
  done
done
rm -rf "$files"
exit "${status:-0}"
