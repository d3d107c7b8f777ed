"""Pebble, the ACME server that Let's Encrypt has made for tests, and the DNS server that it asks.

Both run on the provider's far machine, which has no route to the internet.
"""

import json
import re
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

NAME = "ca.example.com"
DIRECTORY = f"https://{NAME}:14000/dir"
_AT_ONCE = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}


class Pebble:
    """`records`: the address of each name in the DNS. `asked`: the names that any client has looked up.

    `certificate` verifies the server itself, and `root` and `trust` the certificates that it issues.
    """

    def __init__(self, lab: Lab) -> None:
        self.records = {NAME: FAR_V4}
        self.asked: set[str] = set()
        self._lab = lab
        self._folder = lab.directory / "pebble"
        self._log = self._folder / "pebble.log"
        self.certificate = self._folder / "server.pem"
        self.root = self._folder / "root.pem"
        self.trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    @contextmanager
    def running(self, *, lifetime_s: int = 90 * 86400) -> Iterator["Pebble"]:
        far, key = self._lab.provider.far, self._folder / "server.key"
        self._folder.mkdir(exist_ok=True)
        request = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={NAME}".split()
        names = "-addext", f"subjectAltName=DNS:{NAME},IP:{FAR_V4}"
        files = "-keyout", str(key), "-out", str(self.certificate)
        subprocess.run(["openssl", *request, *names, *files], check=True, capture_output=True)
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
        journal = self._lab.host("h1").journal.path
        server = spawn(command, name="pebble", journal=journal, log=self._log, namespace=far, env=_AT_ONCE)
        try:
            with self._answering(far):
                self.root.write_text(wait_until(self._root, "Pebble answers"))
                self.trust.load_verify_locations(self.root)
                yield self
        finally:
            server.kill()

    def failed_challenges(self) -> int:
        return len(re.findall(r"authz \S+ set INVALID", self._log.read_text()))

    def issued(self) -> int:
        return self._log.read_text().count("Issued certificate")

    def _root(self) -> str:
        context = ssl.create_default_context(cafile=self.certificate)
        client = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
        url = f"https://{FAR_V4}:15000/roots/0"
        with suppress(OSError), netns.inside(self._lab.provider.far, lambda: client.open(url)) as answer:
            return str(answer.read().decode())
        return ""

    @contextmanager
    def _answering(self, namespace: str) -> Iterator[None]:
        def serve() -> None:
            while (received := server.recvfrom(2048))[0]:
                server.sendto(self._response(received[0]), received[1])

        with netns.inside(namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)) as server:
            server.bind((FAR_V4, 53))
            thread = threading.Thread(target=serve)
            thread.start()
            try:
                yield
            finally:
                server.sendto(b"", (FAR_V4, 53))
                thread.join()

    def _response(self, query: bytes) -> bytes:
        response = dns.message.make_response(dns.message.from_wire(query), recursion_available=True)
        question = response.question[0]
        self.asked.add(name := question.name.to_text(omit_final_dot=True).lower())
        if (address := self.records.get(name)) is None:
            response.set_rcode(dns.rcode.NXDOMAIN)
        elif question.rdtype == (dns.rdatatype.AAAA if ":" in address else dns.rdatatype.A):
            response.answer.append(dns.rrset.from_text(question.name, 0, "IN", question.rdtype, address))
        return response.to_wire()
