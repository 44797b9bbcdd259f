# shellcheck shell=bash
# The image under a private Podman: by itself, and with both Compose files.

# Podman's bridges, firewall rules and published ports stay in a network of their own.
[ "${2:-}" = isolated ] || exec unshare --net --mount bash "$0" "$1" isolated

# shellcheck source=dev/scripts/dist/check/support.sh
source "$(dirname "${BASH_SOURCE[0]}")/support.sh"

if command -v docker-compose > /dev/null; then program=(docker-compose); else program=(docker compose); fi
[[ $("${program[@]}" version --short) =~ ^(v?[2-9]|dev) ]] || die "install Docker Compose 2 or later"
ip link set lo up

cat > containers.conf <<CONF
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "$work/libpod"
[containers]
log_driver = "k8s-file"
# Podman's defaults may exceed this process's hard limits.
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
[network]
network_backend = "netavark"
network_config_dir = "$work/networks"
CONF
export CONTAINERS_CONF=$work/containers.conf DOCKER_HOST=unix://$work/podman.sock
podman=(podman --root "$work/storage" --runroot "$work/run" --storage-driver vfs)
podman() { command "${podman[@]}" "$@"; }
clean_up() { podman rm --all --force --time 0 > /dev/null; }

archive=$(artifact "millrace-*-image-$arch.tar")
podman load --quiet --input "$archive" > /dev/null
MILLRACE_IMAGE=millrace:$(podman images --format '{{.Tag}}')
export MILLRACE_IMAGE
env "${podman[@]}" system service --time 0 "$DOCKER_HOST" >> log 2>&1 &
node=$!
eventually test -S podman.sock

# serves NAME PORT ARGUMENTS...: replaces the container, which must become healthy and reachable from outside.
serves() {
  clean_up
  podman run --detach --name node --read-only --cap-drop ALL -v "$1:/data" -p "127.0.0.1:8080:$2" "${@:3}" > /dev/null
  eventually podman exec node millrace health
  exercise "$1"
}
remedy=$(podman run --rm --timeout 60 "$MILLRACE_IMAGE" 2>&1 || true)
[[ $remedy == *"-e MILLRACE_AUTH=none"* ]] || die "without a choice of auth, the image said: $remedy"
open=(-e MILLRACE_AUTH=none)
echo insecure > .curlrc
CURL_HOME=$work url=https://127.0.0.1:8080 serves tls 8080 "${open[@]}" -e MILLRACE_TLS_SELF=true "$MILLRACE_IMAGE"
url=http://127.0.0.1:8080
serves no-arguments 8080 "${open[@]}" "$MILLRACE_IMAGE"
printf '%s\n' 'http-addr = "0.0.0.0:7000"' 'auth = "none"' > node.toml
serves address-in-a-file 7000 -v "$work/node.toml:/node.toml" -e MILLRACE_CONFIG=/node.toml "$MILLRACE_IMAGE"
remedy=$(podman run --rm --timeout 60 "$MILLRACE_IMAGE" lite 2>&1 || true)
serves lite-with-the-printed-remedy 80 --sysctl "$(grep -o 'net\.ipv4\S*=0' <<< "$remedy")" "$MILLRACE_IMAGE" lite
serves dev 8080 "$MILLRACE_IMAGE" dev --auth none
expect "$(eval "$(podman logs node 2>> log | grep '^  .*podman exec')" | tail -n 1)" hello
clean_up

compose() { "${program[@]}" --file "$repo/deploy/compose/$file" "$@" < /dev/null 2>> log; }

# on SERVICE COMMAND...: unlike `compose exec`, leaves no Podman process waiting for minutes afterwards.
on() { podman exec "$(compose ps --quiet "$1")" "${@:2}" 2>> log; }

# Podman runs health checks by itself only under systemd.
up() {
  compose up --detach --no-build --pull never
  for id in $(compose ps --all --quiet); do
    eventually podman healthcheck run "$id"
  done
}

file=standalone.yaml url=http://127.0.0.1:8080
up
token=$(on millrace millrace token issue admin)
exercise standalone
compose down
up
has standalone
compose down

file=compose.yaml url=http://127.0.0.1:8081
up
token=$(on node-1 millrace token issue admin)
exercise cluster
eventually on node-1 millrace cluster status
compose down
up
eventually on node-1 millrace cluster status
compose stop node-1
url=http://127.0.0.1:8083
eventually request '/v1/streams/cluster/records/tail'
has cluster
echo "ok: recreated, and one node stopped"
compose down
