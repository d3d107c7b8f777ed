"""A DNS server in a container, for other containers' `--dns`."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import dns.message
import dns.rcode
import dns.rrset

from plait.net.devices import namespaces

OWN_NAMES, OWN_ANSWER = ("mail.corp.example.", "printer."), "192.0.2.25"


@contextmanager
def dns_server(namespace: Path, address: str = "") -> Iterator[set[str]]:
    """Answer for `OWN_NAMES` in a container's network namespace; yields the addresses of the clients."""
    server = namespaces.inside(namespace, lambda: socket.socket(type=socket.SOCK_DGRAM))
    server.bind((address, 53))
    clients: set[str] = set()

    def serve() -> None:
        while (received := server.recvfrom(2048))[0]:
            clients.add(received[1][0])
            response = dns.message.make_response(dns.message.from_wire(received[0]))
            name = response.question[0].name
            if name.to_text().lower() in OWN_NAMES:
                response.answer.append(dns.rrset.from_text(name, 5, "IN", "A", OWN_ANSWER))
            else:
                response.set_rcode(dns.rcode.NXDOMAIN)
            server.sendto(response.to_wire(), received[1])

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield clients
    finally:
        server.sendto(b"", (address or "127.0.0.1", 53))
        thread.join()
        server.close()
