"""`plait why`: would it pass, and which rule decides? Without a packet, in a moment."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, TypedDict

import click

from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.model.security.policy import Protocol
from plait.model.spelling import KnownProtocol
from plait.operations.diagnose.why_text import (
    ends,
    entering_json,
    entering_lines,
    passage_json,
    passage_lines,
    served_json,
    served_lines,
)
from plait.operations.operation import Context, UsageError, agent_socket, names_of, operation
from plait.operations.parameters import ProtocolName
from plait.operations.results import Headline, Result

if TYPE_CHECKING:
    from plait.diagnose.why import Question, WhyVerdict

PASSES, DOES_NOT_PASS = 0, 1
PROTOCOLS = ProtocolName(each for each in Protocol if each is not Protocol.ANY)


WhyAnswer = TypedDict(
    "WhyAnswer",
    {
        "passes": bool,
        "verdict": str,
        "not_running": list[str],
        "reason": str | None,
        "way_out": str | None,
        "from": str | None,
        "to": str | None,
        "from_container": str | None,
        "to_container": str | None,
        "from_address": str | None,
        "to_address": str | None,
        "domain": str | None,
        "protocol": str | None,
        "port": int | None,
        "notes": list[str],
        "conditions": list[str],
        "down": list[str],
        "passes_when_up": bool,
        "there": dict[str, Any] | None,
        "back": dict[str, Any] | None,
        "service": dict[str, Any] | None,
        "from_outside": dict[str, Any] | None,
    },
)


@operation(
    "why",
    "plait why web-1 db-1 --port 5432",
    "plait why web-1 api.example.com:443",
    "plait why --from-outside 198.51.100.7 203.0.113.20:443",
    "plait why --from-outside 198.51.100.7 db-1 --port 5432",
)
@click.argument("source", metavar="FROM", shell_complete=names_of("port"))
@click.argument("target", metavar="TO", required=False, shell_complete=names_of("port"))
@click.option("--port", "number", type=click.IntRange(0, 65535), metavar="PORT", help="Destination port.")
@click.option(
    "--protocol",
    type=PROTOCOLS,
    help="The protocol; others by name or number, like gre or 47 [default: tcp with --port, else icmp: "
    "a ping].",
)
@click.option("--from-address", metavar="ADDRESS", help="Use this one of FROM's addresses.")
@click.option("--to-address", metavar="ADDRESS", help="Use this one of TO's addresses.")
@click.option(
    "--from-outside",
    "client",
    metavar="CLIENT",
    help="Start from this external address, instead of FROM. TO is then a port, a service, an address, "
    "or like 203.0.113.20:443.",
)
@agent_socket
async def why(
    context: Context, source: str, target: str | None, client: str | None, number: int | None, **asked: Any
) -> Result[WhyAnswer]:
    """Would a connection pass, and which rule decides?

    FROM is a port, a container, [PROJECT/]SERVICE of Compose, or 'internet'. TO may also be a service,
    an address, a site, or a DNS name as FROM's endpoint would resolve it.
    The answer comes from the store: security groups and their rules, routers, services, NAT and published
    ports. If an agent runs here, it includes endpoints in racks and, if FROM is on this host, the gateway
    host. 'plait trace' follows the flows themselves. Ports that are down are judged as if they were up, and
    named. "Would pass": the rules allow it, but a service of Compose does not run. "May pass" depends on
    external routers, or on a host's firewall that likely blocks it. Exit code 0: the connection and its reply
    pass, or would pass. 1: they do not.
    """
    if client is None and target is None:
        raise click.UsageError("Missing argument 'TO'.")
    to = source if target is None else target
    if client is not None:
        if target is not None or asked["from_address"] is not None:
            raise click.UsageError("--from-outside replaces FROM and its address")
        to, own = ends(source)
        number = _number(own) if own else number
    elif (parts := ends(to))[1]:
        if number not in (None, _number(parts[1])):
            raise UsageError(f"{to} has a port already", f"leave out --port {number}")
        to, number = parts[0], _number(parts[1])
    question = _question(number, **asked)
    stand_in = ""
    if client is None and source == "internet" and not await _has_port(context, source):
        from plait.model.security.domains import SOME_PUBLIC_ADDRESS

        stand_in = "" if asked["from_address"] else SOME_PUBLIC_ADDRESS[6 if ":" in to else 4]
        client = asked["from_address"] or stand_in
    answer = await _verdict(context, to, question, source=source, client=client)
    answer.stand_in = stand_in
    return Result(_as_json(answer), _lines(answer), code=PASSES if answer.passes else DOES_NOT_PASS)


async def _has_port(context: Context, name: str) -> bool:
    from plait.intent.errors import NotFound
    from plait.intent.lookup.containers import PortLookup

    try:
        return bool(await PortLookup(context.store, context.project).ports(name))
    except NotFound:
        return False


async def _verdict(
    context: Context, to: str, question: "Question", *, source: str, client: str | None
) -> "WhyVerdict":
    from plait.diagnose.why import why as ask
    from plait.diagnose.why import why_from_outside
    from plait.operations.diagnose.agent_knowledge import knowledge_of_agent

    store, project = context.store, context.project
    for feature in FEATURE_DIAGNOSIS if context.agent_view is None else ():
        if answer := await feature.why_name(store, project, to, question, source=source, client=client):
            return answer
    if client is not None:
        return await why_from_outside(store, client, to, question, project=project)
    return await ask(store, project, source, to, question, knowledge=await knowledge_of_agent(context, to))


def _number(text: str) -> int:
    if not text.isascii() or not text.isdigit() or int(text) > 65535:
        raise UsageError(f"{text!r} is not a port number", "choose 0 to 65535")
    return int(text)


def _question(
    number: int | None, *, protocol: KnownProtocol | None, from_address: str | None, to_address: str | None
) -> "Question":
    from plait.diagnose.why import Question

    usual = Protocol.ICMP if number is None else Protocol.TCP
    chosen = usual if protocol is None else protocol.protocol
    if chosen.has_ports and number is None:
        raise click.UsageError(f"--protocol {chosen} needs --port")
    if not chosen.has_ports and number is not None:
        raise UsageError(f"{chosen} has no ports", "leave --port out, or choose another --protocol")
    return Question(protocol=chosen, number=number or 0, from_address=from_address, to_address=to_address)


# -- for people


def _headline(answer: "WhyVerdict") -> Headline:
    word, colour = ("passes", "green") if answer.passes else ("does not pass", "red")
    if answer.passes and answer.conditions:
        word, colour = "may pass", "yellow"
    if absent := answer.not_running:
        fact = f"{' and '.join(absent)} {'do' if absent[1:] else 'does'} not run"
        if answer.passes:
            word, colour = f"{'might' if answer.conditions else 'would'} pass, but {fact}", "yellow"
        else:
            word = f"{word}, and {fact}"
    return Headline(word, colour, _what(answer))


def _lines(answer: "WhyVerdict") -> Iterator[str | Headline]:
    yield _headline(answer)
    if answer.reason:
        yield f"  because {answer.reason}"
    for condition in answer.conditions:
        yield f"  only if {condition}"
    if answer.remedy:
        yield f"  remedy: {answer.remedy}"
    for note in answer.notes:
        yield f"  note: {note}"
    for name, passage in (("there", answer.there), ("and back", answer.back)):
        if passage is not None:
            yield ""
            yield name
            yield from passage_lines(answer.stored, passage)
    if answer.entering is not None:
        yield ""
        yield from entering_lines(answer.stored, answer.entering)
    elif answer.served is not None:
        yield ""
        yield from served_lines(answer.stored, answer.served)


def _what(answer: "WhyVerdict") -> str:
    if answer.source is None:
        return _from_outside(answer)
    source = f"{answer.source.shown_name}{answer.source.title_aside}"
    target = None if answer.target is None else f"{answer.target.shown_name}{answer.target.title_aside}"
    if answer.served is not None:
        target = answer.served.state.service.name
    attempt = answer.attempt
    if attempt is None:
        return f"{source} to {target}"
    number = f" {attempt.number}" if attempt.protocol.has_ports else ""
    ends = f"{attempt.source} to {attempt.target}"
    names = f"{source} to {target or attempt.domain or attempt.target}"
    return f"{names}, {attempt.protocol}{number} ({ends})"


def _from_outside(answer: "WhyVerdict") -> str:
    entering = answer.entering
    assert entering is not None
    number = f" {entering.number}" if entering.protocol.has_ports else ""
    return f"{entering.client} to {entering.address}, {entering.protocol}{number}"


# -- for programs


def _as_json(answer: "WhyVerdict") -> WhyAnswer:
    attempt, stored = answer.attempt, answer.stored
    return {
        "passes": answer.passes,
        "verdict": _headline(answer).verdict,
        "not_running": answer.not_running,
        "reason": answer.reason or None,
        "way_out": answer.remedy or None,
        "from": None if answer.source is None else answer.source.name,
        "to": None if answer.target is None else answer.target.name,
        "from_container": None if answer.source is None else answer.source.container_name,
        "to_container": None if answer.target is None else answer.target.container_name,
        "from_address": None if attempt is None else attempt.source,
        "to_address": None if attempt is None else attempt.target,
        "domain": None if attempt is None else attempt.domain,
        "protocol": None if attempt is None else str(attempt.protocol),
        "port": None if attempt is None or not attempt.protocol.has_ports else attempt.number,
        "notes": list(answer.notes),
        "conditions": list(answer.conditions),
        "down": list(answer.down),
        "passes_when_up": answer.passes or answer.is_only_down,
        "there": None if answer.there is None else passage_json(stored, answer.there),
        "back": None if answer.back is None else passage_json(stored, answer.back),
        "service": None if answer.served is None else served_json(stored, answer.served),
        "from_outside": None if answer.entering is None else entering_json(stored, answer.entering),
    }
