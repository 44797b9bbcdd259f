"""A real Prometheus scrapes three nodes under load. Run it with `make monitoring`.

The cluster has Express, a backup schedule, TLS and tokens, is a member of an account, and refuses some requests. The
test fails unless every query of the dashboard returns numbers, every selector in the alerts matches a series, and an
expected alert fires.
"""

import json
import math
import re
import secrets
import signal
import ssl
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from processes import Process, free_port, wait_until

DEPLOY = Path(__file__).resolve().parents[2]
RULES = DEPLOY / "prometheus/millrace.rules.yaml"
NODES = (1, 2, 3)
PATIENCE = 180
# What Grafana puts in place of the variables.
VARIABLES = {"$namespace": ".*", "$job": "millrace", "$instance": ".*", "$__rate_interval": "20s"}
EXPECTED_ALERT = "MillraceCertificateExpiresIn30Days"


class Deployment:
    def __init__(self, program: str, work: Path, stack: ExitStack) -> None:
        self.program, self.work, self.stack = program, work, stack
        self.processes: list[Process] = []
        self.token = secrets.token_hex(24)
        *ports, self.home, self.prometheus = (f"127.0.0.1:{free_port()}" for _ in range(8))
        self.http, self.peers = ports[:3], ports[3:]
        (work / "logs").mkdir()
        # Valid for 20 days, so that an alert fires.
        script = DEPLOY / "cluster-certificates.sh"
        subprocess.run(["env", "DAYS=20", script, work, "node=127.0.0.1"], check=True, stdout=subprocess.DEVNULL)
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=work / "ca.pem"))
        self.client = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)

    def start(self, name: str, *command: str) -> None:
        process = Process(name, self.work, list(command))
        process.log = self.work / f"logs/{name}.log"
        process.start()
        self.processes.append(process)
        self.stack.callback(process.kill)

    def start_nodes(self) -> None:
        (self.work / "store").mkdir()
        (self.work / "limits.toml").write_text("[basins.limited-basin]\nstreams = 1\n")
        for node, http, peer in zip(NODES, self.http, self.peers, strict=True):
            settings = {
                "node-id": node,
                "data-dir": f"node-{node}",
                "http-addr": http,
                "cluster-addr": peer,
                "channels-in-use-min": 1000,
                "peers": ",".join(f"{node}={peer}" for node, peer in zip(NODES, self.peers, strict=True)),
                "store": f"file://{self.work}/store",
                "express": "disk://1,disk://2,disk://3",
                "backup": f"file://{self.work}/backup",
                "backup-every": "10s",
                "auth": "tokens",
                "root-token": self.token,
                "limits": "limits.toml",
                "tls-cert": "node.pem",
                "tls-key": "node.key",
                "cluster-tls-ca": "ca.pem",
                "cluster-tls-cert": "node.pem",
                "cluster-tls-key": "node.key",
                "location-ca": "ca.pem",
                "flush-interval": "2s",
                "housekeeping-interval": "2s",
            }
            flags = (f"--{key}={value}" for key, value in settings.items())
            self.start(f"node-{node}", self.program, "server", *flags)
        self.until("the nodes serve", lambda: [http for http in self.http if self.request(http, "/health") != 200])

    def join_account(self) -> None:
        flags = ["--data-dir=home", f"--http-addr={self.home}", "--location=home", "--location-ca=ca.pem"]
        flags += ["--auth=tokens", f"--root-token={self.token}", "--tls-cert=node.pem", "--tls-key=node.key"]
        self.start("home", self.program, "server", *flags)
        self.until("the home serves", lambda: [] if self.request(self.home, "/health") == 200 else [self.home])

        def location(http: str, *args: str) -> str:
            connection = [f"--url=https://{http}", f"--token={self.token}", "--tls-ca=ca.pem"]
            return subprocess.check_output([self.program, "location", *args, *connection], cwd=self.work, text=True)

        code = location(self.home, "add", "local", f"https://{self.http[0]}", f"--home-url=https://{self.home}")
        location(self.http[0], "join", code.strip(), "--yes")
        location(self.home, "default", "local")

    def start_prometheus(self) -> None:
        job = {
            "job_name": "millrace",
            "scheme": "https",
            "tls_config": {"ca_file": "ca.pem"},
            "static_configs": [{"targets": self.http}],
        }
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [job],
        }
        (self.work / "prometheus.yaml").write_text(json.dumps(config))
        flags = ("--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb", f"--web.listen-address={self.prometheus}")
        self.start("prometheus", "prometheus", *flags)
        self.until("Prometheus scrapes", lambda: [] if self.query("sum(up) == 3") else ["not every node is up"])

    def start_load(self) -> None:
        for http, storage_class in zip(self.http, ("standard", "express"), strict=False):
            flags = [f"--url=https://{http}", f"--token={self.token}", "--insecure"]
            flags += [f"--storage-class={storage_class}", "--streams=4", "--rate=200", "--batch-records=5"]
            self.start(f"load-{storage_class}", self.program, "bench", "tail", *flags, "--duration=1h")

    def refuse_some(self) -> None:
        http = self.http[2]
        self.request(http, "/v1/basins", {"basin": "limited-basin"})
        self.request(http, "/v1/streams", {"stream": secrets.token_hex(4)})
        self.request(http, "/v1/basins", token="wrong")
        # Like a claim without a key, this counts as `bad_header`.
        self.request(http, "/v1/streams/queue/claim", {"count": 1}, form="unknown")

    def request(self, http: str, path: str, body: Any = None, token: str = "", form: str = "raw") -> int | None:
        """The status of the response; None if there is none."""
        headers = {
            "authorization": f"Bearer {token or self.token}",
            "content-type": "application/json",
            "s2-basin": "limited-basin",
            "s2-format": form,
        }
        request = urllib.request.Request(f"https://{http}{path}", body and json.dumps(body).encode(), headers)
        try:
            with self.client.open(request, timeout=30) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            return error.code
        except OSError:
            return None

    def ask(self, path: str, **parameters: str) -> Any:
        """The data of Prometheus's response; None while it starts."""
        url = f"http://{self.prometheus}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with self.client.open(url, timeout=30) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            if error.code != 503:
                sys.exit(f"Prometheus rejects {parameters}: {error.read().decode()}")
        except OSError:
            pass
        return None

    def query(self, expression: str) -> list[Any]:
        """The series whose values are numbers."""
        data = self.ask("query", query=expression) or {"result": []}
        return [series for series in data["result"] if math.isfinite(float(series["value"][1]))]

    def until(self, what: str, missing: Callable[[], list[str]]) -> None:
        try:
            wait_until(what, lambda: not missing(), self.processes, PATIENCE, pause=1)
        except TimeoutError:
            sys.exit("\n  ".join([f"FAILED: {what}", *missing()]))
        print(f"ok: {what}", flush=True)


def dashboard_queries() -> list[str]:
    dashboard = json.loads((DEPLOY / "grafana/millrace.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            queries.append(variable["query"].removeprefix("label_values(").rsplit(",", 1)[0])
    for name, value in VARIABLES.items():
        queries = [query.replace(name, value) for query in queries]
    return queries


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        live = Deployment(sys.argv[1], Path(sys.argv[2]), stack)
        live.start_nodes()
        live.join_account()
        live.start_prometheus()
        live.start_load()

        def without_data(queries: list[str]) -> list[str]:
            live.refuse_some()
            return [query for query in queries if not live.query(query)]

        queries = dashboard_queries()
        live.until(f"all {len(queries)} dashboard queries return data", lambda: without_data(queries))
        selectors = sorted(set(re.findall(r"\w+\{job=~[^}]*\}", RULES.read_text())))
        live.until(f"all {len(selectors)} selectors of the alerts match", lambda: without_data(selectors))
        moving = [
            f"sum(rate(millrace_{counter}[20s])) > 0"
            for counter in (
                'append_seconds_count{class="standard"}',
                'append_seconds_count{class="express"}',
                "read_bytes_total",
                "auth_refusals_total",
                "limit_refusals_total",
                "flushes_total",
                "backups_total",
            )
        ]
        live.until("the load shows in the metrics", lambda: without_data([*moving, "millrace_stored_bytes > 0"]))
        firing = f'count(ALERTS{{alertname="{EXPECTED_ALERT}",alertstate="firing"}}) == 3'
        live.until(f"{EXPECTED_ALERT} fires", lambda: without_data([firing]))

        def unhealthy() -> list[str]:
            rules = [rule for group in live.ask("rules")["groups"] for rule in group["rules"]]
            return [f"{rule['name']}: {rule.get('lastError')}" for rule in rules if rule["health"] != "ok"]

        live.until("every rule evaluates", unhealthy)


if __name__ == "__main__":
    main()
