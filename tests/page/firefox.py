"""Debian's Firefox by Marionette, because Playwright drives only its own build.

Each message is LENGTH:JSON. A command is [0, id, name, parameters], and its response [1, id, error, result].
"""

import json
import os
import re
import shutil
import socket
import subprocess
from contextlib import contextmanager

import pytest
from tests.page.conftest import PATIENCE_MS

from plait.lab.waiting import wait_until

# No name resolves, so the browser's own services reach nothing.
_PREFERENCES = {"marionette.port": 0, "network.dns.disabled": True, "network.proxy.type": 0}
_PATIENCE_S = PATIENCE_MS / 1000


class Firefox:
    def __init__(self, connection):
        self._file = connection.makefile("rwb")
        self._receive()
        self.call("NewSession", acceptInsecureCerts=True, timeouts={"implicit": PATIENCE_MS})

    def _receive(self):
        length = b""
        while (digit := self._file.read(1)).isdigit():
            length += digit
        return json.loads(self._file.read(int(length)))

    def call(self, name, **parameters):
        command = json.dumps([0, 1, f"WebDriver:{name}", parameters]).encode()
        self._file.write(b"%d:%s" % (len(command), command))
        self._file.flush()
        *_, error, result = self._receive()
        assert error is None, error
        return result.get("value")

    def _find(self, selector):
        (id,) = self.call("FindElement", using="css selector", value=selector).values()
        return id

    def click(self, selector):
        self.call("ElementClick", id=self._find(selector))

    def type(self, selector, text):
        self.call("ElementSendKeys", id=self._find(selector), text=text.replace("\n", "\ue007"))

    def wait_for(self, selector, pattern):
        def matches():
            script = "return document.querySelector(arguments[0])?.innerText ?? ''"
            return re.search(pattern, self.call("ExecuteScript", script=script, args=[selector]))

        wait_until(matches, f"{selector} shows {pattern!r}", timeout_s=_PATIENCE_S, every_s=0.1)


@contextmanager
def firefox(profile):
    """Lend a headless Firefox that keeps its files in the empty folder `profile`."""
    if (program := shutil.which("firefox-esr")) is None:
        pytest.skip("Firefox is not installed: apt-get install firefox-esr")
    lines = (f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in _PREFERENCES.items())
    (profile / "user.js").write_text("".join(lines))
    command, file = (
        [program, "--headless", "--marionette", "--profile", profile],
        profile / "MarionetteActivePort",
    )
    with subprocess.Popen(command, env={**os.environ, "HOME": str(profile)}) as process:
        try:
            port = wait_until(
                lambda: file.exists() and file.read_text(), "Firefox listens", timeout_s=_PATIENCE_S
            )
            with socket.create_connection(("127.0.0.1", int(port)), 2 * _PATIENCE_S) as connection:
                yield Firefox(connection)
        finally:
            process.terminate()
