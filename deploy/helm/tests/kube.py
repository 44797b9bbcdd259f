"""A Kubernetes control plane on loopback, with its files in the current directory."""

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

SERVER = "https://127.0.0.1:6443"
TOKEN = secrets.token_hex()
# Uneven on purpose: nodes that ignored zones would usually share zone a.
MACHINES = {"a1": "a", "a2": "a", "a3": "a", "a4": "a", "b1": "b", "c1": "c"}
# The servers on loopback have self-signed certificates.
UNVERIFIED = ssl._create_unverified_context()


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr}")
    return done.stdout


def spawn(log: str, *command: str) -> subprocess.Popen[bytes]:
    with open(f"logs/{log}.log", "ab") as file:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)


def until(what: str, check: Callable[[], Any], seconds: int = 300) -> Any:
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
        time.sleep(0.5)


def api(path: str, method: str = "GET", body: Any = None) -> Any:
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": kind}
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(SERVER + path, data, headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60, context=UNVERIFIED) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        raise RuntimeError(f"{method} {path}: {error.read().decode()}") from None


def start() -> None:
    """The processes end with the process namespace of dev/scripts/chart.sh."""
    for name in [name for name in os.environ if name.lower().endswith("_proxy") or name.startswith("HELM_")]:
        del os.environ[name]
    config = os.environ["KUBECONFIG"] = os.path.abspath("kubeconfig")
    Path("tokens").write_text(f"{TOKEN},admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", "accounts.key", "2048")
    run("kubectl", "config", "set-cluster", "test", f"--server={SERVER}", "--insecure-skip-tls-verify")
    run("kubectl", "config", "set-credentials", "admin", f"--token={TOKEN}")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=admin")
    run("kubectl", "config", "use-context", "test")
    run("ip", "link", "add", "pods", "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", "10.244.0.1/16", "dev", "pods")
    run("ip", "link", "set", "pods", "up")
    server = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=certificates --token-auth-file=tokens
        --bind-address=127.0.0.1 --advertise-address=10.244.0.1 --service-cluster-ip-range=10.96.0.0/16
        --service-account-issuer=test --service-account-key-file=accounts.key
        --service-account-signing-key-file=accounts.key --disable-admission-plugins=TaintNodesByCondition
        --enable-aggregator-routing=true --feature-gates=PodTopologyLabelsAdmission=true"""
    spawn("etcd", "etcd", "--data-dir=etcd")
    spawn("apiserver", *server.split())
    until("the API server", lambda: run("kubectl", "get", "--raw=/readyz"))
    common = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
    controllers = ["--controllers=*,-node-lifecycle-controller", "--pvclaimbinder-sync-period=1s"]
    spawn("controllers", "kube-controller-manager", *common, *controllers)
    spawn("scheduler", "kube-scheduler", *common)
    for name, zone in MACHINES.items():
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        status = {"capacity": {"cpu": "64", "memory": "256Gi", "pods": "100"}}
        api("/api/v1/nodes", "POST", {"metadata": {"name": name, "labels": labels}, "status": status})
