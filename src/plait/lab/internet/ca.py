"""Pebble, the ACME server that Let's Encrypt has made for tests. It asks the DNS server of `far`."""

import json
import ssl
from contextlib import suppress
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.processes import Process, spawn
from plait.lab.switch import run
from plait.lab.waiting import wait_until

NAME = "ca.example.com"
DIRECTORY = f"https://{NAME}:14000/dir"
_AT_ONCE = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}


class LabCa:
    """`certificate` verifies the server itself, and `root` the certificates that it issues."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._folder = lab.directory / "pebble"
        self._log = self._folder / "pebble.log"
        self.certificate = self._folder / "server.pem"
        self.root = self._folder / "root.pem"

    def start(self, *, lifetime_s: int = 90 * 86400) -> Process:
        far, key = self._lab.provider.far, self._folder / "server.key"
        self._folder.mkdir(exist_ok=True)
        request = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={NAME}".split()
        names = "-addext", f"subjectAltName=DNS:{NAME},IP:{FAR_V4}"
        files = "-keyout", str(key), "-out", str(self.certificate)
        run(("openssl", *request, *names, *files))
        settings = {
            "listenAddress": f"{FAR_V4}:14000",
            "managementListenAddress": f"{FAR_V4}:15000",
            "certificate": str(self.certificate),
            "privateKey": str(key),
            "httpPort": 80,
            "tlsPort": 443,
            "certificateValidityPeriod": lifetime_s,
        }
        (file := self._folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
        command = ["pebble", "-config", str(file), "-dnsserver", f"{FAR_V4}:53"]
        journal = self._lab.journal.path
        server = spawn(command, name="pebble", journal=journal, log=self._log, namespace=far, env=_AT_ONCE)
        self.root.write_text(wait_until(self._root, "Pebble answers"))
        return server

    def _root(self) -> str:
        context = ssl.create_default_context(cafile=self.certificate)
        client = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
        url = f"https://{FAR_V4}:15000/roots/0"
        with suppress(OSError), netns.inside(self._lab.provider.far, lambda: client.open(url)) as answer:
            return str(answer.read().decode())
        return ""
