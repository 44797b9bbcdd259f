"""The package on one host: its life cycle, and the commands of docs/operate/backup.md."""

from deployment import CONFIG, STREAM, Deployment, for_this_package
from hosts import HANG_SECONDS, PACKAGE
from page import ROOT, sections

BACKUP = sections("operate/backup.md")
# One connection for each request, and no retry. It notes each status and its seconds.
WRITER = """while [ ! -e /run/enough ]; do
    curl -s -o /dev/null -w '%{http_code} %{time_total}\\n' localhost:8080/b/my-basin/v1/stream/load --json 1
done > /run/answers"""


class Package(Deployment):
    def setUp(self) -> None:
        super().setUp()
        self.boot("a")
        self.local(f"install -D -t a/root/dist {PACKAGE} {ROOT}/deploy/systemd/millrace.service")
        self.on("a", for_this_package(*sections("start/install.md")["Debian package"]))
        self.append()

    def unit(self, *properties: str) -> str:
        return " ".join(self.on("a", f"systemctl show --value -p {name} millrace") for name in properties)

    def serves_after(self, code: str, directory: str = "/usr/bin") -> None:
        self.on("a", code)
        self.check_records()
        process = self.on("a", f"ps -o user=,args= {self.unit('MainPID')} | xargs")
        self.assertEqual(process, f"millrace {directory}/millrace server --config {CONFIG}")
        self.assertEqual(self.unit("UnitFileState"), "enabled")

    def test_reload_crash_and_reboot(self) -> None:
        self.assertEqual(self.on("a", "systemd-analyze verify --man=no millrace.service 2>&1"), "")
        modes = self.on("a", "stat -c %U:%a /var/{lib,backups}/millrace /etc/millrace/environment")
        self.assertEqual(modes.split(), ["millrace:700", "millrace:700", "root:600"])
        self.on("a", f"systemd-run --unit follower millrace read --follow {STREAM}")
        self.until("a", f"journalctl -u follower --grep {self.written[-1]}")
        pid = self.unit("MainPID")
        self.serves_after("systemctl reload millrace")
        self.until("a", f"journalctl -u millrace --grep SIGHUP && journalctl -u follower --grep {self.written[-1]}")
        self.assertEqual(self.unit("MainPID"), pid)
        self.serves_after("systemctl kill --signal KILL millrace")
        self.assertEqual(self.unit("NRestarts"), "1")
        self.power_off("a", HANG_SECONDS)
        self.boot("a")
        self.serves_after("rmdir /var/backups/millrace; systemctl try-restart millrace")

    def test_restart_and_upgrade_fail_no_request_and_a_stopped_node_stays_stopped(self) -> None:
        self.on("a", "curl -f -X PUT localhost:8080/b/my-basin/v1/stream/load --json []")
        self.on("a", "dpkg-deb --raw-extract dist/*.deb next; sed -i 's/^Version: .*/&+next/' next/DEBIAN/control")
        self.on("a", f"dpkg-deb --build -Znone next; cat > writer <<'END'\n{WRITER}\nEND")
        self.on("a", "systemd-run --unit writer bash /root/writer")
        for code in [*3 * ["systemctl restart millrace"], "apt-get install --yes ./next.deb"]:
            pid = self.unit("MainPID")
            self.serves_after(code)
            self.assertNotEqual(self.unit("MainPID"), pid)
        self.until("a", "touch /run/enough; ! systemctl is-active writer")
        answers = [line.split() for line in self.on("a", "cat /run/answers").splitlines()]
        self.assertEqual({status for status, _ in answers}, {"204"})
        self.assertEqual(len(self.client("a", "millrace read my-basin/load").split()), len(answers))
        print(f"{len(answers)} appends; the longest took {max(float(seconds) for _, seconds in answers):.2f} s")
        self.on("a", f"sed -i s/:8080/:8090/ {CONFIG}; systemctl restart millrace")
        self.until("a", "curl -f localhost:8090/health")
        refused = "status=0; curl -s localhost:{}/health || status=$?; [ $status = 7 ]"
        self.on("a", refused.format(8080))
        self.on("a", f"systemctl stop millrace; {refused.format(8090)}")
        self.assertEqual(self.unit("ActiveState"), "inactive")

    def test_upgrade_remove_and_purge(self) -> None:
        self.on("a", f"sed -i s/^#auth/auth/ {CONFIG}; echo MILLRACE_LOCATION=edited >> /etc/millrace/environment")
        self.on("a", "dpkg-deb --raw-extract dist/*.deb next; sed -i 's/^Version: .*/&+next/' next/DEBIAN/control")
        self.on("a", "dpkg-deb --build -Znone next; apt-get install --yes ./next.deb")
        # The commands in the comments of the settings file. The last one issues a token.
        self.token = self.until("a", f"sed -n 's/^#  *sudo -u/sudo -u/p' {CONFIG} | sh -e").splitlines()[-1]
        self.on("a", f"! millrace read {STREAM}")
        self.assertIn("edited", self.until("a", f"curl -f --oauth2-bearer {self.token} localhost:8080/v1/locations"))
        self.on("a", "apt-get remove --yes millrace; [ ! -e /usr/bin/millrace ]")
        self.assertEqual(self.unit("ActiveState", "Result"), "inactive success")
        self.serves_after("apt-get install --yes ./next.deb")
        self.on("a", "cp -a /etc/millrace settings; cp /usr/bin/millrace /usr/local/bin; apt-get purge --yes millrace")
        self.assertEqual(self.on("a", "find /etc -name 'millrace*'"), "")
        # An installation by hand finds the data after the purge, and then changes to the package.
        self.on("a", "cp -a settings /etc/millrace; install -m 644 dist/millrace.service /etc/systemd/system")
        self.serves_after("systemctl enable --now millrace", "/usr/local/bin")
        (change,) = sections("../CHANGELOG.md")["From `/usr/local/bin` to the Debian package"]
        self.serves_after(f"cd dist\n{for_this_package(change)}")

    def test_backup_survives_a_restart_and_a_purge_and_restores(self) -> None:
        self.on("a", *BACKUP["Take a backup"])
        saved = list(self.written)
        self.serves_after("systemctl restart millrace")
        self.serves_after("apt-get purge --yes millrace; apt-get install --yes ./dist/*.deb")
        self.written = list(saved)
        self.on("a", *BACKUP["Restore"])
        self.serves_after("systemctl start millrace")
        self.written = list(saved)
        self.client("a", f"millrace delete {STREAM}")
        self.serves_after(*BACKUP["One stream"])

    def test_backup_to_another_directory_is_refused_with_a_remedy_that_works(self) -> None:
        for directory in ("/srv/backups", "/home/backups", "/var/tmp/backups", "/tmp/backups"):
            self.assertIn("ReadWritePaths", self.operate("a", f"! millrace backup create --to file://{directory} 2>&1"))
        commands, drop_in = BACKUP["Directories"]
        # `systemctl edit` needs a terminal and an editor.
        self.on("a", f"""echo '#!/bin/sh\necho "{drop_in}" > "$1"' > /bin/editor; chmod +x /bin/editor""")
        self.serves_after(f"script --return --command 'set -e; {commands}'")
        self.on("a", BACKUP["Take a backup"][0].replace("/var/backups/millrace", "/srv/backups"))
