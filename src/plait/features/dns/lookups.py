"""On-demand lookups of the names that a host's resolver does not know."""

import asyncio
from ipaddress import ip_address
from time import monotonic

from plait.agent.engine import Engine
from plait.features.dns.resolver.held_queries import Ask
from plait.features.dns.resolver.name_index import PLAIN_NAME
from plait.features.dns.resolver.network_names import TASKS
from plait.features.on_demand.inquiries import Inquiries
from plait.model.networks.dns_names import names_of_service
from plait.model.networks.lookups import LookupKind, Question
from plait.model.services import Service
from plait.protocols.token_buckets import TokenBuckets

QUERIES_PER_S = 500
"""Queries of one endpoint for which the store is read; further ones get the names that are known."""
_TASKS = f"{TASKS.decode()}."


class NameLookups:
    """Validates the resolver's lookups, because the resolver parses untrusted packets, and answers them.

    Names are not watched, because any name may be an alias, `example.org` too. Each is looked up at most once
    a second, so a new endpoint with a name that was just looked up is found a second later.
    """

    def __init__(self, engine: Engine, inquiries: Inquiries) -> None:
        self._engine = engine
        self._inquiries = inquiries
        self._allowance = TokenBuckets(QUERIES_PER_S, 1 / QUERIES_PER_S)

    async def answer(self, ask: Ask) -> bool:
        """Return when the view has all endpoints that answer; False if it can't have them."""
        port = self._engine.view.port_at(ask.client)
        if port is None or not all(map(_is_plain, ask.questions)):
            return False
        if not self._allowance.take(str(ask.client), monotonic()):
            return False
        questions = [*ask.questions, *(each for asked in ask.questions for each in self._for_backends(asked))]
        return None not in await asyncio.gather(*map(self._inquiries.answer, questions))

    def _for_backends(self, question: Question) -> list[Question]:
        """Return the question for a service, if a name is that of its backends."""
        if not question.subject.startswith(_TASKS):
            return []
        return [
            Question(question.network, LookupKind.SERVICE, each.id)
            for each in self._engine.view.members("services", question.network).values()
            if isinstance(each, Service) and question.subject.removeprefix(_TASKS) in names_of_service(each)
        ]


def _is_plain(question: Question) -> bool:
    """Whether a question is for a name, or for an address in canonical form."""
    if question.about is LookupKind.NAME:
        return PLAIN_NAME.fullmatch(question.subject) is not None
    try:
        is_canonical = str(ip_address(question.subject)) == question.subject and "%" not in question.subject
    except ValueError:
        return False
    return question.about is LookupKind.ADDRESS and is_canonical
