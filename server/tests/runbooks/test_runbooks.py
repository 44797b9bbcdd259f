"""Follows each runbook of docs/operate/runbooks.md on real nodes, and prints its commands and seconds.

Records that were appended before must be readable through every node afterwards, and appends must continue after them.
`make runbooks` runs this.
"""

import argparse
import http.client
import json
import multiprocessing
import re
import signal
import socket
import ssl
import sys
import tempfile
import time
import unittest
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from machines import HANG_SECONDS, Machines, address, wait_until
from page import OPERATOR, ROOT, RUNBOOKS

CONFIG = (ROOT / "deploy/systemd/millrace.toml").read_text()
BASIN = "runbook-basin"
RECORDS = "/v1/streams/events/records"
BACKUPS = "'s3://my-backups/streams?region=eu-central-1'"
COMPLETE = "until millrace storage verify --repair; do sleep 0.2; done"
HEALTHY = "until millrace cluster status; do sleep 0.2; done"


def without(keys: str, config: str) -> str:
    return re.sub(rf"^({keys}) *=.*\n", "", config, flags=re.MULTILINE)


ON_A_BUCKET = CONFIG + 'election-timeout = "1s"\n'
ON_OWN_DISKS = without("store", ON_A_BUCKET) + 'express = "disk://1,disk://2,disk://3"\n'
STANDALONE = without(r"cluster[\w-]*|peers|forward-addr|node-id|zone", CONFIG)


class Trial:
    """One runbook, on machines of its own."""

    def __init__(self, title: str | None, machines: Machines) -> None:
        self.machines = machines
        self.blocks = list(RUNBOOKS[title]) if title else []
        self.report: list[str] = []
        self.seconds = 0.0
        self.token = ""
        self.written: list[str] = []

    def install(self, config: str, names: str) -> None:
        for name in names:
            # A runbook has to set the ID of any further node.
            node = {"b": 2, "c": 3}.get(name, 1)
            self.machines.install(name, config.replace("node-id = 1", f"node-id = {node}"))

    def deploy(self, config: str, names: str = "abc") -> None:
        self.install(config, names)
        for name in names:
            self.machines.start(name)
        wait_until("node 1 serves", lambda: self.request("a", "GET", "/readyz") is not None)
        if config != STANDALONE:
            self.machines.shell("a", HEALTHY)
        self.token = self.machines.shell("a", "millrace token issue admin").strip()
        basin = {"config": {"create_stream_on_append": True}}
        wait_until("the basin exists", lambda: self.request("a", "PUT", f"/v1/basins/{BASIN}", basin))
        self.append()

    def follow(self) -> None:
        """Runs the runbook's next block."""
        for step in self.blocks.pop(0):
            began = time.monotonic()
            for name in step.machines:
                self.machines.shell(name, step.code)
            took = time.monotonic() - began
            self.seconds += took
            self.report.append(f"  {took:5.1f} s  on {', '.join(step.machines)}:")
            self.report += [f"           {line}" for line in step.code.splitlines()]

    def request(self, name: str, method: str, path: str, body: object = None) -> Any:
        """The JSON of a response, or None after a temporary failure."""
        headers = {"authorization": f"Bearer {self.token}", "s2-basin": BASIN, "content-type": "application/json"}
        with closing(http.client.HTTPConnection(address(name), self.machines.ports[8080], HANG_SECONDS)) as node:
            try:
                node.request(method, path, None if body is None else json.dumps(body), headers)
                response = node.getresponse()
                text = response.read().decode()
            except ConnectionError:
                return None
        if response.status >= 500:
            return None
        # With match_seq_num, 412 is the answer to a repeated append. The next read shows what was stored.
        assert response.status < 300 or response.status == 412, f"{method} {path} on {name}: {response.status} {text}"
        return json.loads(text) if text.startswith("{") else {}

    def append(self) -> None:
        """Appends a record through each running node."""
        for name in self.machines.nodes:
            record = f"record {len(self.written)} through {name}"
            batch = {"records": [{"body": record}], "match_seq_num": len(self.written)}
            wait_until(f"{name} appends", partial(self.request, name, "POST", RECORDS, batch))
            self.written.append(record)

    def read(self, name: str) -> list[str]:
        records: list[str] = []

        def has_read_all() -> bool:
            tail = self.request(name, "GET", f"{RECORDS}/tail")
            if tail and len(records) < tail["tail"]["seq_num"]:
                batch = self.request(name, "GET", f"{RECORDS}?seq_num={len(records)}")
                records.extend(record["body"] for record in (batch["records"] if batch else []))
            return bool(tail) and len(records) >= tail["tail"]["seq_num"]

        wait_until(f"{name} has returned all records", has_read_all)
        return records

    def check(self, voters: dict[int, str]) -> None:
        """The cluster has exactly these members, it has lost nothing, and appends continue."""
        nodes = json.loads(self.machines.shell("a", "millrace cluster nodes --json"))
        found = {node["node"]: (node["cluster_address"].split(":")[0], node["voter"]) for node in nodes}
        assert found == {node: (address(name), True) for node, name in voters.items()}, found
        assert self.read("a") == self.written
        self.append()
        for name in voters.values():
            assert self.read(name) == self.written, name

    def certificate(self, name: str, directory: str) -> bytes:
        """The certificate that a node shows to an operator whose files are in this directory."""
        files = self.machines.root / directory
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(files / "ca.pem")
        context.load_cert_chain(files / "operator.pem", files / "operator.key")
        with (
            socket.create_connection((address(name), self.machines.ports[9080]), HANG_SECONDS) as plain,
            context.wrap_socket(plain, server_hostname=address(name)) as secured,
        ):
            return secured.getpeercert(binary_form=True) or b""


@contextmanager
def trial(title: str | None) -> Iterator[Trial]:
    with (
        tempfile.TemporaryDirectory(prefix="millrace-runbooks.") as directory,
        closing(Machines(Path(directory))) as machines,
    ):
        run = Trial(title, machines)
        try:
            yield run
        except Exception as error:
            error.add_note(machines.logs())
            raise
        assert not run.blocks, f"{title}: the test has not run {run.blocks}"
        if title:
            sys.stderr.write("\n".join([f"\n{title}: {run.seconds:.1f} s", *run.report, ""]))


ABC = {1: "a", 2: "b", 3: "c"}
TESTS: dict[str, Callable[[Trial], None]] = {}


def runbook(title: str) -> Callable[[Callable[[Trial], None]], Callable[[unittest.TestCase], None]]:
    def register(body: Callable[[Trial], None]) -> Callable[[unittest.TestCase], None]:
        TESTS[title] = body

        def test(_: unittest.TestCase) -> None:
            with trial(title) as run:
                body(run)

        return test

    return register


class Runbooks(unittest.TestCase):
    def test_every_runbook_is_tested(self) -> None:
        self.assertEqual(set(TESTS), set(RUNBOOKS))

    def test_a_failing_command_fails_the_runbook(self) -> None:
        with self.assertRaisesRegex(AssertionError, "status 1"), trial("Renew a certificate") as run:
            run.follow()  # There is no certificate to remove.

    def test_removing_a_node_whose_disk_is_a_zone_says_so(self) -> None:
        with trial(None) as run:
            run.deploy(ON_OWN_DISKS)
            self.assertIn("zones replace 3 disk://", run.machines.shell("a", "millrace cluster remove 3 2>&1"))

    @runbook("Restore a backup")
    @staticmethod
    def test_restore(run: Trial) -> None:
        run.deploy(ON_A_BUCKET)
        run.follow()
        for name in "abc":
            run.machines.kill(name)
        run.machines.shell(OPERATOR, "rm -r buckets/my-bucket")
        for _ in range(3):
            run.follow()
        run.check(ABC)

    @runbook("Lost majority")
    @staticmethod
    def test_lost_majority(run: Trial) -> None:
        run.deploy(ON_A_BUCKET)
        run.install(ON_A_BUCKET, "de")
        # So that the survivor has all metadata, however slow it is.
        run.machines.shell("a", HEALTHY)
        for name in "bc":
            run.machines.kill(name)
        run.follow()
        run.follow()
        run.check({1: "a"})
        run.follow()
        run.check({1: "a", 4: "d", 5: "e"})

    @runbook("Lost majority on the nodes' own disks")
    @staticmethod
    def test_lost_majority_on_own_disks(run: Trial) -> None:
        run.deploy(ON_OWN_DISKS)
        run.install(ON_OWN_DISKS, "de")
        # Only the survivor's copies are promised. A backup flushes all records, and a repair completes the copies.
        run.machines.shell("a", f"millrace backup create --to {BACKUPS}; {COMPLETE}; {HEALTHY}")
        for name in "bc":
            run.machines.kill(name)
        run.follow()
        run.follow()
        run.check({1: "a", 4: "d", 5: "e"})

    @runbook("Lost disk")
    @staticmethod
    def test_lost_disk(run: Trial) -> None:
        run.deploy(ON_OWN_DISKS)
        run.install(ON_OWN_DISKS, "d")
        run.machines.kill("c")
        run.machines.shell("c", "rm -r /var/lib/millrace")
        for _ in range(3):
            run.follow()
        run.check({1: "a", 2: "b", 4: "d"})
        # The new disk counts: with it, another one may fail.
        run.machines.kill("b")
        assert run.read("d") == run.written

    @runbook("Renew a certificate")
    @staticmethod
    def test_renew_certificate(run: Trial) -> None:
        run.deploy(ON_A_BUCKET)
        before = run.certificate("a", "certs")
        run.follow()
        issued = ssl.PEM_cert_to_DER_cert((run.machines.root / "certs/a.pem").read_text())
        assert before != run.certificate("a", "certs") == issued
        run.check(ABC)

    @runbook("Replace the CA")
    @staticmethod
    def test_replace_ca(run: Trial) -> None:
        run.deploy(ON_A_BUCKET)
        for _ in range(3):
            run.follow()
            # This makes new connections to every node.
            run.machines.shell("a", HEALTHY)
            run.append()
        status = "millrace cluster status --cluster streams --node a.example:9080 --cluster-tls-ca new-certs/ca.pem"
        operator = "--cluster-tls-cert {0}/operator.pem --cluster-tls-key {0}/operator.key"
        run.machines.shell(OPERATOR, f"until {status} {operator.format('new-certs')}; do sleep 0.2; done")
        assert not run.machines.shell(OPERATOR, f"! {status} {operator.format('certs')}")
        run.check(ABC)

    @runbook("Change a node's address")
    @staticmethod
    def test_change_address(run: Trial) -> None:
        run.deploy(ON_OWN_DISKS)
        run.follow()
        run.append()
        run.machines.rename("c", "f")
        run.follow()
        run.check({1: "a", 2: "b", 3: "f"})
        # Its disk is still a replica store: appends need it now.
        run.machines.kill("b")
        run.append()
        assert run.read("f") == run.written

    @runbook("Grow one node to three")
    @staticmethod
    def test_grow(run: Trial) -> None:
        run.deploy(STANDALONE, "a")
        run.install(ON_A_BUCKET, "bc")
        # The lease time must be the same on all nodes.
        run.machines.shell("a", """setting 'election-timeout = "1s"'""")
        run.follow()
        run.check(ABC)
        # The others have everything that the standalone node stored.
        run.machines.kill("a")
        assert run.read("b") == run.written


def passes(name: str) -> bool:
    result = unittest.TestResult()
    Runbooks(name).run(result)
    for _, trace in result.failures + result.errors:
        sys.stderr.write(f"\nFAILED: {name}\n{trace}")
    return result.wasSuccessful()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-k", default="", metavar="TEXT", help="run only the tests whose name contains this")
    parser.add_argument("--jobs", type=int, default=3, help="tests that run at a time; they mostly wait")
    args = parser.parse_args()
    names = [name for name in unittest.TestLoader().getTestCaseNames(Runbooks) if args.k in name]
    if not names:
        parser.error(f"no test's name contains {args.k!r}")
    # The longest ones first.
    names.sort(key=lambda name: "majority" not in name)
    # Unwind on SIGTERM too, so that no node outlives its test. The workers inherit this.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with multiprocessing.get_context("fork").Pool(args.jobs) as pool:
        results = pool.map(passes, names, chunksize=1)
        pool.close()
        pool.join()
    # In the form that .ci/run counts.
    print(f"test result: {results.count(True)} passed; {results.count(False)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
