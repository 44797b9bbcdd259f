"""Stands in for Prometheus and its adapter: serves the pods' metrics to the autoscaler, as the documented rule does."""

import json
import re
import ssl
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from kube import HOST, api, endpoints, run, until

GROUP, VERSION = "external.metrics.k8s.io", "v1beta1"
ROOT = f"/apis/{GROUP}/{VERSION}"
SERVICES = "/apis/apiregistration.k8s.io/v1/apiservices"
PORT = 8443


def samples(ip: str, metric: str) -> list[float]:
    """Empty if the pod does not answer."""
    try:
        with urllib.request.urlopen(f"http://{ip}:8080/metrics", timeout=5) as response:
            return [float(value) for value in re.findall(rf"^{metric} (\S+)$", response.read().decode(), re.MULTILINE)]
    except OSError:
        return []


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        url = urllib.parse.urlsplit(self.path)
        body: dict[str, Any]
        if found := re.fullmatch(rf"{ROOT}/namespaces/([\w-]+)/(\w+)", url.path):
            namespace, metric = found.groups()
            job = urllib.parse.parse_qs(url.query)["labelSelector"][0].removeprefix("job=")
            values = [value for ip in endpoints(namespace, job) for value in samples(ip, metric)]
            item = {"metricName": metric, "timestamp": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())}
            items = [item | {"value": f"{max(values):.0f}"}] if values else []
            body = {"kind": "ExternalMetricValueList", "apiVersion": f"{GROUP}/{VERSION}", "items": items}
        elif url.path == ROOT:
            body = {
                "kind": "APIResourceList",
                "apiVersion": "v1",
                "groupVersion": f"{GROUP}/{VERSION}",
                "resources": [],
            }
        else:
            self.send_error(404)
            return
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def external_metrics() -> Iterator[None]:
    """Registers the API with the API server meanwhile."""
    run(*"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=adapter -keyout adapter.key -out adapter.pem".split())
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("adapter.pem", "adapter.key")
    with ThreadingHTTPServer((HOST, PORT), Handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        named, ports = {"metadata": {"name": "adapter"}}, [{"port": PORT}]
        api("/api/v1/namespaces/default/services", "POST", named | {"spec": {"ports": ports}})
        subsets = [{"addresses": [{"ip": HOST}], "ports": ports}]
        api("/api/v1/namespaces/default/endpoints", "POST", named | {"subsets": subsets})
        spec = {
            "group": GROUP,
            "version": VERSION,
            "service": {"namespace": "default", "name": "adapter", "port": PORT},
            "insecureSkipTLSVerify": True,
            "groupPriorityMinimum": 100,
            "versionPriority": 100,
        }
        api(SERVICES, "POST", {"metadata": {"name": f"{VERSION}.{GROUP}"}, "spec": spec})
        try:
            until("the external metrics API", lambda: api(ROOT))
            yield
        finally:
            api(f"{SERVICES}/{VERSION}.{GROUP}", "DELETE")
            server.shutdown()
