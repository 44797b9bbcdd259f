"""Runs a node as deploy/systemd/millrace.service does, with a file descriptor store. SIGHUP restarts it."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import suppress

# Passes standard input as the first socket, since only the process itself knows LISTEN_PID.
ACTIVATE = ["/bin/sh", "-c", 'exec 3<&0 < /dev/null; LISTEN_PID=$$ LISTEN_FDS=1 exec "$@"', "sh"]

notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
notifications.bind(os.path.abspath(f"notify-{os.getpid()}"))
notifications.setblocking(False)
env = os.environ | {"NOTIFY_SOCKET": notifications.getsockname(), "FDSTORE": "1"}
port = None
signal.signal(signal.SIGHUP, lambda *_: node.send_signal(signal.SIGINT))

while True:
    command = ["/usr/bin/setpriv", "--pdeathsig=KILL", *(ACTIVATE if port else []), *sys.argv[1:]]
    node = subprocess.Popen(command, env=env, stdin=port)
    if status := node.wait():
        sys.exit(f"the node exited with {status}")
    with suppress(BlockingIOError):
        while True:
            message, fds, *_ = socket.recv_fds(notifications, 4096, 1)
            fields = dict(line.split("=", 1) for line in message.decode().splitlines())
            if "FDSTORE" in fields:
                port, env["LISTEN_FDNAMES"] = fds[0], fields["FDNAME"]
            elif "FDSTOREREMOVE" in fields and port:
                os.close(port)
                port = None
