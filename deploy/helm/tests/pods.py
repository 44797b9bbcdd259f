"""The cluster's pods, as the API server reports them, and the containers that ended when they should not have."""

import json
import threading
from typing import Any

from kube import request, run, spawn


class Pod:
    def __init__(self, pod: Any) -> None:
        metadata, status = pod["metadata"], pod["status"]
        self.uid, self.name, self.namespace = metadata["uid"], metadata["name"], metadata["namespace"]
        self.role = metadata["labels"]["app.kubernetes.io/component"]
        self.machine, self.ip = pod["spec"].get("nodeName"), status.get("podIP")
        (self.container,) = status.get("containerStatuses", [{"state": {}, "restartCount": 0}])
        self.running = "running" in self.container["state"]
        conditions = {condition["type"]: condition["status"] for condition in status.get("conditions", [])}
        self.ready = conditions.get("Ready") == "True" and "deletionTimestamp" not in metadata
        # From first being ready until deletion. On a busy host, readiness can lapse in between.
        was_up = self.uid in current and current[self.uid].up
        self.up: bool = self.ready or (was_up and "deletionTimestamp" not in metadata)

    def signal(self, name: str) -> None:
        killed.add(self.uid)
        container = self.container["containerID"].removeprefix("containerd://")
        run("ctr", "-a", f"{self.machine}/containerd.sock", "-n", "k8s.io", "tasks", "kill", "-s", name, container)

    def destroy(self) -> None:
        """Deletes the pod without letting its process shut down."""
        self.signal("SIGSTOP")
        run("kubectl", "delete", "pod", "-n", self.namespace, self.name, "--grace-period=1")


# By UID.
current: dict[str, Pod] = {}
faults: dict[str, str] = {}
killed: set[str] = set()
# By namespace: the number of nodes that were up after each change.
nodes_up: dict[str, list[int]] = {}


def watch() -> None:
    version = "0"
    while True:
        for event in map(json.loads, request(f"/api/v1/pods?watch=1&timeoutSeconds=60&resourceVersion={version}")):
            pod, version = Pod(event["object"]), event["object"]["metadata"]["resourceVersion"]
            if pod.running and not (pod.uid in current and current[pod.uid].running):
                # The kubelet deletes a log with its pod.
                spawn(f"{pod.namespace}-{pod.name}", "kubectl", "logs", "-f", "-n", pod.namespace, pod.name)
            current[pod.uid] = pod
            if event["type"] == "DELETED":
                del current[pod.uid]
            nodes = [other for other in current.values() if (other.namespace, other.role) == (pod.namespace, "node")]
            nodes_up.setdefault(pod.namespace, []).append(sum(node.up for node in nodes))
            failed = pod.container["state"].get("terminated", {}).get("reason") in ("Error", "OOMKilled", "StartError")
            if (failed or pod.container["restartCount"]) and pod.uid not in killed and pod.role != "restore":
                faults.setdefault(pod.uid, f"{pod.namespace}/{pod.name}: {pod.container}")


def start() -> None:
    threading.Thread(target=watch, daemon=True).start()
