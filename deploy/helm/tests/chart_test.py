"""Tests of the Helm chart. Run them with `make chart`.

They run the commands of the manual and of Helm's notes on real kubelets, under restricted Pod Security.
"""

import json
import re
import shutil
import time
import unittest
from pathlib import Path
from typing import Any

import kube
import pods
from adapter import external_metrics, samples
from kube import MACHINES, api, run, secret, until
from release import CHART, Release, bucket

ZONES = ["zone-1", "zone-2", "zone-3"]


def setUpModule() -> None:
    kube.start()
    pods.start()


class Case(unittest.TestCase):
    def tearDown(self) -> None:
        self.assertEqual(pods.faults, {})

    def install(self, release: Release, count: int, token: str = "millrace-root-token") -> None:
        release.apply()
        release.wait(count)
        release.log_in(token)
        release.check()

    def upgrade(self, release: Release, **changes: Any) -> None:
        """Replaces every pod under writes."""
        before, nodes = release.pods(), release.values.get("nodes", 1)
        release.values |= {"settings": {"cache-bytes": 16 << 20}, **changes}
        up = pods.nodes_up[release.namespace] = []
        with release.writing():
            release.shell(release.manual("Upgrade"))
            release.wait(len(before))
        self.assertEqual(min(up), nodes - 1)
        self.assertFalse({pod.uid for pod in before.values()} & set(pods.current))
        release.values["image"]["tag"] = "NEW"
        release.check()

    def follow_notes(self, release: Release) -> None:
        # The user leaves port-forward running in another terminal.
        background = r"\g<0> &> forward.log &\ntrap 'kill $!' EXIT\nuntil grep Forwarding forward.log; do sleep 1; done"
        self.assertIn('"body":"hello"', release.shell(re.sub(".*port-forward.*", background, release.notes())))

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
            "settings.location=eu/west": "/settings/location",
            "settings.home-grace=60": "/settings/home-grace",
            "settings.location-ca=/ca.pem": "manages the setting location-ca",
            "workers.settings.location=eu": "same in all pods",
            "locationCa.existingSecret=a,locationCa.existingConfigMap=b": "only one of",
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

        for enabled, mode in {"true": "tokens", "false": "none"}.items():
            for template, modes in {"nodes": [mode], "frontends": [mode], "workers": [mode], "caches": []}.items():
                text = rendered(template, f"auth.enabled={enabled}")
                self.assertEqual(re.findall(r"MILLRACE_AUTH, value: (\w+)", text), modes)

        for kind, source in {"Secret": r"secret:\s+secretName", "ConfigMap": r"configMap:\s+name"}.items():
            values = f"settings.location=eu,settings.home-grace=3d,locationCa.existing{kind}=ca,locationCa.key=all.pem"
            for template in ("nodes", "frontends", "workers"):
                pod = rendered(template, values)
                self.assertEqual(re.findall(r'- "--(.*)"', pod), ["home-grace=3d", "location=eu"])
                self.assertIn("MILLRACE_LOCATION_CA, value: /etc/millrace/location-ca/ca.crt", pod)
                self.assertIn("name: location-ca, mountPath: /etc/millrace/location-ca,", pod)
                self.assertRegex(pod, source + r': "ca"\s+items: \[{key: "all.pem", path: ca.crt}\]')
            self.assertNotRegex(rendered("caches", values), "location|home-grace")
        # With --reuse-values, an older release has no such value.
        self.assertNotIn("location", rendered("nodes", "locationCa=null"))

        keda = rendered("workers", "workers.autoscaler=keda,workers.prometheusUrl=http://p,workers.minReplicas=0")
        self.assertEqual(re.findall(r"^kind: (.*)", keda, re.MULTILINE), ["StatefulSet", "ScaledObject"])
        self.assertIn(r"max(millrace_workers_wanted{namespace=\"default\",job=\"m-millrace\"})", keda)
        self.assertNotIn("replicas:", keda)
        fixed = rendered("workers", "workers.autoscaler=none,workers.minReplicas=0")
        self.assertEqual(re.findall(r"^kind: (.*)", fixed, re.MULTILINE), ["StatefulSet"])
        self.assertIn("replicas: 0", fixed)


class Standalone(Case):
    def test_on_a_volume(self) -> None:
        release = Release("volume")
        # The machines already have the image.
        release.shell(re.sub("docker .*", "", release.manual("Kubernetes")))
        self.follow_notes(release)
        release.log_in()
        self.upgrade(release)
        release.shell("helm rollback millrace")
        release.wait(1)
        release.token = release.operate("token issue app --basins =chart-test").strip()
        release.check()
        release.uninstall()
        self.refused(release, 'nodes from "standalone" to "cluster"', nodes=3)
        self.refused(release, 'store from "none" to "bucket"', store=bucket("volume"))
        self.install(release, 1)
        release.uninstall()

    def test_on_a_bucket_alone(self) -> None:
        release = Release("alone", store=bucket("alone"), metadata="store")
        self.install(release, 1)
        self.follow_notes(release)
        self.assertEqual(release.kubectl("get", "pvc", "-o", "name"), "")
        self.upgrade(release)
        release.token = release.operate("token issue app --basins =chart-test").strip()
        (pod,) = release.pods().values()
        pod.destroy()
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
        release = Release("tls", store=bucket("tls"), **values)
        release.shell("deploy/cluster-certificates.sh certs node=millrace.tls.svc")
        release.shell("kubectl create secret tls tls --cert=certs/node.pem --key=certs/node.key")
        self.install(release, 1)
        self.follow_notes(release)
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
        release = Release("disks", nodes=3, frontends={"enabled": True, "minReplicas": 1})
        self.install(release, 4)
        self.healthy(release)
        nodes = json.loads(release.operate("cluster nodes --json"))
        self.assertEqual(sorted(node["zone"] for node in nodes if node["voter"]), ZONES)

        # The upgrade also renews the certificate, so old and new ones meet.
        old = secret("disks", "millrace-cluster-tls-1")
        self.upgrade(release, cluster={"tls": {"serial": 2}})
        new = secret("disks", "millrace-cluster-tls-2")
        self.assertEqual((old["ca.crt"] == new["ca.crt"], old["tls.key"] == new["tls.key"]), (True, False))
        self.healthy(release)
        self.follow_notes(release)
        self.refused(release, "cluster.tls.enabled from", cluster={"tls": {"enabled": False}})
        self.refused(release, "more than one of cluster.nodeIds", cluster={"nodeIds": [4, 5, 3]})

        # A tool that renders without `lookup` cannot replace the secrets.
        rendered = run("helm", "template", "millrace", CHART, "-f", release.file, "-s", "templates/secrets.yaml")
        Path("secrets.yaml").write_text(rendered)
        with self.assertRaisesRegex(RuntimeError, "immutable"):
            release.kubectl("replace", "-f", "secrets.yaml")

        # After a reinstall, the first node waits for a quorum: live, but not ready.
        run("kubectl", "cordon", *(release.pods()[f"millrace-{pod}"].machine for pod in (1, 2)))
        release.uninstall()
        release.apply()
        until("the first node", lambda: release.pods()["millrace-0"].running)
        # Longer than the liveness probe's six attempts.
        time.sleep(70)
        self.assertEqual(release.addresses(), [])
        run("kubectl", "uncordon", *MACHINES)
        release.wait(4)
        release.check()
        release.uninstall()

    def test_on_a_bucket_with_existing_secrets(self) -> None:
        values: dict[str, Any] = {"auth": {"existingSecret": "token"}, "cluster": {"tls": {"existingSecret": "nodes"}}}
        frontends = {"enabled": True, "minReplicas": 1}
        release = Release("bucket", nodes=3, store=bucket("bucket"), frontends=frontends, **values)
        release.shell(release.manual("Secrets"))
        self.install(release, 4, "token")
        template = ["helm", "template", CHART, "-f", release.file]
        self.assertEqual(run(*template), run(*template))
        self.upgrade(release)

        # The autoscaler adds a frontend, and the kubelet restarts a killed one.
        release.apply(frontends=frontends | {"minReplicas": 2})
        release.wait(5)
        release.pods()["millrace-frontend-0"].signal("SIGKILL")
        until("the restart", lambda: release.pods()["millrace-frontend-0"].container["restartCount"])
        release.wait(5)
        release.check()
        self.healthy(release)

        # While one node is down, neither an eviction nor an upgrade stops another.
        def evict(pod: str) -> Any:
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
            return api(f"/api/v1/namespaces/bucket/pods/{pod}/eviction", "POST", eviction)

        run("kubectl", "cordon", *MACHINES)
        evict("millrace-0")
        until("the node to stop", lambda: not release.pods()["millrace-0"].machine)
        with self.assertRaisesRegex(RuntimeError, "disruption budget"):
            evict("millrace-1")
        self.refused(release, "would interrupt the quorum", settings={})
        release.check()
        release.uninstall()
        run("kubectl", "uncordon", *MACHINES)

    def test_workers_follow_the_load_beside_caches(self) -> None:
        # One client is a high load. Caches must be spared the settings that they would refuse.
        settings = {"channel-load": "64KiB", "scale-down-after": "6s", "flush-interval": "1s", "recent-bytes": 0}
        settings["channels"] = 0
        values: dict[str, Any] = {"workers": {"enabled": True, "maxReplicas": 2}, "caches": {"enabled": True}}
        values["workers"]["resources"] = {"requests": {"cpu": "500m"}}
        values["env"] = [{"name": "MILLRACE_LINGER", "value": "10ms"}]
        release = Release("elastic", nodes=3, store=bucket("elastic"), settings=settings, **values)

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
        self.assertEqual(sorted(cache["zone"] for cache in caches()), ZONES)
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
                release.pods()[name].destroy()
            release.wait(7)
        until("three caches", lambda: len(caches()) == 3)
        release.check()
        self.healthy(release)
        release.uninstall()

    def test_losing_a_machine_and_then_its_volume(self) -> None:
        release = Release("lost", nodes=3)
        self.install(release, 3)
        self.healthy(release)

        def kill(name: str) -> str:
            pod = release.pods()[name]
            pods.killed.add(pod.uid)
            kube.kill(pod.machine)
            until("the Service to drop the pod", lambda: pod.ip not in release.addresses())
            before = release.acknowledged
            until("appends without the machine", lambda: release.acknowledged > before + 20)
            return str(pod.machine)

        with release.writing():
            leader = json.loads(release.operate("cluster status --json"))["leader"]
            kube.boot(kill(f"millrace-{leader - 1}"))
            release.wait(3)
            self.healthy(release)

            # A new machine takes the place of the dead one.
            machine = kill("millrace-1")
            run("kubectl", "delete", "node", machine)
            shutil.rmtree(machine)
            kube.boot(machine)
            release.shell(release.manual("Replace a lost volume"))
            release.wait(3)
        self.healthy(release)
        until("every copy", lambda: release.operate("storage verify"))
        release.check()
        release.uninstall()

    def test_growing_and_shrinking_without_tls(self) -> None:
        cluster = {"tls": {"enabled": False}, "spreadHosts": "preferred", "spreadZones": "required"}
        release = Release("grown", nodes=3, cluster=cluster)
        # The third node waits for the third zone.
        run("kubectl", "cordon", MACHINES[2])
        release.apply()
        until("an unscheduled pod", lambda: "topology spread constraints" in release.kubectl("get", "events"))
        run("kubectl", "uncordon", MACHINES[2])
        self.install(release, 3)

        release.apply(nodes=5)
        for pod in (3, 4):
            address = f"millrace-{pod}.millrace-peers.{release.namespace}.svc.cluster.local:9080"
            release.operate(f"cluster add {pod + 1} {address} --promote")
        release.wait(5)
        self.healthy(release)
        release.check()

        self.refused(release, "nodes from 5 to 3", nodes=3)
        for pod in (3, 4):
            release.operate(f"cluster remove {pod + 1}")
        release.kubectl("delete", "configmap/millrace-shape")
        release.values["nodes"] = 3
        self.install(release, 3)
        self.healthy(release)
        release.uninstall()
        release.kubectl("delete", "pvc,secret,configmap", "-l", "app.kubernetes.io/instance=millrace")
        self.assertNotIn("millrace", release.kubectl("get", "all,pvc,secret,configmap"))


class Restore(Case):
    def test_into_each_shape(self) -> None:
        source = Release("source")
        self.install(source, 1)
        create = f"backup create --json --to {bucket('backups')}"
        first = json.loads(source.operate(create))["id"]
        restore = {"from": bucket("backups"), "tokens": "revoke", "args": ["--at", first]}
        records = source.acknowledged
        source.append()
        source.operate(create)
        self.refused(source, "would stop this release", restore=restore)
        source.uninstall()
        self.refused(source, "requires new volumes", restore=restore)

        for shape, count, values in [
            ("volume", 1, {"settings": {"cache-bytes": "16MiB"}}),
            ("alone", 1, {"store": bucket("restored-alone"), "metadata": "store"}),
            ("bucket", 4, {"store": bucket("restored"), "nodes": 3, "frontends": {"enabled": True, "minReplicas": 1}}),
            ("disks", 3, {"nodes": 3}),
        ]:
            release = Release(f"restored-{shape}", **values)
            if shape == "volume":
                release.apply(restore={"from": bucket("no-backups")})
                release.kubectl("wait", "--for=jsonpath={.status.failed}", "--timeout=5m", "job/millrace-restore")
                self.refused(release, "has not succeeded", restore={})
                release.kubectl("delete", "job/millrace-restore")
                release.apply(restore=restore)
                self.assertIn(restore["args"][1], release.shell(release.notes()))
                release.kubectl("wait", "--for=condition=complete", "--timeout=10m", "job/millrace-restore")
                self.assertEqual(release.kubectl("get", "statefulsets,deployments", "-o", "name"), "")
                release.apply(restore={})
            else:
                release.values["restore"] = {"args": restore["args"]}
                release.shell(release.manual("Restore a backup"))
            if "nodes" in values:
                release.shell(release.manual("Restore a backup", 1))
                self.healthy(release)
            release.wait(count)

            # The release's root token replaces the backup's.
            release.log_in()
            release.acknowledged = records
            release.check()
            release.shell(release.manual("Back up", backups=f"backups-of-{shape}"))
            release.token = source.token
            with self.assertRaisesRegex(OSError, "401"):
                release.call("basins")
            self.refused(release, "would stop this release", restore=restore)
            release.uninstall()


if __name__ == "__main__":
    unittest.main(warnings="ignore")
