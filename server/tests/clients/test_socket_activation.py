"""A node that shares its client port with a supervisor. This plays systemd; server/tests/systemd has the real one."""

import http.client
import os
import signal
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path

# Passes standard input as the first socket, since only the process itself knows LISTEN_PID.
ACTIVATE = 'exec 3<&0 < /dev/null; LISTEN_PID=$$ LISTEN_FDS=1 exec "$@"'


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


class SocketActivationTest(unittest.TestCase):
    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.port = free_port()
        self.supervisor = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self.supervisor.bind(str(self.work / "notify"))
        self.supervisor.settimeout(60)

    def start(self, passed=None, name="", has_store=True, flags=()):
        command = [os.environ["MILLRACE_BIN"], "server", f"--data-dir={self.work}/data", *flags]
        command.append(f"--http-addr=127.0.0.1:{self.port}")
        env = {"NOTIFY_SOCKET": str(self.work / "notify"), "FDSTORE": str(int(has_store)), "LISTEN_FDNAMES": name}
        if passed:
            command = ["/bin/sh", "-c", ACTIVATE, "sh", *command]
        node = subprocess.Popen(command, env=env, stdin=passed, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        self.enterContext(node)
        self.addCleanup(node.kill)
        return node

    def stored(self):
        """The socket that the node stores, and its name."""
        message, (fd,), *_ = socket.recv_fds(self.supervisor, 1024, 1)
        fields = dict(line.split("=") for line in message.decode().split())
        self.assertEqual(fields["FDSTORE"], "1")
        return self.enterContext(socket.socket(fileno=fd)), fields["FDNAME"]

    def request(self):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)
        self.addCleanup(connection.close)
        connection.request("GET", "/v1/basins", headers={"connection": "close"})
        return connection

    def stop(self, node, how):
        self.assertEqual(self.request().getresponse().status, 200)
        node.send_signal(how)
        self.assertEqual(node.wait(60), 0)

    def stop_beside_a_stalled_client(self, node, how, timeout):
        self.enterContext(socket.create_connection(("127.0.0.1", self.port))).sendall(b"GET /unfinished")
        self.stop(node, how)
        self.assertIn(f"timeout={timeout}", node.stderr.read().decode())

    def test_a_restart_keeps_the_port_and_a_stop_refuses_connections(self):
        node = self.start()
        port, name = self.stored()
        self.stop_beside_a_stalled_client(node, signal.SIGINT, "3s")
        waiting = self.request()
        node = self.start(port, name, flags=["--stop-timeout=100ms"])
        self.assertEqual(waiting.getresponse().status, 200)
        self.stop_beside_a_stalled_client(node, signal.SIGTERM, "100ms")
        self.assertEqual(self.supervisor.recv(1024).decode().split(), ["FDSTOREREMOVE=1", f"FDNAME={name}"])
        self.assertRaises(ConnectionRefusedError, self.request)

    def test_a_changed_address_replaces_the_stored_port(self):
        node = self.start()
        port, name = self.stored()
        self.stop(node, signal.SIGINT)
        self.port = free_port()
        self.start(port, name)
        self.assertIn(b"FDSTOREREMOVE=1", self.supervisor.recv(1024))
        self.assertEqual(self.stored()[0].getsockname()[1], self.port)
        self.assertEqual(self.request().getresponse().status, 200)

    def test_a_node_of_a_cluster_stores_nothing(self):
        address = f"127.0.0.1:{free_port()}"
        cluster = ["--node-id=1", f"--cluster-addr={address}", f"--peers=1={address}", "--cluster-plain"]
        node = self.start(flags=[*cluster, f"--store=file://{self.work}/store"])
        self.assertTrue(any(b" serving " in line for line in node.stderr))
        self.supervisor.setblocking(False)
        self.assertRaises(BlockingIOError, self.supervisor.recv, 1024)

    def test_a_socket_unit_keeps_its_port_and_must_match_the_address(self):
        port = self.enterContext(socket.create_server(("127.0.0.1", self.port)))
        for _ in range(2):
            self.stop(self.start(port, "millrace.socket", has_store=False), signal.SIGTERM)
        self.port = free_port()
        node = self.start(port, "millrace.socket", has_store=False)
        self.assertIn(b"ListenStream", node.communicate(timeout=60)[1])
        self.assertEqual(node.returncode, 1)
