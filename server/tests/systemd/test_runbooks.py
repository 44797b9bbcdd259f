"""Follows each runbook, and the other procedures for a cluster."""

from collections.abc import Callable

from deployment import ABC, HEALTHY, Deployment
from hosts import HANG_SECONDS, S3
from page import OPERATOR, sections, steps

RUNBOOKS = sections("operate/runbooks.md")
UNTESTED = set(RUNBOOKS) - {""}
OWN_DISKS = 's|^store .*|express = "disk://1,disk://2,disk://3"|'
Test = Callable[["Runbooks"], None]


def runbook(title: str) -> Callable[[Test], Test]:
    UNTESTED.remove(title)

    def decorate(body: Test) -> Test:
        def test(self: "Runbooks") -> None:
            self.blocks = list(RUNBOOKS[title])
            body(self)
            self.assertEqual(self.blocks, [], "these blocks have not run")

        return test

    return decorate


class Runbooks(Deployment):
    blocks: list[str]

    def follow(self, blocks: int = 1) -> list[str]:
        return [self.operate(name, code) for _ in range(blocks) for name, code in steps(self.blocks.pop(0))]

    def wait_for_reloads(self, names: str, count: int) -> None:
        for name in names:
            self.until(name, f"[ $(journalctl -u millrace | grep -c 'reloaded the TLS certificate') -ge {count} ]")

    def test_every_runbook_is_tested_and_a_failing_command_is_noticed(self) -> None:
        self.assertEqual(UNTESTED, set())
        self.boot("a")
        self.assertRaisesRegex(AssertionError, "status 1", self.on, "a", "false | cat\ntrue")

    def test_restart_reboot_add_and_remove(self) -> None:
        self.deploy(OWN_DISKS)
        for name in "abc":
            self.operate(name, *sections("operate/upgrade.md")["Rolling restart"])
        # An upgrade also restarts a service that was masked during its installation.
        pid = self.on("a", "pidof millrace")
        self.on("a", "dpkg --install millrace_*.deb")
        self.assertNotEqual(self.on("a", "pidof millrace"), pid)
        self.install("d", OWN_DISKS)
        self.power_off("abcd")
        for name in "abcd":
            self.boot(name)
        self.assertEqual(self.on("d", "systemctl is-enabled millrace || ls -A /var/lib/millrace"), "disabled")
        self.operate(*steps(RUNBOOKS["Lost disk"][0])[0])
        self.operate("a", HEALTHY)
        self.operate("a", *sections("operate/deploy.md")["Add or remove a node"])
        self.power_off("d")
        self.check(ABC)
        self.assertIn("zones replace 3 disk://", self.operate("a", "millrace cluster remove 3 2>&1"))

    def test_a_directory_backup_is_on_the_host_that_asked_for_it(self) -> None:
        self.deploy()
        for name in "abc":
            self.assertEqual(self.on(name, "ls -A /var/backups/millrace"), "")
            self.on(name, *sections("operate/backup.md")["Take a backup"])

    @runbook("Restore a backup")
    def test_restore(self) -> None:
        self.deploy()
        self.follow()
        self.local(f"{S3}/my-bucket -X DELETE; {S3}/my-bucket -X PUT")
        # By the time that an operator arrives, systemd has given up on a node that cannot start.
        self.on("c", "systemctl stop millrace; rm -r /var/lib/millrace; systemctl start millrace")
        self.until("c", "journalctl -u millrace --grep 'repeated too quickly'")
        self.token = self.follow(3)[-1].splitlines()[-1]
        self.check(ABC)

    @runbook("Lost majority")
    def test_lost_majority_on_a_bucket(self) -> None:
        self.deploy()
        # So that the survivor has all metadata, however slow it is.
        self.operate("a", HEALTHY)
        self.power_off("bc")
        self.follow(2)
        self.check({1: "a"})
        self.install("de")
        self.follow()
        self.check({1: "a", 4: "d", 5: "e"})

    @runbook("Lost majority on the nodes' own disks")
    def test_lost_majority_on_own_disks(self) -> None:
        self.deploy(OWN_DISKS)
        self.install("de", OWN_DISKS)
        # Only the survivor's copies are promised. A backup flushes all records, and a repair completes the copies.
        self.operate("a", RUNBOOKS["Restore a backup"][0])
        self.operate("a", f"until millrace storage verify --repair; do sleep 1; done; {HEALTHY}")
        self.power_off("bc")
        self.follow(2)
        self.check({1: "a", 4: "d", 5: "e"})

    @runbook("Lost disk")
    def test_lost_disk(self) -> None:
        self.deploy(OWN_DISKS)
        self.install("d", OWN_DISKS)
        self.power_off("c")
        self.follow(3)
        self.check({1: "a", 2: "b", 4: "d"})
        # The new disk counts: with it, another one may fail.
        self.power_off("b")
        self.check_records()

    @runbook("Renew a certificate")
    def test_renew_certificate(self) -> None:
        self.deploy()
        shown = "openssl s_client -connect a.example:9080 -cert certs/operator.pem -key certs/operator.key"
        before = self.on(OPERATOR, "cat certs/a.pem")
        self.follow()
        self.wait_for_reloads("a", 1)
        self.assertNotIn(before, self.on(OPERATOR, shown))
        self.assertIn(self.on(OPERATOR, "cat certs/a.pem"), self.on(OPERATOR, shown))
        self.check(ABC)

    @runbook("Replace the CA")
    def test_replace_ca(self) -> None:
        self.deploy()
        for step in (1, 2, 3):
            self.follow()
            self.wait_for_reloads("abc", step)
            # This makes new connections to every node.
            self.operate("a", HEALTHY)
            self.append()
        status = "millrace cluster status --cluster streams --node a.example:9080 --cluster-tls-ca new-certs/ca.pem"
        status += " --cluster-tls-cert {0}/operator.pem --cluster-tls-key {0}/operator.key"
        self.until(OPERATOR, status.format("new-certs"))
        self.assertEqual(self.on(OPERATOR, f"! {status.format('certs')}"), "")
        self.check(ABC)

    @runbook("Change a node's address")
    def test_change_address(self) -> None:
        self.deploy(OWN_DISKS)
        self.follow()
        self.power_off("c", HANG_SECONDS)
        self.append()
        self.boot("f", disk="c")
        self.follow()
        self.check({1: "a", 2: "b", 3: "f"})
        # Its disk is still a replica store: appends need it now.
        self.power_off("b")
        self.check_records()

    @runbook("Grow one node to three")
    def test_grow(self) -> None:
        self.install("a", "/^(cluster|peers|forward-addr|node-id|zone)/d")
        self.operate("a", f"systemctl enable --now millrace; {HEALTHY}")
        self.token = self.operate("a", "millrace token issue admin")
        self.append()
        self.install("bc")
        self.follow()
        self.check(ABC)
        # The others have everything that the standalone node stored.
        self.power_off("a")
        self.check_records()
