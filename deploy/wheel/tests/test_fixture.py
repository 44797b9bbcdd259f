"""Tests of the installed wheel. `make fixtures` and `make dist-check` run them outside the checkout."""

import os
import select
import subprocess
import sys
from pathlib import Path

import pytest
from millrace_server import StartError, program, start


def run(*args, env=None, stdin=""):
    return subprocess.check_output([program(), *args], env=env, input=stdin, text=True, timeout=120)


@pytest.fixture(autouse=True)
def no_process_remains():
    yield
    with pytest.raises(ChildProcessError):
        os.waitpid(-1, os.WNOHANG)


def test_servers_are_private_and_the_fixture_sets_the_variables(millrace):
    stream = f"{millrace.basin}/orders"
    with start() as other:
        run("append", stream, stdin="mine\n")
        run("append", stream, stdin="theirs\n", env=other.env)
        assert run("read", stream, env=millrace.env) == "mine\n"
    other.stop()


def test_options_apply_and_the_environment_does_not(tmp_path, monkeypatch):
    for name in ["http_proxy", "HTTPS_PROXY", "ALL_PROXY", "S2_ACCOUNT_ENDPOINT", "S2_ENCRYPTION_KEY", "MILLRACE_AUTH"]:
        monkeypatch.setenv(name, "not valid")
    file = tmp_path / "my streams.toml"
    file.write_text('[[basins]]\nname = "from-the-file"')
    with start(basin="from-the-option", args=["--init-file", file, "--tls-self"]) as server:
        listed = run("list", env={**server.env, "S2_SSL_NO_VERIFY": "true"})
    assert "from-the-file" in listed and "from-the-option" in listed


def test_with_authentication_the_server_has_the_root_token(tmp_path):
    (tmp_path / "token").write_text("0123456789abcdefghijklmnopqrstuvwxyz\n")
    with start(args=["--auth", "tokens", "--root-token-file", tmp_path / "token"]) as server:
        assert server.basin in run("list", env=server.env)


def test_a_failed_start_says_why(tmp_path):
    with pytest.raises(StartError, match=r"(?s)exited with status.*missing\.toml"):
        start(args=["--init-file", "missing.toml"])
    with pytest.raises(StartError, match=r"'NO'\n.*basin"):
        start(basin="NO")
    with pytest.raises(TypeError, match="must be a list"):
        start(args="--no-console")
    os.mkfifo(tmp_path / "never.toml")
    with pytest.raises(StartError, match="within 0.1 s"):
        start(args=["--init-file", tmp_path / "never.toml"], timeout=0.1)


def test_output_is_drained(millrace):
    for descriptor in [1, 2]:
        with Path(f"/proc/{millrace.pid}/fd/{descriptor}").open("wb") as pipe:
            subprocess.run(["seq", "100000"], stdout=pipe, timeout=120, check=True)
    millrace.stop()
    assert "100000\n" in millrace.log and len(millrace.log) < 100_000


def test_a_forked_child_exits_and_leaves_the_server_running() -> None:
    script = """
import millrace_server, os, signal, subprocess, sys
with millrace_server.start() as server:
    if (child := os.fork()) == 0:
        signal.alarm(60)
        sys.exit(0)
    assert os.waitpid(child, 0)[1] == 0
    subprocess.run([millrace_server.program(), "list"], env=server.env, check=True)
"""
    assert "test-basin" in subprocess.check_output([sys.executable, "-c", script], text=True, timeout=120)


@pytest.mark.parametrize("killed", [True, False])
def test_nothing_outlives_a_test_that_never_stops_its_server(tmp_path, killed):
    script = "import millrace_server, sys; print(millrace_server.start().pid, flush=True); sys.stdin.read()"
    env = {**os.environ, "HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", script], cwd=tmp_path, env=env, stdin=pipe, stdout=pipe) as test:
        server = os.pidfd_open(int(test.stdout.readline()))
        if killed:
            test.kill()
        test.communicate(timeout=120)
    assert test.returncode == (-9 if killed else 0)
    assert select.select([server], [], [], 120)[0], "the server is still running"
    os.close(server)
    assert list(tmp_path.iterdir()) == []
