#!/usr/bin/env bash
# The init process of a node that `nodes` has added.
# usage: machine.sh NAME ADDRESS POD_NETWORK CGROUP
set -euo pipefail
# The node is a session of its own. With autogroups, it would not get the priority of the tests that wait for it.
nice 2>/dev/null >/proc/self/autogroup || true
mount -t proc proc /proc
mount --bind "/var/machines/$1" /var
mount --bind /var/boot /proc/sys/kernel/random/boot_id
mount -t tmpfs tmpfs /run
echo "$1" >/proc/sys/kernel/hostname
echo 1 >/proc/sys/net/ipv4/ip_forward

mkdir /run/cni
sed "s|10.244.0.0/24|$3|" /mnt/conf/pods.conflist >/run/cni/pods.conflist
sed 's|conf_dir = .*|conf_dir = "/run/cni"|' /mnt/conf/containerd.toml >/run/containerd.toml
containerd --config /run/containerd.toml --log-level warn >>/var/log/containerd.log 2>&1 &
echo $! >/run/containerd.pid
until [ -S /run/containerd/containerd.sock ]; do sleep 0.1; done
[ -e /var/lib/kubelet ] || ctr --namespace k8s.io images import /mnt/bin/pause.tar

# A test can fill a disk of this size.
[ ! -e /var/small-disk ] || mount -t tmpfs -o size=48m small /var/lib/kubelet

# Dozens of kubelets share a few cores, so they collect statistics rarely.
kubelet --config=/mnt/conf/kubelet.yaml --kubeconfig=/var/kubeconfig --node-ip="$2" --cgroup-root="$4" \
  --node-labels="pool=$(</var/pool)" --housekeeping-interval=1m >>/var/log/kubelet.log 2>&1 &
wait
