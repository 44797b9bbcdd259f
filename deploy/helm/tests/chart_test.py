"""Tests of the Helm chart. Run them with `make chart`.

The API server, controllers and scheduler are real, and enforce restricted Pod Security. kubelet.py runs the pods.
"""

import json
import re
import time
import unittest
from pathlib import Path
from typing import Any

import kube
from adapter import external_metrics, samples
from kube import api, run, until
from kubelet import Kubelet, secret
from release import CHART, Release

kubelet: Kubelet


def setUpModule() -> None:
    global kubelet
    kube.start()
    kubelet = Kubelet()


def bucket(prefix: str) -> str:
    return f"s3://test/{prefix}?endpoint=http://127.0.0.1:8333&region=us-east-1"


class Case(unittest.TestCase):
    def tearDown(self) -> None:
        self.assertEqual(kubelet.faults, [])

    def install(self, release: Release, pods: int, token: str = "millrace-root-token") -> None:
        release.apply()
        release.wait(pods)
        release.log_in(token)
        release.check()

    def upgrade(self, release: Release, **changes: Any) -> None:
        """Replaces every pod under writes."""
        before, nodes = release.pods(), release.values.get("nodes", 1)
        with release.writing() as ready:
            release.apply(settings={"cache-bytes": 16 << 20}, **changes)
            release.wait(len(before))
        self.assertEqual(min(ready), nodes - 1)
        self.assertFalse(set(before.values()) & set(release.pods().values()))
        release.check()

    def refused(self, release: Release, message: str, **changes: Any) -> None:
        with self.assertRaisesRegex(RuntimeError, message):
            release.apply(**changes)

    def healthy(self, release: Release) -> None:
        until("a healthy cluster", lambda: release.operate("cluster status"))
        release.operate("cluster check")


class Values(Case):
    def test_bad_values_are_refused(self) -> None:
        for values, message in {
            "image.repository=": "image.repository is required",
            "image.repository=millrace:1": "put it in image.tag",
            "nodes=3,cluster.tls.enabled=null": "missing property 'enabled'",
            "metadata=null": "missing property 'metadata'",
            "persistence.size=1.2.3Gi": "/persistence/size",
            "env[0].name=A,env[0].value=1": "/env/0/value",
            "env[0].name=MILLRACE_LEASE_TTL": "from env to settings",
            "settings.root-token=x": "manages the setting root-token",
            "store=http://key:secret@b": 'got "http://b"',
            "restore.at=1": "/restore",
            "nodes=2": "/nodes",
            "replicas=3": "replicas",
            "store=file:///data": "store must be",
            "metadata=store": "requires store",
            "metadata=store,store=s3://b,nodes=3": "requires nodes=1",
            "frontends.enabled=true": "require a cluster",
            "frontends.minReplicas=7": "must not exceed",
            "workers.enabled=true": "workers require a cluster",
            "workers.minReplicas=11": "must not exceed workers.maxReplicas",
            "workers.minReplicas=0": "does not scale to zero",
            "workers.autoscaler=keda": "require each other",
            "workers.prometheusUrl=http://p": "require each other",
            "workers.autoscaler=vpa": "/workers/autoscaler",
            "workers.settings.channels=0": "must be at least 1",
            "workers.settings.tasks=sweep": "only nodes run it",
            "env[0].name=MILLRACE_TASKS": "adapts it to each role",
            "workers.settings.role=node": "manages the setting role",
            "workers.settings.lease-ttl=9s": "same in all pods",
            "nodes=3,workers.enabled=true,settings.balance=advise": "require settings.balance=on",
            "caches.enabled=true,store=s3://b": "caches require a cluster",
            "nodes=3,caches.enabled=true": "caches require store",
            "nodes=3,caches.enabled=true,store=s3://b,caches.resources.limits=null": "half of its machine",
            "caches.settings.linger=1ms": "does not apply to a cache",
            "nodes=3,cluster.nodeIds={1,2}": "one ID for each",
            "auth.enabled=false,auth.existingSecret=s": "requires auth.enabled",
            "cluster.tls.enabled=false,cluster.tls.existingSecret=s": "requires cluster.tls.enabled",
            "nodes=3,settings.express=x": "settings.express requires store",
            "settings.data-dir=/tmp": "manages the setting data-dir",
            "env[0].name=MILLRACE_NODE_ID": "manages the setting node-id",
            "prometheusRule.enabled=true": "requires serviceMonitor.enabled",
            "grafanaDashboard.labels.a=1": "/grafanaDashboard/labels/a",
        }.items():
            with self.subTest(values), self.assertRaisesRegex(RuntimeError, message):
                run("helm", "template", CHART, "--set", f"image.repository=millrace,{values}")

    def test_each_role_gets_its_settings(self) -> None:
        def rendered(template: str, values: str) -> str:
            common = "image.repository=millrace,nodes=3,store=s3://b,workers.enabled=true,caches.enabled=true"
            common += f",frontends.enabled=true,{values}"
            return run("helm", "template", "m", CHART, "-s", f"templates/{template}.yaml", "--set", common)

        values = r"settings.channels=0,settings.log=warn,settings.tasks=gc\,sweep,settings.cache-bytes=1MiB"
        values += ",workers.settings.log=info,caches.settings.cache-bytes=2GiB"
        for template, flags in {
            "nodes": ["cache-bytes=1MiB", "channels=0", "log=warn", "tasks=gc,sweep"],
            "frontends": ["cache-bytes=1MiB", "log=warn"],
            "workers": ["cache-bytes=1MiB", "log=info", "tasks=gc"],
            "caches": ["cache-bytes=2GiB", "log=warn"],
        }.items():
            self.assertEqual(re.findall(r'- "--(.*)"', rendered(template, values)), flags)

        keda = rendered("workers", "workers.autoscaler=keda,workers.prometheusUrl=http://p,workers.minReplicas=0")
        self.assertEqual(re.findall(r"^kind: (.*)", keda, re.MULTILINE), ["StatefulSet", "ScaledObject"])
        self.assertIn(r"max(millrace_workers_wanted{namespace=\"default\",job=\"m-millrace\"})", keda)
        self.assertNotIn("replicas:", keda)
        fixed = rendered("workers", "workers.autoscaler=none,workers.minReplicas=0")
        self.assertEqual(re.findall(r"^kind: (.*)", fixed, re.MULTILINE), ["StatefulSet"])
        self.assertIn("replicas: 0", fixed)


class Standalone(Case):
    def test_on_a_volume(self) -> None:
        release = Release(kubelet, "volume")
        self.install(release, 1)
        self.upgrade(release)
        release.token = release.operate("token issue app --basins =chart-test").strip()
        release.check()
        release.uninstall()
        self.refused(release, 'nodes from "standalone" to "cluster"', nodes=3)
        self.refused(release, 'store from "none" to "bucket"', store=bucket("volume"))
        self.install(release, 1)
        release.uninstall()

    def test_on_a_bucket_alone(self) -> None:
        release = Release(kubelet, "alone", store=bucket("alone"), metadata="store")
        self.install(release, 1)
        self.assertEqual(release.kubectl("get", "pvc", "-o", "name"), "")
        self.upgrade(release)
        release.token = release.operate("token issue app --basins =chart-test").strip()
        (pod,) = release.pods().values()
        pod.kill()
        release.kubectl("delete", "pod", pod.name)
        release.wait(1)
        release.check()
        self.refused(release, 'metadata from "store" to "disk"', metadata="disk")
        release.uninstall()

    def test_on_a_volume_and_a_bucket_with_client_tls_and_a_monitor(self) -> None:
        # The Prometheus Operator's definitions, without their schemas.
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        for kind in ("ServiceMonitor", "PrometheusRule"):
            plural = f"{kind.lower()}s"
            spec = {
                "group": "monitoring.coreos.com",
                "scope": "Namespaced",
                "names": {"plural": plural, "kind": kind},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            }
            definition = {"metadata": {"name": f"{plural}.monitoring.coreos.com"}, "spec": spec}
            api("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "POST", definition)
        values: dict[str, Any] = {"tls": {"existingSecret": "tls"}, "ipv6": True}
        values |= {name: {"enabled": True} for name in ("serviceMonitor", "prometheusRule", "grafanaDashboard")}
        release = Release(kubelet, "tls", store=bucket("tls"), **values)
        release.add_secret("tls", **certificate("millrace.tls.svc"))
        self.install(release, 1)
        self.upgrade(release)
        monitor = json.loads(release.kubectl("get", "servicemonitor/millrace", "-o", "json"))["spec"]
        labels = ",".join(f"{key}={value}" for key, value in monitor["selector"]["matchLabels"].items())
        ports = release.kubectl("get", "services", "-l", labels, "-o", "jsonpath={..ports[*].name}")
        self.assertEqual(ports, monitor["endpoints"][0]["port"])
        self.assertEqual(monitor["selector"]["matchLabels"][monitor["jobLabel"]], "millrace")

        # Every alert selects this release alone.
        groups = json.loads(release.kubectl("get", "prometheusrule/millrace", "-o", "json"))["spec"]["groups"]
        rules = [rule for group in groups for rule in group["rules"]]
        self.assertEqual(len(rules), Path(CHART, "files/millrace.rules.yaml").read_text().count("- alert:"))
        for rule in rules:
            self.assertEqual(rule["expr"].count("{"), rule["expr"].count('{namespace="tls",job="millrace"'), rule)
        (dashboard,) = json.loads(release.kubectl("get", "configmap", "-l", "grafana_dashboard", "-o", "json"))["items"]
        self.assertEqual(dashboard["data"], {"millrace.json": Path(CHART, "files/millrace.json").read_text()})
        release.uninstall()


class Cluster(Case):
    def test_on_own_disks(self) -> None:
        release = Release(kubelet, "disks", nodes=3, frontends={"enabled": True, "minReplicas": 1})
        self.install(release, 4)
        self.healthy(release)
        nodes = json.loads(release.operate("cluster nodes --json"))
        self.assertEqual(sorted(node["zone"] for node in nodes if node["voter"]), ["a", "b", "c"])

        # The upgrade also renews the certificate, so old and new ones meet.
        old = secret("disks", "millrace-cluster-tls-1")
        self.upgrade(release, cluster={"tls": {"serial": 2}})
        new = secret("disks", "millrace-cluster-tls-2")
        self.assertEqual((old["ca.crt"] == new["ca.crt"], old["tls.key"] == new["tls.key"]), (True, False))
        self.healthy(release)
        release.operate("cluster upgrade finalize")
        self.refused(release, "cluster.tls.enabled from", cluster={"tls": {"enabled": False}})
        self.refused(release, "more than one of cluster.nodeIds", cluster={"nodeIds": [4, 5, 3]})

        # A tool that renders without `lookup` cannot replace the secrets.
        rendered = run("helm", "template", "millrace", CHART, "-f", "values.json", "-s", "templates/secrets.yaml")
        Path("secrets.yaml").write_text(rendered)
        with self.assertRaisesRegex(RuntimeError, "immutable"):
            release.kubectl("replace", "-f", "secrets.yaml")

        # After a reinstall, the first node waits for a quorum: live, but not ready.
        release.uninstall()
        kubelet.held = {"millrace-1", "millrace-2"}
        release.apply()
        until("the first node", lambda: release.pods()["millrace-0"].live)
        time.sleep(20)
        self.assertEqual(release.addresses(), [])
        kubelet.held = set()
        release.wait(4)
        release.check()
        release.uninstall()

    def test_on_a_bucket_with_existing_secrets(self) -> None:
        values: dict[str, Any] = {"auth": {"existingSecret": "token"}, "cluster": {"tls": {"existingSecret": "nodes"}}}
        frontends = {"enabled": True, "minReplicas": 1}
        release = Release(kubelet, "bucket", nodes=3, store=bucket("bucket"), frontends=frontends, **values)
        release.add_secret("token", **{"root-token": "a-root-token-of-at-least-32-characters"})
        release.add_secret("nodes", **certificate("*.millrace-peers.bucket.svc.cluster.local"))
        self.install(release, 4, "token")
        template = ["helm", "template", CHART, "-f", "values.json"]
        self.assertEqual(run(*template), run(*template))
        self.upgrade(release)

        # The autoscaler adds a frontend, and a killed one comes back under its name.
        release.apply(frontends=frontends | {"minReplicas": 2})
        release.wait(5)
        release.pods()["millrace-frontend-0"].kill()
        release.kubectl("delete", "pod", "millrace-frontend-0")
        release.wait(5)
        release.check()
        self.healthy(release)

        # While one node is down, neither an eviction nor an upgrade stops another.
        def evict(pod: str) -> Any:
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
            return api(f"/api/v1/namespaces/bucket/pods/{pod}/eviction", "POST", eviction)

        kubelet.held = {"millrace-0"}
        evict("millrace-0")
        until("the node to stop", lambda: "millrace-0" not in release.pods())
        with self.assertRaisesRegex(RuntimeError, "disruption budget"):
            evict("millrace-1")
        self.refused(release, "would interrupt the quorum", settings={})
        release.check()
        release.uninstall()
        kubelet.held = set()

    def test_workers_follow_the_load_beside_caches(self) -> None:
        # One client is a high load. Caches must be spared the settings that they would refuse.
        settings = {"channel-load": "64KiB", "scale-down-after": "6s", "flush-interval": "1s", "recent-bytes": 0}
        settings["channels"] = 0
        values: dict[str, Any] = {"workers": {"enabled": True, "maxReplicas": 2}, "caches": {"enabled": True}}
        values["env"] = [{"name": "MILLRACE_LINGER", "value": "10ms"}]
        release = Release(kubelet, "elastic", nodes=3, store=bucket("elastic"), settings=settings, **values)

        def caches() -> list[Any]:
            listed = json.loads(release.operate("cluster status --json"))["caches"]
            return [cache for cache in listed if cache["in_use"]]

        def served() -> float:
            release.check()
            ips = [pod.ip for pod in release.pods().values() if pod.role == "cache"]
            return sum(value for ip in ips for value in samples(ip, "millrace_cache_zone_served_bytes_total"))

        def has_grown() -> bool:
            # A single stream never needs more than one node.
            release.call("streams/other/records", {"records": [{"body": "load"}]})
            return release.pods()["millrace-worker-1"].ready

        self.install(release, 7)
        self.assertEqual(sorted(cache["zone"] for cache in caches()), ["a", "b", "c"])
        with external_metrics():
            with release.writing():
                until("a second worker", has_grown)
                worker = release.pods()["millrace-worker-1"]
                until("its channel", lambda: sum(samples(worker.ip, "millrace_channels_owned")))
            until("the second worker to stop", lambda: "millrace-worker-1" not in release.pods())
        until("reads through a cache", served)

        # Killed ones come back under their names, with new numbers.
        with release.writing():
            for name in ["millrace-worker-0", "millrace-cache-0"]:
                release.pods()[name].kill()
                release.kubectl("delete", "pod", name)
            release.wait(7)
        until("three caches", lambda: len(caches()) == 3)
        release.check()
        self.healthy(release)
        release.uninstall()

    def test_replacing_a_lost_volume_and_growing(self) -> None:
        """The procedures of docs/operate/kubernetes.md, without TLS between nodes."""

        def address(pod: int) -> str:
            return f"millrace-{pod}.millrace-peers.lost.svc.cluster.local:9080"

        cluster = {"tls": {"enabled": False}}
        release = Release(kubelet, "lost", nodes=3, cluster=cluster)
        self.install(release, 3)
        self.healthy(release)
        kubelet.held = {"millrace-1"}
        release.pods()["millrace-1"].kill()
        until("the removal", lambda: release.operate("cluster remove 2"))
        release.apply(cluster=cluster | {"nodeIds": [1, 4, 3]})
        release.kubectl("delete", "pvc/data-millrace-1", "pod/millrace-1")
        kubelet.held = set()
        until("the new node", lambda: release.pods()["millrace-1"].live)
        release.operate(f"cluster add 4 {address(1)} --promote")
        release.operate("cluster zones replace 2 disk://4")
        self.healthy(release)
        release.check()

        release.apply(nodes=5, cluster=cluster | {"nodeIds": [1, 4, 3, 5, 6]})
        until("the new nodes", lambda: release.pods()["millrace-3"].live and release.pods()["millrace-4"].live)
        for pod, node in [(3, 5), (4, 6)]:
            release.operate(f"cluster add {node} {address(pod)} --promote")
        release.wait(5)
        self.healthy(release)
        release.check()
        self.refused(release, "nodes from 5 to 3", nodes=3, cluster=cluster | {"nodeIds": [1, 4, 3]})
        release.uninstall()


class Restore(Case):
    def test_into_each_shape(self) -> None:
        source = Release(kubelet, "source")
        self.install(source, 1)
        create = f"backup create --json --to {bucket('backups')}"
        restore = {"from": bucket("backups"), "args": ["--at", json.loads(source.operate(create))["id"]]}
        records = source.acknowledged
        source.append()
        source.operate(create)
        self.refused(source, "would stop this release", restore=restore)
        source.uninstall()
        self.refused(source, "requires new volumes", restore=restore)

        for shape, pods, values in [
            ("volume", 1, {"settings": {"cache-bytes": "16MiB"}}),
            ("alone", 1, {"store": bucket("restored-alone"), "metadata": "store"}),
            ("bucket", 4, {"store": bucket("restored"), "nodes": 3, "frontends": {"enabled": True, "minReplicas": 1}}),
            ("disks", 3, {"nodes": 3}),
        ]:
            release = Release(kubelet, f"restored-{shape}", **values)
            if shape == "volume":
                release.apply(restore={"from": bucket("no-backups")})
                release.kubectl("wait", "--for=jsonpath={.status.failed}", "--timeout=5m", "job/millrace-restore")
                self.refused(release, "has not succeeded", restore={})
                release.kubectl("delete", "job/millrace-restore")
            release.apply(restore=restore)
            release.kubectl("wait", "--for=condition=complete", "--timeout=2m", "job/millrace-restore")
            self.assertEqual(release.kubectl("get", "statefulsets,deployments", "-o", "name"), "")
            run("helm", "upgrade", "millrace", CHART, "-n", release.namespace, "--reuse-values", "--set=restore.from=")
            if "nodes" in values:
                self.add_nodes(release)
            release.wait(pods)

            # The release's root token replaces the backup's.
            release.log_in()
            release.acknowledged = records
            release.check()
            release.token = source.token
            with self.assertRaisesRegex(OSError, "401"):
                release.call("basins")
            self.refused(release, "would stop this release", restore=restore)
            release.uninstall()

    def add_nodes(self, release: Release) -> None:
        until("the nodes", lambda: all(release.pods()[f"millrace-{pod}"].live for pod in range(3)))
        until("the first node", lambda: release.operate("cluster nodes"))
        for pod in (1, 2):
            address = f"millrace-{pod}.millrace-peers.{release.namespace}.svc.cluster.local:9080"
            release.operate(f"cluster add {pod + 1} {address} --promote")
        self.healthy(release)
        until("every copy", lambda: release.operate("storage verify"))


def certificate(host: str) -> dict[str, str]:
    Path("certs/node.pem").unlink(missing_ok=True)
    run(f"{CHART}/../../cluster-certificates.sh", "certs", f"node={host}")
    files = {"ca.crt": "ca.pem", "tls.crt": "node.pem", "tls.key": "node.key"}
    return {key: Path("certs", file).read_text() for key, file in files.items()}


if __name__ == "__main__":
    unittest.main(warnings="ignore")
