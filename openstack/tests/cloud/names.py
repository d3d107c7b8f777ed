"""DNS queries of guests."""

import dns.exception
import dns.message
import dns.query
import dns.rcode

from plait.lab import netns
from plait.lab.waiting import wait_until
from tests.cloud.machine import Machine


def resolve(namespace: str, server: str, name: str, type: str = "A") -> str | None:
    """Return the first record of the answer, or else its code; None without an answer."""
    query = dns.message.make_query(name, type)
    try:
        answer = netns.inside(namespace, lambda: dns.query.udp(query, server, 1))
    except dns.exception.Timeout:
        return None
    return answer.answer[0][0].to_text() if answer.answer else dns.rcode.to_text(answer.rcode())


def expect(guest: Machine, name: str, result: str, type: str = "A") -> None:
    """Wait until the server of a guest's lease gives this result."""
    wait_until(
        lambda: resolve(guest.namespace, guest.dns_servers[0], name, type) == result,
        f"{name} is {result}",
        timeout_s=30,
        every_s=0.2,
    )
