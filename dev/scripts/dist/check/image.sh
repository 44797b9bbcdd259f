# shellcheck shell=bash
# The image as deployments of `s2 lite` run it, read-only and without capabilities. compose.sh runs its other commands.

# The S3 and DNS servers get a network of their own. The first is downloaded beforehand.
if [ "${2:-}" != isolated ]; then
  "$(dirname "$0")/../../s3-server.sh" path > /dev/null || exit
  exec unshare --net bash "$0" "$1" isolated
fi

# shellcheck source=dev/scripts/dist/check/support.sh
source "$(dirname "${BASH_SOURCE[0]}")/support.sh"

archive=$(artifact "millrace-*-image-$arch.tar")
mib_max=${IMAGE_MIB_MAX:-30}
(($(stat -c %s "$archive") < mib_max << 20)) || die "$archive is larger than $mib_max MiB"
skopeo inspect "oci-archive:$archive" > /dev/null
skopeo copy --quiet "docker-archive:$archive" oci:image:millrace
umoci unpack --image image:millrace bundle
mv bundle/config.json image.json
expect "$(jq -c '.process | [.user.uid, .user.gid, .args]' image.json)" '[65532,65532,["/usr/local/bin/millrace","server"]]'
authorities=$(grep -c 'BEGIN CERTIFICATE' bundle/rootfs/etc/ssl/certs/ca-certificates.crt)
((authorities > 100)) || die "the image has only $authorities CA certificates"

# run FILTER COMMAND...: starts the image, with the jq filter applied to its configuration.
run() {
  jq --arg volume "$work/volume" '
    def volume: .mounts += [{destination: "/data", source: $volume, options: ["bind"]}];
    .process += {terminal: false, capabilities: {}, noNewPrivileges: true, args: $ARGS.positional}
    | del(.process.rlimits) | .root.readonly = true
    # Docker sets this in every container.
    | .linux.sysctl["net.ipv4.ip_unprivileged_port_start"] = "0"
    | '"$1" image.json --args -- "${@:2}" > bundle/config.json
  start_container bundle
}

url=http://127.0.0.1:80
run . ./s2 lite
exercise lite-by-the-entry-point-of-s2
expect "$(awk '/^(Uid|CapEff):/ { print $2 }' "/proc/$(cat pid)/status" | xargs)" '65532 0000000000000000'
expect "$(inside millrace health http://127.0.0.1:1 2> /dev/null || echo $?)" 1
stop_container TERM

mkdir volume
run 'volume | .process.user = {uid: 0, gid: 0}' lite --local-root /data
exercise lite-as-root-by-its-link
stop_container TERM

# As S2's chart runs it: on a bucket that is found through DNS, with nothing writable.
ip link set lo up
dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --listen-address=127.0.0.1 --bind-interfaces \
  --host-record=s3.test,127.0.0.1 --local=/test/ 2> dns.log &
node=$!
echo 'nameserver 127.0.0.1' > bundle/rootfs/etc/resolv.conf
clean_up() { "$repo/dev/scripts/s3-server.sh" down s3 -9; }
# The server names sockets in /tmp after its ports, so avoid the ports of other tests even in this network.
port=$((24000 + $$ % 1000 * 4))
"$repo/dev/scripts/s3-server.sh" up s3 "$port"
"$repo/dev/scripts/s3-server.sh" wait s3
on_bucket() {
  run 'del(.linux.sysctl) | .linux.namespaces -= [{type: "network"}] | .process.env += [
    "AWS_ENDPOINT_URL_S3=http://s3.test:'"$port"'", "AWS_REGION=us-east-1",
    "AWS_ACCESS_KEY_ID=ak", "AWS_SECRET_ACCESS_KEY=sk"
  ]' /usr/local/bin/millrace lite --port 8080 --bucket test --path streams
}
url=http://127.0.0.1:8080
on_bucket
exercise lite-on-a-bucket
stop_container KILL
on_bucket
eventually inside millrace health
has lite-on-a-bucket
echo "ok: killed, and restarted from the bucket"
stop_container TERM
