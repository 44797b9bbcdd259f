"""A Kubernetes cluster of three machines, with its files in the current directory. Start it only in the sandbox."""

import base64
import json
import os
import secrets
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[3]
# The address of the control plane and DNS on the machines' bridge.
HOST = "10.200.0.1"
SERVER = f"https://{HOST}:6443"
TOKEN = secrets.token_hex()
MACHINES = ["machine-1", "machine-2", "machine-3"]
# The cluster's servers have self-signed certificates.
UNVERIFIED = ssl._create_unverified_context()
# Caches missing and outdated names for 30 seconds.
COREFILE = """. {
    kubernetes cluster.local {
        kubeconfig kubeconfig test
        ttl 30
    }
    cache 30
}"""

running: dict[str, subprocess.Popen[bytes]] = {}


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr}")
    return done.stdout


def spawn(log: str, *command: str) -> subprocess.Popen[bytes]:
    with open(f"logs/{log}.log", "ab") as file:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)


def until(what: str, check: Callable[[], Any], seconds: int = 600) -> Any:
    """Returns the first true result. An exception counts as false."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            if result := check():
                return result
        except (OSError, RuntimeError, LookupError) as error:
            result = error
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}; last result: {result}")
        time.sleep(1)


def request(path: str, method: str = "GET", body: Any = None) -> Any:
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    message = urllib.request.Request(SERVER + path, data, headers, method=method)
    try:
        return urllib.request.urlopen(message, timeout=300, context=UNVERIFIED)
    except urllib.error.HTTPError as error:
        raise RuntimeError(f"{method} {path}: {error.read().decode()}") from None


def api(path: str, method: str = "GET", body: Any = None) -> Any:
    with request(path, method, body) as response:
        return json.load(response)


def secret(namespace: str, name: str) -> dict[str, str]:
    data = api(f"/api/v1/namespaces/{namespace}/secrets/{name}")["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def endpoints(namespace: str, service: str) -> list[str]:
    subsets = api(f"/api/v1/namespaces/{namespace}/endpoints/{service}").get("subsets", [])
    return [address["ip"] for subset in subsets for address in subset.get("addresses", [])]


def boot(machine: str) -> None:
    running[machine] = spawn(machine, f"{REPOSITORY}/deploy/helm/tests/machine.sh", machine[-1])


def kill(machine: str) -> None:
    """Unplugs it first, so that its connections fall silent instead of closing."""
    process = running.pop(machine)
    route_services()
    run("ip", "link", "delete", machine)
    process.terminate()
    process.wait()


def route_services() -> None:
    """The tests reach Services through the kube-proxy of the oldest running machine."""
    run("ip", "route", "replace", "10.96.0.0/16", "via", HOST + next(iter(running))[-1])


def add_volumes(machine: str) -> None:
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [machine]}
    for path in Path(machine, "volumes").iterdir():
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": f"/var/lib/volumes/{path.name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        }
        api("/api/v1/persistentvolumes", "POST", {"metadata": {"name": f"{machine}-{path.name}"}, "spec": spec})


def start_control_plane() -> None:
    for name in [name for name in os.environ if name.startswith("HELM_")]:
        del os.environ[name]
    os.environ.update(KUBECONFIG=os.path.abspath("kubeconfig"), HOME=os.getcwd())
    Path("tokens").write_text(f"{TOKEN},admin,admin,system:masters\n")
    Path("Corefile").write_text(COREFILE)
    run("openssl", "genrsa", "-out", "accounts.key", "2048")
    run("kubectl", "config", "set-cluster", "test", f"--server={SERVER}", "--insecure-skip-tls-verify")
    run("kubectl", "config", "set-credentials", "admin", f"--token={TOKEN}")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=admin")
    run("kubectl", "config", "use-context", "test")
    server = f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=certificates --token-auth-file=tokens
        --bind-address={HOST} --advertise-address={HOST} --service-cluster-ip-range=10.96.0.0/16
        --service-account-issuer=test --service-account-key-file=accounts.key
        --service-account-signing-key-file=accounts.key --kubelet-preferred-address-types=InternalIP
        --enable-aggregator-routing=true --feature-gates=PodTopologyLabelsAdmission=true"""
    spawn("etcd", "etcd", "--data-dir=/run/etcd")
    spawn("apiserver", *server.split())
    until("the API server", lambda: request("/readyz"))
    common = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
    spawn("controllers", "kube-controller-manager", *common, "--flex-volume-plugin-dir=/run/volume-plugins")
    spawn("scheduler", "kube-scheduler", *common)
    spawn("coredns", "coredns")


def start() -> None:
    s3, port = f"{REPOSITORY}/dev/scripts/s3-server.sh", os.environ["S3_PORT"]
    run(s3, "up", "s3", port)
    spawn("s3-relay", "socat", "UNIX-LISTEN:s3.sock,fork,backlog=128", f"TCP:127.0.0.1:{port},nodelay")
    run("ip", "link", "add", "machines", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{HOST}/24", "dev", "machines")
    start_control_plane()
    for machine in MACHINES:
        boot(machine)
        run("ip", "route", "add", f"10.244.{machine[-1]}.0/24", "via", HOST + machine[-1])
    route_services()
    until("the machines", lambda: len(api("/api/v1/nodes")["items"]) == len(MACHINES))
    run("kubectl", "wait", "--for=condition=Ready", "--timeout=10m", "nodes", "--all")
    default = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    local = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
    api("/apis/storage.k8s.io/v1/storageclasses", "POST", {"metadata": default, **local})
    for machine in MACHINES:
        add_volumes(machine)
    run(s3, "wait", "s3")
