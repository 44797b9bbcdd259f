"""Checks api/openapi.yaml against the routes in the source and against a running node. `make clients` starts it."""

import os
import re
import tempfile
import time
import unittest
import uuid
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx
import yaml
from jsonschema import Draft202012Validator, ValidationError
from openapi_spec_validator import OpenAPIV31SpecValidator
from test_docs import node as own_node

ROOT = Path(__file__).resolve().parents[3]
TEXT = (ROOT / "api/openapi.yaml").read_text()
SPEC = yaml.safe_load(TEXT)


def strict(node: Any) -> Any:
    """Inlines references and forbids undocumented fields. The file allows them, so that clients survive additions."""
    if isinstance(node, list):
        return [strict(item) for item in node]
    if not isinstance(node, dict):
        return node
    assert None not in node.values(), f"an unquoted comma splits a description in {node}"
    if "$ref" in node:
        _, _, kind, name = node["$ref"].split("/")
        return strict(SPEC["components"][kind][name])
    closed = {"additionalProperties": False} if node.get("type") == "object" else {}
    return {key: strict(value) for key, value in node.items()} | closed


OPERATIONS = {
    operation["operationId"]: operation
    | {"path": path, "method": method, "parameters": item.get("parameters", []) + operation.get("parameters", [])}
    for path, item in strict(SPEC["paths"]).items()
    for method, operation in item.items()
    if method != "parameters"
}


def validate(value: Any, described: dict[str, Any]) -> None:
    Draft202012Validator(described["schema"], format_checker=Draft202012Validator.FORMAT_CHECKER).validate(value)


def declared_routes() -> set[tuple[str, str]]:
    """Finds `(PATH, METHOD(`, where PATH is a literal or a constant. The Durable Streams routes use a variable."""
    files = [f"protocols/src/{name}.rs" for name in ("http/routes", "router/mod", "web/operate")]
    source = "".join((ROOT / "server" / file).read_text() for file in [*files, "node/src/node/routes.rs"])
    constants = dict(re.findall(r'const (\w+): &str = "(/.*)";', source))
    routes = re.findall(r'\(\s*(?:"(/[^"]*)"|(?:\w+::)?([A-Z_]+)),\s*(get|head|put|post|patch|delete)\(', source)
    routes += [(path, "", "get") for path in re.findall(r'\.route\("(/\w+\.yaml)"', source)]
    return {(path or constants[name], method) for path, name, method in routes}


class FileTest(unittest.TestCase):
    def test_file_is_valid(self) -> None:
        OpenAPIV31SpecValidator(SPEC).validate()

    def test_file_has_exactly_the_declared_routes(self) -> None:
        self.assertEqual({(each["path"], each["method"]) for each in OPERATIONS.values()}, declared_routes())

    def test_undocumented_field_fails(self) -> None:
        described = OPERATIONS["checkTail"]["responses"]["200"]["content"]["application/json"]
        with self.assertRaisesRegex(ValidationError, "'extra' was unexpected"):
            validate({"tail": {"seq_num": 0, "timestamp": 0, "extra": 0}}, described)


class NodeTest(unittest.TestCase):
    def setUp(self) -> None:
        self.http = self.enterContext(httpx.Client(base_url=os.environ["MILLRACE_URL"], timeout=60, trust_env=False))
        self.auth = {"authorization": f"Bearer {os.environ['MILLRACE_TOKEN']}"}
        self.basin = f"openapi-{uuid.uuid4().hex}"
        self.called: set[str] = set()

    def call(self, name: str, status: int = 200, body: Any = None, accept: str = "*/*", **arguments: Any) -> Any:
        """Builds a request from the file, as a generated client would, and validates it and its response."""
        operation = OPERATIONS[name]
        defaults = {"basin": self.basin, "s2_basin": self.basin, "stream": "logs/eu"}
        sent: dict[str, dict[str, Any]] = {"path": {}, "query": {}, "header": {"accept": accept}}
        for parameter in operation["parameters"]:
            key = parameter["name"].replace("-", "_")
            value = arguments.pop(key, defaults.get(key))
            if value is not None or parameter.get("required"):
                validate(value, parameter)
                sent[parameter["in"]][parameter["name"]] = value
        self.assertEqual(arguments, {}, "undocumented parameters")
        if body is not None or operation.get("requestBody", {}).get("required"):
            validate(body, operation["requestBody"]["content"]["application/json"])
        path = operation["path"].format_map({key: quote(value, safe="") for key, value in sent["path"].items()})
        headers = sent["header"] | (self.auth if operation["security"] else {})
        response = self.http.request(operation["method"], path, params=sent["query"], headers=headers, json=body)
        self.assertEqual(response.status_code, status, response.text)
        self.called.add(name)

        responses = operation["responses"]
        described = responses["default" if status >= 400 and str(status) not in responses else str(status)]
        for key, header in described.get("headers", {}).items():
            if header.get("required"):
                validate(response.headers[key], header)
        if "content" not in described:
            self.assertEqual(response.text, "")
            return None
        media_type = response.headers["content-type"].partition(";")[0]
        result = response.json() if media_type == "application/json" else response.text
        validate(result, described["content"][media_type])
        return result

    def test_every_operation_answers_as_described(self) -> None:
        self.basins_and_streams()
        self.records()
        self.watches()
        self.queues()
        self.imports()
        self.tokens()
        self.usage_and_monitoring()
        self.call("deleteStream", 202)
        self.call("deleteBasin", 202)
        self.account()
        served = self.call("getOpenApi")
        self.assertEqual(self.called, set(OPERATIONS))
        self.assertTrue(served == TEXT, "the program was built with another api/openapi.yaml")

    def basins_and_streams(self) -> None:
        config = {
            "storage_class": "standard",
            "retention_policy": {"infinite": {}},
            "timestamping": {"mode": "arrival", "uncapped": True},
            "delete_on_empty": {"min_age_secs": 3600},
        }
        self.call("listLocations")
        location = self.call("getDefaultLocation")["name"]
        self.call("setDefaultLocation", body=location)
        self.call("getBasinConfig", 404)
        for status in (201, 200):
            self.call("createBasin", status, {"basin": self.basin, "location": location}, s2_request_token="once")
        self.call("ensureBasin", body={"config": {"default_stream_config": config, "stream_cipher": "aegis-256"}})
        self.assertEqual(self.call("getBasinConfig")["default_stream_config"], config)
        self.call("ensureStream", 201, stream="encrypted")
        self.call("reconfigureBasin", body={"default_stream_config": None, "stream_cipher": None})
        self.assertTrue(self.call("listBasins", prefix=self.basin, start_after="a", limit=1)["basins"])
        self.call("createStream", 201, {"stream": "logs/eu"})
        self.call("ensureStream", body=config)
        self.call("reconfigureStream", body={"retention_policy": {"age": 3600}, "timestamping": {"mode": None}})
        self.call("getStreamConfig")

    def records(self) -> None:
        batch = {"records": [{"timestamp": 1, "headers": [["type", "new"]], "body": "hello"}, {}]}
        self.call("append", body=batch)
        self.call("append", 412, batch | {"match_seq_num": 0})
        self.call("append", 412, batch | {"fencing_token": "other"})
        self.call("checkTail")
        self.assertEqual(self.call("read", tail_offset=2, s2_format="base64")["records"][0]["body"], "aGVsbG8=")
        self.call("read", 416, seq_num=3)
        events = self.call("read", accept="text/event-stream", seq_num=0, count=2)
        last_id = re.findall(r"(?m)^id: ?(.*)", events)[-1]
        self.call("read", 204, accept="text/event-stream", seq_num=0, count=2, last_event_id=last_id)
        self.call("createReadLink", 201, {"expires_in_secs": 60})
        self.assertTrue(any("summary" in stream for stream in self.call("listStreams", summary=True)["streams"]))

    def watches(self) -> None:
        watch = {"prefix": "logs/", "strip_prefix": "logs/"}
        self.assertEqual(self.call("createStream", 201, {"stream": "inbox", "watch": watch})["watch"], watch)
        page = self.call("listWatched", stream="inbox", prefix="e", start_after="e", limit=1)
        self.assertEqual([(state["stream"], state["tail"]) for state in page["streams"]], [("eu", 2)])

    def queues(self) -> None:
        self.call("createStream", 201, {"stream": "jobs", "queue": {"prefix": "logs/", "max_attempts": 1}})
        streams = [{"stream": "logs/eu", "next": 0}, {"stream": "logs/none"}]
        self.assertEqual(len(self.call("seek", 200, {"streams": streams}, stream="jobs")["refused"]), 1)
        self.call("seek", 409, {"streams": streams[:1], "expected": {"tag": "0", "next": 0}}, stream="jobs")
        job = self.call("claim", 200, {"wait": 20, "lease_secs": 60, "count": 1, "worker": "w"}, stream="jobs")
        self.call("extend", 204, {"lease": job["lease"]}, stream="jobs")
        ack = {"lease": job["lease"], "next": job["next"], "alarm_at": job["now"] + 60_000}
        self.call("ack", 204, ack, stream="jobs")
        self.call("fail", 409, {"lease": job["lease"]}, stream="jobs")
        self.call("fail", 204, {"lease": self.call("claim", stream="jobs")["lease"], "error": "no"}, stream="jobs")
        self.call("claim", 204, {"wait": 0}, stream="jobs")
        self.assertEqual(self.call("listWatched", stream="jobs", state="parked")["streams"][0]["error"], "no")

    def imports(self) -> None:
        # A fork with an expiry fills the nested objects of an export.
        durable = f"/b/{self.basin}/v1/stream"
        fork = {"stream-forked-from": f"{durable}/logs/eu", "stream-ttl": "3600"}
        self.http.put(f"{durable}/fork", headers=self.auth | fork).raise_for_status()
        self.assertEqual(self.call("listStreams", prefix="fork")["streams"][0]["forked_from"], "logs/eu")
        export = self.call("exportStream", stream="fork", stream_seq=True)
        self.assertTrue(export["fork"] and export["expiry"] and export["tags"]["inherited"])

        self.assertIn("append", self.call("getPermissions", stream="s")["operations"])
        self.call("getImportSupport")
        self.call("setBasinImport", body=self.call("getBasinImport") | {"importing": True})
        start, tail = {"seq_num": 5, "timestamp": 1}, {"seq_num": 9, "timestamp": 2}
        begin = {"origin": "source", "start": start, "json": True}
        kept, abandoned = (
            {"stream": name, "millrace_import": self.call("beginImport", 201, begin, stream=name)["import"]["id"]}
            for name in ("kept", "abandoned")
        )
        self.call("skipImport", body={"to": tail}, **kept)
        self.call("markImportVerified", body={"verified": 9}, **kept)
        self.call("endImport", 412, {"tail": start, "fencing_token": ""}, **kept)
        self.call("endImport", body={"tail": tail, "fencing_token": "", "durable": export}, **kept)
        self.call("abandonImport", 202, **abandoned)
        self.call("getImport", stream="kept")
        self.call("listImports")

    def tokens(self) -> None:
        scope = {
            "basins": {"exact": self.basin},
            "streams": {"prefix": "logs/"},
            "access_tokens": {"exact": ""},
            "op_groups": {"stream": {"read": True}},
            "ops": SPEC["components"]["schemas"]["Permission"]["enum"],
        }
        token = {"scope": scope, "expires_at": "2100-01-01T00:00:00Z", "auto_prefix_streams": True}
        for status, cascade in ((204, False), (200, True)):
            name = f"{self.basin}/{status}"
            self.call("issueAccessToken", 201, token | {"id": name})
            self.assertTrue(self.call("listAccessTokens", prefix=name)["access_tokens"])
            self.call("revokeAccessToken", status, id=name, cascade=cascade)

    def account(self) -> None:
        """Joins two nodes of its own. Later calls go to the member."""
        self.call("callPeer", 401)
        root = self.enterContext(tempfile.NamedTemporaryFile(buffering=0))
        root.write(os.environ["MILLRACE_TOKEN"].encode())
        settings = f"--auth tokens --root-token-file {root.name}"
        _, member = self.enterContext(own_node(f"<!-- node: {settings} --location eu -->"))
        with own_node(f"<!-- node: {settings} --location us -->") as (_, home):
            urls = {"url": member["S2_ACCOUNT_ENDPOINT"], "home_url": home["S2_ACCOUNT_ENDPOINT"]}
            self.http.base_url = urls["home_url"]
            self.assertEqual(self.call("getAccount")["locations"], [])
            self.call("issueAccessToken", 201, {"id": "leaked", "scope": {"ops": ["list-basins"]}})
            code = self.call("changeAccount", body={"action": "add", "location": "eu", **urls})["code"]
            self.assertCountEqual([each["role"] for each in self.call("getAccount")["locations"]], ["home", "invited"])
            self.http.base_url = urls["url"]
            self.call("changeAccount", body={"action": "join", "code": code, "confirm": True})
            preview = self.call("changeAccount", body={"action": "leave"})
            self.assertTrue(preview["effects"] and not preview["applied"])
        self.assertTrue(any(each["problem"] for each in self.call("getAccount")["locations"]))
        self.assertTrue(self.call("revokeAccessToken", 202, id="leaked", local=True)["pending"])

    def usage_and_monitoring(self) -> None:
        # A series exists only once the node has reported its usage.
        deadline = time.monotonic() + 60
        kinds: set[str] = set()
        while kinds != {"accumulation", "gauge", "label"}:
            self.assertLess(time.monotonic(), deadline, kinds)
            time.sleep(0.1)
            now = int(time.time())
            for name in ("getAccountUsage", "getBasinUsage", "getStreamUsage"):
                sets = next(each for each in OPERATIONS[name]["parameters"] if each["name"] == "set")
                for chosen in sets["schema"]["enum"]:
                    kinds.update(*self.call(name, set=chosen, start=now - 7200, end=now)["values"])
        for name in ("getCluster", "checkHealth", "ping", "checkReadiness", "checkLiveness", "getMetrics"):
            self.call(name)
        self.call("getMetrics", accept="application/openmetrics-text")
