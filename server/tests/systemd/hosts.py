"""Debian hosts with systemd and sshd, named a.example to f.example, and an operator's machine.

Each host reaches one S3 server, which has the manual's buckets, on its own loopback address. Use this only through
run.sh, whose sandbox contains the mounts and the network.
"""

import os
import random
import subprocess
import tempfile
import unittest
from pathlib import Path

from page import OPERATOR, ROOT

HANG_SECONDS = 600
ADDRESSES = {name: f"10.89.0.{11 + index}" for index, name in enumerate([*"abcdef", OPERATOR])}
PACKAGE = Path(os.environ["PACKAGE"])
CREDENTIALS = "AWS_ACCESS_KEY_ID=ak\nAWS_SECRET_ACCESS_KEY=sk\nAWS_ENDPOINT_URL=http://127.0.0.1:8333"
# SeaweedFS names sockets in /tmp after its ports, so they must differ even between network namespaces.
PORT = random.randrange(2000, 8000, 4)
S3 = f"curl -f --aws-sigv4 aws:amz:us-east-1:s3 --user ak:sk -H x-amz-content-sha256:UNSIGNED-PAYLOAD 127.0.0.1:{PORT}"
PODMAN = (
    "podman --root /run/storage --storage-driver vfs --network-config-dir /run/networks --network-backend netavark"
    " --runtime runc --cgroup-manager cgroupfs --events-backend none"
)


class Hosts(unittest.TestCase):
    def setUp(self) -> None:
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.running: list[str] = []
        names = "".join(f"{address} {name}.example {name}\n" for name, address in ADDRESSES.items())
        (self.work / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        self.local(f"""
            {PODMAN} network exists lan || {PODMAN} network create --internal --disable-dns --subnet 10.89.0.0/24 lan
            mkdir shared ssh && echo StrictHostKeyChecking accept-new > ssh/config
            ssh-keygen -q -t ed25519 -N '' -f ssh/id_ed25519 && cp ssh/id_ed25519.pub ssh/authorized_keys""")

    def start_s3(self) -> None:
        server = ROOT / "dev/scripts/s3-server.sh"
        self.addCleanup(self.local, f"{server} down s3")
        self.local(f"{server} up s3 {PORT}; {server} wait s3; {S3}/my-bucket -X PUT; {S3}/my-backups -X PUT")
        relay = ["socat", "UNIX-LISTEN:shared/s3,fork,backlog=256", f"TCP:127.0.0.1:{PORT},nodelay"]
        self.addCleanup(self.enterContext(subprocess.Popen(relay, cwd=self.work, stderr=subprocess.DEVNULL)).kill)

    def local(self, code: str, through: str = "") -> str:
        """Runs commands up to the first that fails, and returns their standard output."""
        command = [*through.split(), "timeout", str(HANG_SECONDS), "bash", "-euxo", "pipefail", "-c", code]
        ran = subprocess.run(command, cwd=self.work, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        assert ran.returncode == 0, f"status {ran.returncode} from:\n{code}\n{ran.stdout[-3000:]}{ran.stderr[-3000:]}"
        return ran.stdout.strip()

    def on(self, name: str, code: str) -> str:
        """The same as root on a host, which inherits none of this machine's variables."""
        try:
            return self.local(code, f"{PODMAN} exec --workdir /root {name}.example")
        except AssertionError as error:
            error.add_note(f"That ran on {name}. The nodes logged:")
            for host in self.running:
                error.add_note(self.local(f"{PODMAN} exec {host}.example journalctl -u millrace -n 15 || true"))
            raise

    def until(self, name: str, code: str) -> str:
        return self.on(name, f'until output=$({code}); do sleep 0.5; done; echo "$output"')

    def boot(self, name: str, disk: str = "") -> None:
        """Boots a host from its own disk or another's. A new disk has only Debian on it."""
        root = self.work / (disk or name)
        if not root.exists():
            self.local(f"""
                mkdir {root} {root}.upper {root}.work
                mount -t overlay overlay -o "lowerdir=$DEBIAN_ROOT,upperdir={root}.upper,workdir={root}.work" {root}
                cp -a hosts {root}/etc && cp -aT ssh {root}/root/.ssh""")
            self.addCleanup(self.local, f"umount --lazy {root}")
        self.addCleanup(self.local, f"{PODMAN} rm --force --ignore --time 0 {name}.example")
        # With SYS_ADMIN, systemd enforces the unit's restrictions. Podman's default ulimits may exceed ours.
        # In private cgroup namespaces, every systemd would take the sandbox's root cgroup for its own.
        self.local(f"""{PODMAN} run --detach --replace --name {name}.example --hostname {name} --log-driver none \
            --systemd always --cgroupns host --cap-add SYS_ADMIN,SYS_PTRACE,SYS_CHROOT --ulimit host \
            --security-opt apparmor=unconfined --no-hosts --network lan --ip {ADDRESSES[name]} \
            --volume ./shared:/mnt --rootfs {root} /sbin/init""")
        self.until(name, "systemctl is-active multi-user.target")
        self.on(name, "systemd-run --socket-property ListenStream=127.0.0.1:8333 /lib/systemd/*-socket-proxyd /mnt/s3")
        if name != OPERATOR:
            self.running.append(name)

    def power_off(self, names: str, grace_seconds: int = 0) -> None:
        action = f"stop --time {grace_seconds}" if grace_seconds else "kill"
        for name in names:
            self.local(f"{PODMAN} {action} {name}.example")
            self.running.remove(name)
