"""The Python worker of scenarios.js, which describes the records that its handler obeys. CALLS=1 serves calls.js."""

import asyncio
import gc
import json
import multiprocessing
import os
import re
import signal
import sys
import time

from millrace_client import Client, Retry, _turns

env = os.environ
client = Client.from_env(env["BASIN"], timeout=float(env.get("CALL_TIMEOUT", 60)))
stop = asyncio.Event()
_turns.GAP_SECS = float(env.get("GAP_SECS", _turns.GAP_SECS))


def child():
    asyncio.run(client.append("out", "child"))
    signal.raise_signal(signal.SIGTERM)


async def fork():
    await client.append("out", "parent")
    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    await asyncio.to_thread(process.join)
    print("child", process.exitcode)


async def cancel():
    before = len(os.listdir("/dev/fd"))
    for number in range(400):
        call = asyncio.create_task(client.read("missing", missing_ok=True))
        for _ in range(number % 40):
            await asyncio.sleep(0)
        call.cancel()
        await asyncio.wait([call])
    gc.collect()
    await asyncio.sleep(0.1)
    assert len(os.listdir("/dev/fd")) < before + 8


async def chatter(job):
    async with job.writer("out") as out:
        out.write(0)
        flushing = asyncio.create_task(out.flush())
        while not flushing.done():
            await out.write(0)
            await asyncio.sleep(0)


async def write_slowly(out, number):
    await out.write(number)
    await asyncio.sleep(0.005)


async def write(job, verb, count):
    async with job.writer("out") as out:
        for number in range(len(out.values), count):
            if verb == "burst":
                out.write([number, 'é😀"' * 700 + "\ud83d"])
            elif verb == "listen":
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(write_slowly(out, number))
            elif verb == "step":
                while len(await client.read("steps")) <= number:
                    await asyncio.sleep(0.02)
                await out.write(number)
                await out.flush()
            else:
                await write_slowly(out, number)
        await out.close()
        print("closed")


async def handle(job):
    print("start", job.stream, job.attempt)
    for actions in job.values:
        for action in actions[min(job.attempt, len(actions)) - 1].split(", "):
            verb, _, text = action.partition(" ")
            number = int(text or 0)
            if verb == "fail":
                raise ValueError("private " + "😀" * 300 + "\ud83d")
            elif verb == "hang":
                try:
                    await asyncio.Event().wait()
                except asyncio.CancelledError:
                    return  # This must not count as success.
            elif verb == "stop":
                stop.set()
            elif verb == "cancel":
                await cancel()
            elif verb == "chatter":
                await chatter(job)
            elif verb == "turns":
                _turns.GAP_SECS = 1
                await asyncio.gather(*(_turns.next_turn() for _ in range(1000)))
            elif verb == "fork":
                await fork()
            elif verb == "sleep":
                await asyncio.sleep(number)
            elif verb == "block":
                time.sleep(number)
            elif verb == "alarm":
                assert not job.reached(job.now + number * 1000)
            elif verb == "bad-alarm":
                job.alarm(time.time())
            elif verb == "seconds":
                job.reached(time.time() + 3600)
            elif verb == "retry":
                raise Retry(number)
            elif verb in ("write", "listen", "burst", "step"):
                await write(job, verb, number)
    print("done", job.stream, job.attempt)


async def generator(job):
    yield


async def without_argument():
    pass


async def returns_generator(job):
    return generator(job)


async def returns_coroutine(job):
    return handle(job)


async def serve_calls():
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, arguments, options = json.loads(line)
        snake = {re.sub("[A-Z]", lambda it: f"_{it[0].lower()}", key): value for key, value in options.items()}
        call = getattr(client, re.sub("[A-Z]", lambda it: f"_{it[0].lower()}", name))
        try:
            if name == "follow":
                result = 0
                async for value in call(*arguments):
                    print("value", json.dumps(value))
            else:
                result = await call(*arguments, **snake)
            print("result", json.dumps({"value": result}))
        except Exception as error:
            print("result", json.dumps({"error": f"{type(error).__name__}: {error}"}))


async def restart_two():
    async def restart():
        while True:
            await client.work("jobs", handle)
            print("returned")

    await asyncio.gather(restart(), restart())


async def beside_a_server(working):
    await asyncio.gather(working, asyncio.Event().wait())


if "CALLS" in env:
    asyncio.run(serve_calls())
else:
    handlers = {"plain": lambda job: print("done"), **globals()}
    options = {"concurrency": 2, "lease_secs": int(env["LEASE"]), "timeout": int(env["TIMEOUT"])}
    working = client.work("jobs", handlers[env.get("HANDLER", "handle")], **options | eval(env.get("OPTIONS", "{}")))
    if "SERVER" in env:
        asyncio.new_event_loop().run_until_complete(beside_a_server(working))
    if "OWN_HANDLER" in env:
        signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
    asyncio.run(restart_two() if "RESTARTS" in env else working)
