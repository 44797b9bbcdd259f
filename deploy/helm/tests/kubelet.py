"""Stands in for the kubelets, the volume provisioner and DNS.

Runs each scheduled pod with runc as its specification says, in its own network namespace and at a new address, and
reports its readiness. Unlike a kubelet, it writes secrets and config maps only when a pod starts, and restarts nothing:
a container that exits by itself, except a Job's, or fails its liveness probe is a fault.
"""

import base64
import itertools
import json
import os
import re
import subprocess
import threading
import time
import traceback
import urllib.request
from pathlib import Path
from typing import Any

from kube import UNVERIFIED, api, run, spawn

WORK = Path.cwd()
RUNC = ("runc", f"--root={WORK}/runc")
HOSTS = WORK / "hosts"


class Pod:
    def __init__(self, pod: Any, number: int) -> None:
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        (self.container,) = self.spec["containers"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]
        self.role = self.metadata["labels"]["app.kubernetes.io/component"]
        self.api = f"/api/v1/namespaces/{self.namespace}"
        self.id, self.link, self.ip = f"{WORK.name}-{number}", f"pod{number}", f"10.244.0.{number}"
        self.dir = WORK / self.link
        self.log = f"{self.namespace}-{self.name}-{number}"
        self.deleted = threading.Event()
        self.ready = self.live = self.killed = self.ended = False

    def environment(self) -> dict[str, str]:
        env = {"PATH": "/usr/local/bin"}
        for source in self.container.get("envFrom", []):
            env |= secret(self.namespace, source["secretRef"]["name"])
        for variable in self.container["env"]:
            path = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            if path is None:
                env[variable["name"]] = expand(variable["value"], env)
            elif label := re.fullmatch(r"metadata\.labels\['(.*)'\]", path):
                env[variable["name"]] = self.metadata["labels"].get(label[1], "")
            else:
                env[variable["name"]] = self.metadata[path.removeprefix("metadata.")]
        return env

    def volume(self, name: str) -> Path:
        (volume,) = [volume for volume in self.spec["volumes"] if volume["name"] == name]
        path, files, mode = self.dir / name, {}, 0
        if source := volume.get("persistentVolumeClaim"):
            path = WORK / api(f"{self.api}/persistentvolumeclaims/{source['claimName']}")["spec"]["volumeName"]
            (path / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
        elif source := volume.get("secret"):
            files, mode = secret(self.namespace, source["secretName"]), source["defaultMode"]
        elif source := volume.get("configMap"):
            files, mode = api(f"{self.api}/configmaps/{source['name']}")["data"], source["defaultMode"]
        path.mkdir(parents=True, exist_ok=True)
        group = self.spec["securityContext"]["fsGroup"]
        os.chown(path, 0, group)
        path.chmod(0o2775)
        for file, text in files.items():
            (path / file).write_text(text)
            (path / file).chmod(mode)
        return path

    def bundle(self) -> None:
        def bind(source: Path, destination: str, read_only: bool) -> Any:
            options = ["bind", "ro" if read_only else "rw"]
            return {"type": "bind", "source": str(source), "destination": destination, "options": options}

        env, user = self.environment(), self.spec["securityContext"]
        mounts = [
            {"type": kind, "source": kind, "destination": at} for kind, at in [("proc", "/proc"), ("tmpfs", "/dev")]
        ]
        mounts.append(bind(HOSTS, "/etc/hosts", True))
        for mount in self.container["volumeMounts"]:
            mounts.append(bind(self.volume(mount["name"]), mount["mountPath"], mount.get("readOnly", False)))
        network = {"type": "network", "path": f"/run/netns/{self.link}"}
        config = {
            "ociVersion": "1.0.2",
            "root": {"path": f"{WORK}/image", "readonly": self.container["securityContext"]["readOnlyRootFilesystem"]},
            "process": {
                "args": ["millrace", *(expand(argument, env) for argument in self.container["args"])],
                "env": [f"{name}={value}" for name, value in env.items()],
                "cwd": "/app",
                "user": {"uid": user["runAsUser"], "gid": user["runAsGroup"], "additionalGids": [user["fsGroup"]]},
                "capabilities": {},
                "noNewPrivileges": True,
            },
            "mounts": mounts,
            "linux": {"namespaces": [{"type": "pid"}, {"type": "mount"}, network]},
        }
        (self.dir / "config.json").write_text(json.dumps(config))

    def probe(self, name: str) -> bool:
        get = self.container[name]["httpGet"]
        (port,) = [port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"]]
        try:
            url = f"{get['scheme'].lower()}://{self.ip}:{port}{get['path']}"
            urllib.request.urlopen(url, timeout=30, context=UNVERIFIED).close()
        except OSError:
            return False
        return True

    def report(self, ready: bool) -> None:
        self.ready = ready
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        conditions = [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}]
        status = {"phase": "Running", "podIP": self.ip, "podIPs": [{"ip": self.ip}], "conditions": conditions}
        api(f"{self.api}/pods/{self.name}/status", "PATCH", {"status": status})

    def exec(self, *arguments: str) -> str:
        return run(*RUNC, "exec", self.id, "millrace", *arguments)

    def kill(self) -> None:
        self.killed = True
        run(*RUNC, "kill", self.id, "KILL")

    def run(self) -> None:
        self.bundle()
        for command in [
            f"netns add {self.link}",
            f"link add {self.link} master pods up type veth peer name eth0 netns {self.link}",
            f"-n {self.link} address add {self.ip}/16 dev eth0",
            f"-n {self.link} link set eth0 up",
            f"-n {self.link} link set lo up",
        ]:
            run("ip", *command.split())
        s3 = ["TCP-LISTEN:8333,bind=127.0.0.1,fork,nodelay,backlog=128", f"UNIX-CONNECT:{WORK}/s3.sock"]
        relay = spawn("relays", "ip", "netns", "exec", self.link, "socat", *s3)
        process = spawn(self.log, *RUNC, "run", f"--bundle={self.dir}", self.id)
        self.report(False)
        if self.spec["restartPolicy"] == "Never":
            phase = "Failed" if process.wait() else "Succeeded"
            api(f"{self.api}/pods/{self.name}/status", "PATCH", {"status": {"phase": phase}})
        else:
            self.serve(process)
        process.wait()
        relay.terminate()
        relay.wait()
        run("ip", "link", "delete", self.link)
        run("ip", "netns", "delete", self.link)

    def serve(self, process: subprocess.Popen[bytes]) -> None:
        first_readiness = time.monotonic() + self.container["readinessProbe"].get("initialDelaySeconds", 0)
        while not self.deleted.wait(1):
            was_live, self.live = self.live, self.probe("livenessProbe")
            assert self.killed or process.poll() is None, f"{self.log} exited with status {process.returncode}"
            assert self.killed or self.live or not was_live, f"{self.log} failed its liveness probe"
            if time.monotonic() > first_readiness and self.probe("readinessProbe") != self.ready:
                self.report(not self.ready)
        self.ready = False
        if not self.killed:
            pause = self.container.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0)
            time.sleep(pause)
            run(*RUNC, "kill", self.id, "TERM")
            status = process.wait(self.spec["terminationGracePeriodSeconds"] - pause)
            assert status == 0, f"{self.log} stopped with status {status}"


class Kubelet:
    def __init__(self) -> None:
        self.pods: dict[str, Pod] = {}
        # Names of pods that are not started yet.
        self.held: set[str] = set()
        self.faults: list[str] = []
        self.numbers = itertools.count(2)
        HOSTS.touch()
        HOSTS.chmod(0o644)
        threading.Thread(target=self.watch, daemon=True).start()

    def watch(self) -> None:
        while True:
            try:
                provision()
                publish_names()
                for pod in api("/api/v1/pods")["items"]:
                    self.see(pod)
            except Exception:
                self.faults.append(traceback.format_exc())
            time.sleep(0.5)

    def see(self, found: Any) -> None:
        metadata = found["metadata"]
        pod = self.pods.get(metadata["uid"])
        if found["status"]["phase"] in ("Succeeded", "Failed"):
            self.pods.pop(metadata["uid"], None)
        elif "deletionTimestamp" in metadata:
            if pod and not pod.ended:
                pod.deleted.set()
            elif metadata["deletionGracePeriodSeconds"]:
                api(
                    f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}?gracePeriodSeconds=0", "DELETE"
                )
                self.pods.pop(metadata["uid"], None)
        elif not pod and "nodeName" in found["spec"] and metadata["name"] not in self.held:
            pod = self.pods[metadata["uid"]] = Pod(found, next(self.numbers))
            threading.Thread(target=self.run, args=[pod], daemon=True).start()

    def run(self, pod: Pod) -> None:
        try:
            pod.run()
        except Exception:
            log = Path(f"logs/{pod.log}.log")
            self.faults.append(traceback.format_exc() + (log.read_text()[-2000:] if log.exists() else ""))
            print(self.faults[-1], flush=True)
        pod.ended = True


def expand(text: str, env: dict[str, str]) -> str:
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: env.get(found[1], found[0]) if found[1] else "$", text)


def secret(namespace: str, name: str) -> dict[str, str]:
    data = api(f"/api/v1/namespaces/{namespace}/secrets/{name}")["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def provision() -> None:
    volumes = {volume["metadata"]["name"] for volume in api("/api/v1/persistentvolumes")["items"]}
    for claim in api("/api/v1/persistentvolumeclaims")["items"]:
        name = f"volume-{claim['metadata']['uid']}"
        if name not in volumes:
            spec = {
                "capacity": claim["spec"]["resources"]["requests"],
                "accessModes": claim["spec"]["accessModes"],
                "claimRef": {key: claim["metadata"][key] for key in ["namespace", "name", "uid"]},
                "hostPath": {"path": str(WORK / name)},
            }
            api("/api/v1/persistentvolumes", "POST", {"metadata": {"name": name}, "spec": spec})


def endpoints() -> list[tuple[str, str, str | None]]:
    """SERVICE.NAMESPACE, address and host name of every endpoint that Kubernetes publishes."""
    found = []
    for item in api("/apis/discovery.k8s.io/v1/endpointslices")["items"]:
        service = f"{item['metadata']['labels']['kubernetes.io/service-name']}.{item['metadata']['namespace']}"
        ready = [endpoint for endpoint in item["endpoints"] or [] if endpoint["conditions"]["ready"]]
        found += [(service, endpoint["addresses"][0], endpoint.get("hostname")) for endpoint in ready]
    return found


def publish_names() -> None:
    text = "".join(f"{ip} {host}.{service}.svc.cluster.local\n" for service, ip, host in endpoints() if host)
    if text != HOSTS.read_text():
        HOSTS.write_text(text)
