"""Runs `web` or `worker` of examples/agent. SETTINGS replaces constants, as in {"model.WORDS": 5}."""

import asyncio
import importlib
import json
import os
import socket
import sys

import uvicorn
import web
import worker
from millrace_client import Client

settings = json.loads(os.environ["SETTINGS"])
lease_secs = settings.pop("lease_secs", 30)
for name, value in settings.items():
    module, constant = name.split(".")
    assert hasattr(importlib.import_module(module), constant)
    setattr(sys.modules[module], constant, value)

os.chdir(os.environ["AGENT_DIR"])
streams = Client.from_env(os.environ["BASIN"])
if sys.argv[1] == "web":
    listener = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
    print(f"listening http://127.0.0.1:{os.environ['PORT']}", flush=True)
    uvicorn.Server(uvicorn.Config(web.create_app(streams), access_log=False)).run([listener])
else:
    print("listening -", flush=True)
    asyncio.run(worker.work(streams, lease_secs))
