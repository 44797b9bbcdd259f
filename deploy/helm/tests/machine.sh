#!/usr/bin/env bash
# One machine of kube.py's cluster: containerd, a kubelet and kube-proxy. Its disk is the directory ./machine-NUMBER.
#
#   machine.sh NUMBER      1 to 3. SIGTERM kills all its processes at once
set -euo pipefail
number=$1 name=machine-$1 address=10.200.0.1$1

case ${2:-} in
  "") exec "$(dirname "$0")/../../../dev/scripts/sandbox.sh" "$0" "$number" connect 3< /proc/self/ns/net ;;
  connect)
    # Outside a user namespace, a kubelet insists on changing the kernel's panic and overcommit settings.
    # Inside, proc can only be mounted if an uncovered one exists.
    mount --mkdir -t proc proc /run/proc
    unshare --user --net "$0" "$number" wait &
    while [ /proc/$!/ns/net -ef /proc/self/ns/net ]; do sleep 0.1; done
    echo '0 0 65536' | tee /proc/$!/{uid,gid}_map
    nsenter --net=/dev/fd/3 ip link add "$name" master machines up type veth \
      peer name eth0 address "02:00:00:00:01:0$number" netns $!
    wait $!
    exit
    ;;
  wait)
    until ip link show eth0; do sleep 0.1; done
    exec unshare --pid --ipc --uts --mount-proc --kill-child "$0" "$number" boot
    ;;
esac

for at in /proc/sys/*; do [ "$at" = /proc/sys/net ] || mount --bind -o ro "$at" "$at"; done
mkdir -p "logs/$name" "$name"/volumes/{0..19}/lost+found
mount --bind "$name" /var/lib
mount --bind "logs/$name" /var/log
mount -t tmpfs tmpfs /run
mount --make-rshared /
hostname "$name"
ip link set lo up
ip link set eth0 up
ip address add "$address/24" dev eth0
for other in 1 2 3; do [ $other = "$number" ] || ip route add 10.244.$other.0/24 via 10.200.0.1$other; done

mkdir /run/cni
ln -s /usr/lib/cni/{bridge,host-local} /run/cni
# Each pod finds the S3 server on its own loopback address.
install /dev/stdin /run/cni/loopback <<SCRIPT
#!/bin/sh
case \$CNI_COMMAND in
  ADD)
    nsenter --net=\$CNI_NETNS socat TCP-LISTEN:8333,fork,nodelay,backlog=128 "UNIX:$PWD/s3.sock" > /dev/null 2>&1 &
    echo \$! > /run/\$CNI_CONTAINERID ;;
  DEL) pkill --pidfile /run/\$CNI_CONTAINERID socat ;;
esac
exec /usr/lib/cni/loopback
SCRIPT
cat > /run/cni/pods.conf <<JSON
{"cniVersion": "1.0.0", "name": "pods", "type": "bridge", "isDefaultGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.244.$number.0/24"}}
JSON
export CONTAINERD_ADDRESS=/var/lib/containerd.sock CONTAINERD_NAMESPACE=k8s.io
cat > /run/containerd.toml <<TOML
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
grpc = {address = "$CONTAINERD_ADDRESS"}
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/run/cni", conf_dir = "/run/cni"}
TOML
cat > /run/kubelet.yaml <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
containerRuntimeEndpoint: unix://$CONTAINERD_ADDRESS
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.200.0.1]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /run/volume-plugins
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
failSwapOn: false
# The disk is shared with everything else on the host.
evictionHard: {nodefs.available: 0%}
imageGCHighThresholdPercent: 100
YAML

containerd --config /run/containerd.toml &
until ctr version; do sleep 1; done
for image in images/*.tar; do ctr images import "$image"; done
image=$(ctr images list --quiet | grep library/millrace)
ctr images tag --force "$image" registry.example/millrace:{"${image##*:}",NEW}
kubelet --config /run/kubelet.yaml --kubeconfig kubeconfig --node-ip "$address" \
  --node-labels "topology.kubernetes.io/zone=zone-$number" &
kube-proxy --kubeconfig kubeconfig --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 \
  --conntrack-{max-per-core,tcp-timeout-established,tcp-timeout-close-wait}=0 &
wait -n
