#!/usr/bin/env bash
# Runs a test that starts containers, in its own cgroups and namespaces. Its processes, mounts, networks and cgroups
# end with it, also on an interrupt. After SIGKILL, empty cgroups remain.
#
#   dev/scripts/sandbox.sh COMMAND…      exits with 77 and the reason if this machine cannot do it
#
# The command has only a loopback network, an empty /run and /dev/shm, and read-only kernel settings, except those of
# its network. Other files are shared: this prevents accidents, and is no security boundary.
#
# Needs root and cgroup v1. On v2, a cgroup with processes cannot pass controllers to a child, so the sandbox would need
# one delegated by systemd. That is not implemented. Most machines have v2, and a skip would go unnoticed for good, so
# there it fails instead, unless SKIP_CGROUP_V1=1.
set -euo pipefail

skip() { echo "$*"; exit 77; }

# Prints the mount point, type, mount options and current cgroup of each hierarchy.
hierarchies() {
  local controllers path type options at
  while IFS=: read -r _ controllers path; do
    type=cgroup options=$controllers
    [ -n "$controllers" ] || type=cgroup2 options=rw
    at=$(findmnt -fn -o TARGET -t $type -O "$options") || continue
    echo "$at $type $options $path"
  done < /proc/self/cgroup
}

if [ "${1:-}" = --inside ]; then
  mounts=$(hierarchies)
  umount --recursive --lazy /sys
  mount -t sysfs -o ro sysfs /sys
  resolver=$(realpath -m /etc/resolv.conf)
  for at in /sys/fs/cgroup /run /dev/shm; do mount -t tmpfs tmpfs $at; done
  chmod 755 /run
  while read -r at type options _; do
    mount --mkdir -t "$type" -o "$options" cgroup "$at"
    [[ $options != *,* ]] || for name in ${options//,/ }; do ln -s "$at" "/sys/fs/cgroup/$name"; done
  done <<< "$mounts"
  for at in /proc/sys/*; do [ "$at" = /proc/sys/net ] || mount --bind -o ro "$at" "$at"; done
  # An address reserved for documentation. Given none, Podman would configure public resolvers.
  echo 'nameserver 192.0.2.1' > /run/sandbox-resolv.conf
  [[ $resolver != /run/* ]] || install -D /dev/null "$resolver"
  mount --bind /run/sandbox-resolv.conf "$resolver"
  ip link set lo up
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  # This shell remains as process 1, to reap orphans.
  "${@:2}"
  exit
fi

[ $# -gt 0 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2; }
unshare=(unshare --cgroup --net --uts --ipc --pid --mount-proc --kill-child)
if [ -z "$(findmnt -t cgroup -O memory)" ]; then
  [ "${SKIP_CGROUP_V1:-}" != 1 ] || skip "needs cgroup v1 (SKIP_CGROUP_V1=1)"
  echo "NOT TESTED: this check needs cgroup v1. Boot with systemd.unified_cgroup_hierarchy=0, or set SKIP_CGROUP_V1=1 to skip it." >&2
  exit 1
fi
[ "$EUID" -eq 0 ] || skip "needs root"
command -v ip > /dev/null || "$(dirname "$0")/deps.sh" netns >&2 || skip "needs iproute2"
"${unshare[@]}" true || skip "needs permission to create namespaces"
# The kernel would load these on first use, for the whole machine.
modules=(overlay veth br_netfilter nf_conntrack_netlink nft_{compat,chain_nat} ipt_REJECT
  xt_{addrtype,comment,conntrack,mark,MASQUERADE,multiport,nat,nfacct,statistic,tcpudp})
if [[ -e /proc/modules && $(modprobe --dry-run --verbose --all "${modules[@]}" 2>&1) = *insmod* ]]; then
  skip "needs kernel modules: modprobe --all ${modules[*]}"
fi

groups=() name=millrace-sandbox-$SRANDOM
finish() {
  trap '' INT TERM HUP
  [ -z "$(jobs -pr)" ] || { kill -KILL $!; wait $!; } 2> /dev/null || true
  local group deadline=$((SECONDS + 120))
  for group in "${groups[@]}"; do
    until find "$group" -depth -type d -delete 2> /dev/null; do
      [ $SECONDS -lt $deadline ] || { echo "sandbox.sh: could not remove $group" >&2; exit 1; }
      # A frozen process does not die.
      find "${groups[@]}" -name freezer.state -exec tee {} + <<< THAWED &> /dev/null || true
      sleep 0.2
    done
  done
}
trap finish EXIT
# A second signal must not cut the cleanup short.
trap 'trap "" INT TERM HUP; exit 130' INT TERM HUP
while read -r at _ options path; do
  mkdir "$at$path/$name" || skip "needs permission to create cgroups"
  groups+=("$at$path/$name")
  [[ $options != *cpuset* ]] || cp "$at$path"/cpuset.{cpus,mems} "$at$path/$name"
done < <(hierarchies)
(
  for group in "${groups[@]}"; do echo $BASHPID > "$group/cgroup.procs"; done
  exec env --default-signal setpriv --pdeathsig KILL "${unshare[@]}" "$0" --inside "$@"
) <&0 &
wait $!
