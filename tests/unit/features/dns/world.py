"""A world of names for tests, and questions about it."""

import dns.message
import dns.rcode

from plait.features.dns.resolver.answering import Answering, Forward
from plait.features.dns.resolver.entries import (
    Client,
    Entry,
    EntryChange,
    NamedEndpoint,
    NamedNetwork,
    NamedService,
)
from plait.features.dns.resolver.name_index import NameIndex

ZONE = "plait.internal"
WEB, DB, OTHER, THEIRS, BOTH = 1, 2, 3, 4, 5
"""Ports that ask: on networks web and db of one project, on another project's, and one joined with that; and
a container that is in db, too, and asks by way of other."""


def change(kind: str, id: object, entry: Entry | None) -> EntryChange:
    return EntryChange(kind, str(id), entry)


def world() -> list[EntryChange]:
    """web and db are joined; other has the same addresses, and nothing to do with them; theirs, of another
    project, is joined with web."""
    return [
        change("client", WEB, Client("web")),
        change("client", DB, Client("db")),
        change("client", OTHER, Client("other")),
        change("client", BOTH, Client("other", ("db",))),
        change(
            "network",
            "web",
            NamedNetwork(
                "front", "p", (("10.0.0.0/24", "shop.example"), ("fd00::/64", None)), ("db", "theirs")
            ),
        ),
        change("network", "db", NamedNetwork("back", "p", (("10.1.0.0/24", None),), ("web",))),
        change("network", "other", NamedNetwork("front", "q", (("10.0.0.0/24", None),))),
        change("network", "theirs", NamedNetwork("com", "q", (("10.2.0.0/24", "google.com"),), ("web",))),
        change("endpoint", "w1", NamedEndpoint("web", ("www", "web-1"), ("10.0.0.2", "fd00::2"))),
        change("endpoint", "w2", NamedEndpoint("web", ("www",), ("10.0.0.3",))),
        change("endpoint", "d1", NamedEndpoint("db", ("db", "www"), ("10.1.0.2",))),
        change("endpoint", "o1", NamedEndpoint("other", ("www",), ("10.0.0.2",))),
        change("endpoint", "t1", NamedEndpoint("theirs", ("google", "www", "lonely"), ("10.2.0.2",))),
        change(
            "service",
            "s1",
            NamedService(
                "web",
                ("shop",),
                ("10.0.0.100", "fd00::100"),
                ("10.0.0.2", "10.1.0.2"),
                (("tcp", 80, "http"), ("udp", 53, "")),
            ),
        ),
    ]


class Desk:
    """Asks an index as an endpoint at a port would."""

    def __init__(self, changes: list[EntryChange] | None = None) -> None:
        self.index = NameIndex(ZONE)
        self.index.apply(world() if changes is None else changes)
        self.answering = Answering(5, lambda: 7)

    def raw(self, client: int, data: bytes, *, by_tcp: bool = False) -> bytes | Forward | None:
        scope = self.index.client(client)
        assert scope is not None
        return self.answering.answer(scope, data, by_tcp=by_tcp)

    def ask(
        self, client: int, name: str, type: str = "A", **options: object
    ) -> dns.message.Message | Forward:
        """The answer as dnspython reads it."""
        question = dns.message.make_query(name, type, **options)  # type: ignore[arg-type]
        answer = self.raw(client, question.to_wire())
        if isinstance(answer, Forward):
            return answer
        assert answer is not None
        message = dns.message.from_wire(answer)
        assert question.is_response(message)
        return message

    def lookup(self, client: int, name: str, type: str = "A") -> list[str] | str:
        """The records' values, sorted; or the code, or "elsewhere"."""
        answer = self.ask(client, name, type)
        if isinstance(answer, Forward):
            return "elsewhere"
        if answer.rcode() != dns.rcode.NOERROR:
            return dns.rcode.to_text(answer.rcode())
        return sorted(item.to_text() for rrset in answer.answer for item in rrset)
