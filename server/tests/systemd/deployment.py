"""Deploys nodes with the commands of docs/operate/deploy.md, and checks that they keep their records."""

import json
import re

from hosts import CREDENTIALS, PACKAGE, Hosts
from page import OPERATOR, ROOT, sections, steps

CERTIFY, INSTALL, CONFIGURE, START, INSPECT = sections("operate/deploy.md")["A three-node cluster"]
(PREAMBLE,) = sections("operate/runbooks.md")[""]
CONFIG = "/etc/millrace/millrace.toml"
HEALTHY = "millrace cluster status --wait"
STREAM = "my-basin/orders"
ABC = {1: "a", 2: "b", 3: "c"}


def for_this_package(block: str) -> str:
    return re.sub(r"millrace_[\d.]+_amd64\.deb", PACKAGE.name, block)


class Deployment(Hosts):
    def setUp(self) -> None:
        super().setUp()
        self.token = "none"
        self.written: list[str] = []

    def operate(self, name: str, code: str) -> str:
        """Runs commands in the shell that the runbooks begin with."""
        return self.on(name, code if name == OPERATOR else PREAMBLE + code)

    def run_block(self, block: str) -> list[str]:
        return [self.on(name, code) for name, code in steps(for_this_package(block))]

    def install(self, names: str, edit: str = "") -> None:
        """Steps 1 to 4, with a sed script for the settings. A runbook has to set the ID of a fourth node."""
        if not self.running:
            self.start_s3()
            self.boot(OPERATOR)
            self.local(f"""cd {OPERATOR}; dpkg-deb --fsys-tarfile {PACKAGE} | tar -x ./usr/bin/millrace
                cp -r {ROOT}/deploy root; install -D -t root/dist {PACKAGE}""")
        for name in names:
            self.boot(name)
            self.run_block(re.sub(r"\ba(?=[.=])", name, CERTIFY + INSTALL + CONFIGURE))
            node = {"b": 2, "c": 3}.get(name, 1)
            self.on(name, f"sed -Ei 's/^node-id = 1/node-id = {node}/; s/central-1a/central-1{name}/; {edit}' {CONFIG}")
            self.on(name, f"echo '{CREDENTIALS}' >> /etc/millrace/environment")

    def deploy(self, edit: str = "") -> None:
        self.install("abc", edit)
        self.run_block(START)
        self.token = self.run_block(INSPECT)[0].splitlines()[-1]
        self.append()

    def client(self, name: str, code: str) -> str:
        return self.until(name, f"export S2_ACCESS_TOKEN={self.token}; {code}")

    def append(self) -> None:
        """Appends a record through each running node."""
        if not self.written:
            self.client("a", "millrace create my-basin --if-not-exists --create-stream-on-append")
        for name in self.running:
            record = f"{len(self.written)}-through-{name}"
            append = f"millrace append {STREAM} --match-seq-num {len(self.written)} <<< {record}"
            # An attempt with an unknown outcome may have stored it.
            self.client(name, f"{append} || millrace read {STREAM} | grep -x {record}")
            self.written.append(record)

    def check_records(self) -> None:
        """Nothing is lost, appends continue, and every running node serves them."""
        self.assertEqual(self.client(self.running[0], f"millrace read {STREAM}").split(), self.written)
        self.append()
        for name in self.running:
            self.assertEqual(self.client(name, f"millrace read {STREAM}").split(), self.written)

    def check(self, voters: dict[int, str]) -> None:
        nodes = json.loads(self.operate("a", "millrace cluster nodes --json"))
        found = {node["node"]: (node["cluster_address"], node["voter"]) for node in nodes}
        self.assertEqual(found, {node: (f"{name}.example:9080", True) for node, name in voters.items()})
        self.check_records()
