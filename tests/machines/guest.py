"""Run standard input as a shell script in a virtual machine: `guest.py SOCKET TIMEOUT_S`.

The script goes to QEMU's guest agent by a serial port, so it also runs while the machine's network is broken.
This program prints the script's output when it has ended, and exits with its status.
"""

import json
import secrets
import socket
import sys
import time
from base64 import b64decode

ENVIRONMENT = ["HOME=/root", "PATH=/usr/sbin:/usr/bin", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive"]


def call(path, timeout_s, command, /, **arguments):
    """Return the result of one command. Each has its own connection, because QEMU serves one at a time."""
    request = {"execute": command, "arguments": arguments, "id": secrets.token_hex(8)}
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(path)
        connection.settimeout(timeout_s)
        connection.sendall(json.dumps(request).encode() + b"\n")
        for line in connection.makefile():
            # The agent may first answer a caller that has given up.
            if request["id"] in line:
                answer = json.loads(line)
                return answer["return"] if "return" in answer else sys.exit(answer["error"]["desc"])
    raise ConnectionResetError


def run(path, timeout_s, script):
    deadline = time.monotonic() + timeout_s
    # A booting machine loses requests, and only a ping may be repeated.
    while True:
        try:
            call(path, 5, "guest-ping")
            break
        except TimeoutError:
            if time.monotonic() > deadline:
                raise
    shell = {
        "path": "/bin/bash",
        "arg": ["-euc", f"cd; {script}"],
        "env": ENVIRONMENT,
        "capture-output": True,
    }
    pid = call(path, timeout_s, "guest-exec", **shell)["pid"]
    pause_s = 0.2
    while not (process := call(path, timeout_s, "guest-exec-status", pid=pid))["exited"]:
        if time.monotonic() > deadline:
            raise TimeoutError
        # The agent logs each request, which takes its time under emulation.
        time.sleep(pause_s := min(pause_s * 1.3, 4))
    sys.stderr.buffer.write(b64decode(process.get("err-data", "")))
    sys.stdout.buffer.write(b64decode(process.get("out-data", "")))
    return process.get("exitcode", 1)


if __name__ == "__main__":
    try:
        sys.exit(run(sys.argv[1], float(sys.argv[2]), sys.stdin.read()))
    except OSError as error:
        sys.exit(f"the machine is off or does not answer: {error!r}")
