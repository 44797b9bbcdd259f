"""The program of `millrace work` in scenarios.js, which describes the records that it obeys."""

import base64
import json
import os
import sys
import time

stream, attempt = os.environ["MILLRACE_JOB_STREAM"], int(os.environ["MILLRACE_JOB_ATTEMPT"])
print("start", stream, attempt)
for line in sys.stdin:
    actions = json.loads(base64.b64decode(json.loads(line)["body"]))
    verb, _, number = actions[min(attempt, len(actions)) - 1].partition(" ")
    if verb == "fail":
        sys.exit("private " + "😀" * 300 + "\ud83d")
    time.sleep(3600 if verb == "hang" else int(number or 0))
print("done", stream, attempt)
