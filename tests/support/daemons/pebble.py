"""Pebble, the ACME server that Let's Encrypt has made for tests, and the DNS server that it asks.

Both run on the provider's far machine, which has no route to the internet.
"""

import re
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset

from plait.lab import netns
from plait.lab.internet.ca import NAME, LabCa
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4

_OTHER_RECORDS = {"MX": f"10 {NAME}.", "SRV": f"0 0 443 {NAME}."}


class Pebble(LabCa):
    """`records`: the address of each name in the DNS. `asked`: the names that any client has looked up.

    `trust` verifies the certificates that it issues.
    """

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.records = {NAME: FAR_V4}
        self.asked: set[str] = set()
        self.trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    @contextmanager
    def running(self, *, lifetime_s: int = 90 * 86400) -> Iterator["Pebble"]:
        server = self.start(lifetime_s=lifetime_s)
        try:
            with self._answering(self._lab.provider.far):
                self.trust.load_verify_locations(self.root)
                yield self
        finally:
            server.kill()

    def failed_challenges(self) -> int:
        return len(re.findall(r"authz \S+ set INVALID", self._log.read_text()))

    def issued(self) -> int:
        return self._log.read_text().count("Issued certificate")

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
        elif (value := _OTHER_RECORDS.get(question.rdtype.name)) is not None:
            response.answer.append(dns.rrset.from_text(question.name, 0, "IN", question.rdtype, value))
        return response.to_wire()
