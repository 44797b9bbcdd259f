"""Several machines on one: each is a directory, a loopback address and at most one `millrace server` process.

Commands and config files are used as the manual has them, except that `localized` replaces host names, ports, system
directories and buckets. In a shell, `systemctl`, `ssh` and `scp` are functions that ask this process to act.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from page import OPERATOR, PREAMBLE, ROOT

MILLRACE = Path(os.environ["MILLRACE_BIN"]).resolve()
HANG_SECONDS = 120
NAMES = "abcdef"

STAND_INS = r"""
ask() { echo "$*" >&"$CHANNEL" && read -r -u "$CHANNEL"; }
systemctl() { ask ssh "$MACHINE" systemctl "$@"; }
ssh() { ask ssh "$@"; }
scp() { ask scp "$@"; }
runuser() { shift 3; command "$@"; }
"""


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + HANG_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting until {what}")
        time.sleep(0.05)


def address(name: str) -> str:
    return f"127.0.0.{11 + NAMES.index(name)}"


class Machines:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.transcript = root / "shell.log"
        # The ports stay bound on an address that no machine has, so that the system gives them to no other test.
        self.reserved = ExitStack()
        self.ports = {port: self.reserve_port() for port in (8080, 9080, 9081)}
        (root / "bin").mkdir()
        (root / "bin/millrace").symlink_to(MILLRACE)
        (root / "deploy").symlink_to(ROOT / "deploy")
        # No settings or credentials are inherited, so that nothing can reach a real store.
        self.environment = {
            "PATH": f"{root}/bin:{os.environ['PATH']}",
            "HOME": str(root),
            "AWS_ACCESS_KEY_ID": "example",
            "AWS_SECRET_ACCESS_KEY": "example",
            "AWS_ENDPOINT_URL": "http://127.0.0.1:1",
        }

    def reserve_port(self) -> int:
        held = self.reserved.enter_context(socket.socket())
        held.bind(("127.0.0.10", 0))
        return int(held.getsockname()[1])

    def close(self) -> None:
        for name in list(self.nodes):
            self.kill(name)
        self.reserved.close()

    def path(self, name: str, path: str) -> Path:
        return self.root / name / path.lstrip("/")

    def localized(self, name: str, text: str) -> str:
        def bucket(url: re.Match[str]) -> str:
            directory = self.root / "buckets" / url[1]
            directory.mkdir(parents=True, exist_ok=True)
            return f"file://{directory}"

        text = re.sub(rf"(?<![\w$])([{NAMES}])\.example\b", lambda host: address(host[1]), text)
        text = re.sub(r"(?<=:)(8080|9080|9081)\b", lambda port: str(self.ports[int(port[1])]), text)
        text = re.sub(r"s3://([\w/-]+)\?region=[\w-]+", bucket, text)
        if name == OPERATOR:
            return text
        text = re.sub(r"/(etc|var/lib)/millrace", lambda path: str(self.path(name, path[0])), text)
        return text.replace("0.0.0.0", address(name))

    def install(self, name: str, config: str) -> None:
        """Installs and configures a machine as the deployment guide says, without starting its node."""
        self.shell(OPERATOR, f"deploy/cluster-certificates.sh certs {name}={name}.example operator")
        self.path(name, "/var/lib/millrace").mkdir(parents=True)
        etc = self.path(name, "/etc/millrace")
        etc.mkdir(parents=True)
        shutil.copy(ROOT / "deploy/systemd/environment", etc)
        for source, target in [("ca.pem", "ca.pem"), (f"{name}.pem", "node.pem"), (f"{name}.key", "node.key")]:
            shutil.copy(self.root / "certs" / source, etc / target)
        (etc / "millrace.toml").write_text(self.localized(name, config))

    def rename(self, old: str, new: str) -> None:
        """Gives a stopped machine another address. Only its own paths and listening addresses change with it."""
        (self.root / old).rename(self.root / new)
        config = self.path(new, "/etc/millrace/millrace.toml")
        text = config.read_text().replace(f"{self.root / old}/", f"{self.root / new}/")
        config.write_text(text.replace(f'"{address(old)}:', f'"{address(new)}:'))

    def start(self, name: str) -> None:
        command = [str(MILLRACE), "server", "--config", str(self.path(name, "/etc/millrace/millrace.toml"))]
        with (self.root / f"{name}.log").open("ab") as log:
            self.nodes[name] = subprocess.Popen(
                command, cwd=self.root, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def stop(self, name: str) -> None:
        if node := self.nodes.get(name):
            node.terminate()
            node.wait(HANG_SECONDS)
            del self.nodes[name]

    def kill(self, name: str) -> None:
        node = self.nodes.pop(name)
        node.kill()
        node.wait()

    def reload(self, name: str) -> None:
        """Also waits for the line that the manual tells the operator to wait for."""

        def reloads() -> int:
            return (self.root / f"{name}.log").read_text().count("reloaded the TLS certificate")

        before = reloads()
        self.nodes[name].send_signal(signal.SIGHUP)
        wait_until(f"{name} has reloaded its certificate", lambda: reloads() > before)

    def act(self, request: list[str]) -> None:
        def machine(target: str) -> str:
            host = target.removeprefix("root@").removesuffix(".example")
            return next(name for name in NAMES if host in (name, address(name)))

        match request:
            case ["scp", source, target]:
                host, path = target.split(":")
                shutil.copyfile(self.root / source, self.path(machine(host), path))
            case ["ssh", host, "systemctl", "start", "millrace"] | [
                "ssh",
                host,
                "systemctl",
                "enable",
                "--now",
                "millrace",
            ]:
                self.start(machine(host))
            case ["ssh", host, "systemctl", "stop", "millrace"]:
                self.stop(machine(host))
            case ["ssh", host, "systemctl", "restart", "millrace"]:
                self.stop(machine(host))
                self.start(machine(host))
            case ["ssh", host, "systemctl", "reload", "millrace"]:
                self.reload(machine(host))
            case _:
                raise AssertionError(f"no stand-in for {request}")

    def shell(self, name: str, code: str) -> str:
        """Runs commands on a machine, up to the first that fails. Returns their standard output."""
        script = STAND_INS + self.localized(name, code if name == OPERATOR else PREAMBLE + code)
        output = self.root / "shell.out"
        ours, theirs = socket.socketpair()
        ours.settimeout(HANG_SECONDS)
        with ours, theirs, output.open("w") as out, self.transcript.open("a") as log:
            print(f"# On {name}:\n{code}", file=log, flush=True)
            shell = subprocess.Popen(
                ["bash", "-euo", "pipefail", "-c", script],
                cwd=self.root,
                env=self.environment | {"CHANNEL": str(theirs.fileno()), "MACHINE": name},
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=log,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )
            theirs.close()
            try:
                with ours.makefile() as requests:
                    for request in requests:
                        self.act(request.split())
                        ours.sendall(b"\n")
                shell.wait(HANG_SECONDS)
            finally:
                if shell.poll() is None:
                    with suppress(ProcessLookupError):
                        os.killpg(shell.pid, signal.SIGKILL)
                    shell.wait()
                log.write(output.read_text())
        if shell.returncode != 0:
            raise AssertionError(f"status {shell.returncode} on {name} from:\n{code}")
        return output.read_text()

    def logs(self) -> str:
        tails = (
            f"--- {log.name}\n{log.read_text(errors='replace')[-4000:]}" for log in sorted(self.root.glob("*.log"))
        )
        return "\n".join(tails)
