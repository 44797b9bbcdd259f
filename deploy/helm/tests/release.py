"""A release of the chart in its own namespace, and a client of it."""

import http.client
import json
import random
import re
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kube import REPOSITORY, UNVERIFIED, api, endpoints, run, secret, until
from pods import Pod, current, faults

CHART = f"{REPOSITORY}/deploy/helm/millrace"
RECORDS = "streams/events/records"


def bucket(prefix: str) -> str:
    return f"s3://test/{prefix}?endpoint=http://127.0.0.1:8333&region=us-east-1"


class Release:
    def __init__(self, namespace: str, **values: Any) -> None:
        self.namespace, self.file = namespace, f"{namespace}/my-values.yaml"
        self.values = {"image": {"repository": "registry.example/millrace"}, **values}
        self.values["envFrom"] = [{"secretRef": {"name": "bucket"}}]
        Path(namespace).mkdir()
        Path(namespace, "deploy").symlink_to(REPOSITORY / "deploy")
        Path(namespace, "kubeconfig").write_text(Path("kubeconfig").read_text())
        self.shell(f"kubectl config set-context --current --namespace={namespace}")
        self.scheme = "https" if "tls" in values else "http"
        self.token = ""
        # Record N has the body N.
        self.acknowledged = 0
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        api("/api/v1/namespaces", "POST", {"metadata": {"name": namespace, "labels": labels}})
        self.add_secret("bucket", AWS_ACCESS_KEY_ID="ak", AWS_SECRET_ACCESS_KEY="sk", AWS_EC2_METADATA_DISABLED="true")

    def add_secret(self, name: str, **data: str) -> None:
        api(f"/api/v1/namespaces/{self.namespace}/secrets", "POST", {"metadata": {"name": name}, "stringData": data})

    def kubectl(self, *arguments: str) -> str:
        return run("kubectl", "-n", self.namespace, *arguments)

    def shell(self, script: str) -> str:
        """Runs commands as a user with this namespace as the default, and the values in my-values.yaml."""
        Path(self.file).write_text(json.dumps(self.values))
        return run("env", "-C", self.namespace, "KUBECONFIG=kubeconfig", "timeout", "20m", "bash", "-exc", script)

    def notes(self) -> str:
        """The commands that Helm printed."""
        return "\n".join(re.findall(r"^  (.+)", self.shell("helm get notes millrace"), re.MULTILINE))

    def manual(self, heading: str, block: int = 0, backups: str = "backups") -> str:
        """A block of commands from the manual, for this release and the test's S3 server."""
        section = (REPOSITORY / "docs/operate/kubernetes.md").read_text().split(f"# {heading}\n")[1]
        commands: str = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[block]
        if self.values.get("metadata") == "store":
            commands = commands.replace("millrace-0", "deployment/millrace")
        commands = re.sub("s3://[^']*", bucket(backups), commands)
        return commands.replace(".default.svc", f".{self.namespace}.svc")

    def apply(self, **changes: Any) -> None:
        """Installs or upgrades, without waiting."""
        Path(self.file).write_text(json.dumps(self.values | changes))
        run("helm", "upgrade", "--install", "millrace", CHART, "-n", self.namespace, "-f", self.file)
        self.values |= changes

    def wait(self, pods: int) -> None:
        """Waits until so many pods run the current templates and are ready."""

        def done() -> bool:
            assert not faults, faults
            for kind in ["statefulsets", "deployments"]:
                for item in api(f"/apis/apps/v1/namespaces/{self.namespace}/{kind}")["items"]:
                    status, wanted = item["status"], item["spec"]["replicas"]
                    counts = {status["replicas"], status["updatedReplicas"], status["readyReplicas"]}
                    if status["observedGeneration"] != item["metadata"]["generation"] or counts != {wanted}:
                        return False
            running = self.pods().values()
            serving = {pod.ip for pod in running if pod.role != "cache"}
            return [pod.ready for pod in running] == [True] * pods and set(self.addresses()) == serving

        until(f"{pods} ready pods", done)

    def uninstall(self) -> None:
        run("helm", "uninstall", "millrace", "-n", self.namespace)
        until("the pods to end", lambda: not self.pods())

    def pods(self) -> dict[str, Pod]:
        return {pod.name: pod for pod in list(current.values()) if pod.namespace == self.namespace}

    def addresses(self) -> list[str]:
        return endpoints(self.namespace, "millrace")

    def operate(self, command: str) -> str:
        return self.kubectl("exec", min(self.pods()), "--", "millrace", *command.split())

    def open(
        self, path: str, body: Any = None, *, ip: str = "", method: str | None = None, timeout: int = 90, **headers: str
    ) -> Any:
        headers |= {
            "authorization": f"Bearer {self.token}",
            "s2-basin": "chart-test",
            "content-type": "application/json",
        }
        url = f"{self.scheme}://{ip or random.choice(self.addresses())}:8080/v1/{path}"
        request = urllib.request.Request(
            url, None if body is None else json.dumps(body).encode(), headers, method=method
        )
        return urllib.request.urlopen(request, timeout=timeout, context=UNVERIFIED)

    def call(self, path: str, body: Any = None, **options: Any) -> Any:
        with self.open(path, body, **options) as response:
            return json.load(response)

    def log_in(self, name: str = "millrace-root-token") -> None:
        """Checks that a token is required, and creates the basin with the root token."""
        self.token = "not-a-token"
        try:
            self.call("basins")
        except urllib.error.HTTPError as error:
            assert error.code == 401, error
        else:
            raise AssertionError("a wrong token was accepted")
        self.token = secret(self.namespace, name)["root-token"]
        self.call("basins/chart-test", {"config": {"create_stream_on_append": True}}, method="PUT")

    def append(self, **options: Any) -> None:
        number = self.acknowledged
        self.call(RECORDS, {"records": [{"body": str(number)}], "match_seq_num": number}, **options)
        self.acknowledged += 1

    def check(self) -> None:
        """Appends, follows and reads everything, through every endpoint of the Service."""
        for ip in self.addresses():
            self.append(ip=ip)
            with self.open(f"{RECORDS}?seq_num={self.acknowledged}", ip=ip, accept="text/event-stream") as events:
                self.append()
                batch = next(json.loads(line[5:]) for line in events if b'"records"' in line)
                assert [record["body"] for record in batch["records"]] == [str(self.acknowledged - 1)], batch
            bodies: list[str] = []
            while len(bodies) < self.call(f"{RECORDS}/tail", ip=ip)["tail"]["seq_num"]:
                bodies += [record["body"] for record in self.call(f"{RECORDS}?seq_num={len(bodies)}", ip=ip)["records"]]
            assert bodies == [str(number) for number in range(self.acknowledged)], bodies

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Appends through the Service in the background."""
        stop, retried, lost = threading.Event(), [], []
        service = self.kubectl("get", "service/millrace", "-o", "jsonpath={.spec.clusterIP}")

        def write() -> None:
            in_doubt = False
            while in_doubt or not stop.wait(0.05):
                try:
                    self.append(ip=service, timeout=10)
                    in_doubt = False
                except (OSError, http.client.HTTPException) as error:
                    if isinstance(error, urllib.error.HTTPError) and error.code == 412:
                        tail = json.load(error)["seq_num_mismatch"]
                        if not in_doubt or tail != self.acknowledged + 1:
                            lost.append(f"the tail is {tail} after {self.acknowledged} acknowledged records")
                            return
                        self.acknowledged, in_doubt = tail, False
                    else:
                        retried.append(str(error))
                        in_doubt = True
                        time.sleep(0.5)

        writer = threading.Thread(target=write, daemon=True)
        before = self.acknowledged
        writer.start()
        yield
        stop.set()
        writer.join(600)
        assert not lost and not writer.is_alive() and self.acknowledged > before, lost
        print(f"{self.acknowledged - before} appends, {len(retried)} retries", *set(retried), sep="; ", flush=True)
