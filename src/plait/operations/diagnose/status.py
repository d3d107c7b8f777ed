"""`plait status`: one screen, one exit code."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import aclosing, suppress
from typing import NoReturn, TypedDict

import click
from msgspec.structs import replace

from plait.diagnose.agent_view import REFUSAL_CALL, AgentView
from plait.diagnose.problems import AcceptedRow, PairOfHosts, ProblemRow, accepted_row, line_of, row_of
from plait.diagnose.status import HostOverview, Overview, overview, overviews, settled_overview
from plait.intent.cluster.silent_hosts import since_text, utc_text
from plait.intent.errors import counted
from plait.model.entities import KERNEL_FORWARDS, Problem
from plait.model.health import fault_kinds
from plait.model.messages import Message
from plait.operations.lists import watch_option
from plait.operations.operation import Context, operation
from plait.operations.results import Block, Columns, Result, Table
from plait.runtime import agentless
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import Store, StoreUnavailable
from plait.store.follow import reread
from plait.store.open import without_password

WELL, NO_STORE, DEGRADED = 0, 1, 3
COLUMNS = ("host", "state", "datapath", "components", "up", "down", "error", "silent", "unknown", "fast")
WIDE = ("underlay", "encryption", "version", "controller")
SPARE = ("datapath", "fast", "components")
_AGENT_TIMEOUT_S = 3.0
PAIRS_SHOWN = 10
PROBLEMS_SHOWN = 10
"""The number of problems that are printed for each kind of object but hosts."""


class HostStatus(TypedDict):
    """A host, with the number of its ports in each state."""

    host: str
    state: str
    underlay: str | None
    tunnel_ports: dict[str, int]
    datapath: str | None
    fast_path: str | None
    budgets: str | None
    encryption: str | None
    version: str | None
    controller: str | None
    lacks: list[str]
    components: str | None
    up: int
    down: int
    error: int
    silent: int
    unknown: int
    silent_since: str | None
    health: dict[str, str]
    problems: list[str]


class StoreStatus(TypedDict):
    """The store; its URL has no password."""

    url: str
    reachable: bool
    problems: list[str]


class PairRow(TypedDict):
    """Two hosts that encrypt, and how they reach each other."""

    hosts: list[str]
    answers: bool
    relay: str | None
    since: str | None
    slow: str | None
    addresses: list[str]


class ChainStatus(TypedDict):
    """A chain. `state` is the worst of its functions' states."""

    name: str
    project: str
    state: str
    problems: list[str]


class StatusAnswer(TypedDict):
    """The state of the cluster, with the numbers of floating IPs and published ports.

    `problems` is the whole verdict: `well` is true when it is empty. `notices` and `accepted` are no part
    of it.
    """

    well: bool
    problems: list[ProblemRow]
    store: StoreStatus
    hosts: list[HostStatus]
    floating: int
    published: int
    pairs: list[PairRow]
    chains: list[ChainStatus]
    notices: list[str]
    accepted: list[AcceptedRow]


class ViewRow(TypedDict):
    """The host whose agent has answered, and when it lost the store, at the latest."""

    host: str
    since: str | None


class StatusFromAgent(StatusAnswer):
    """The command's answer while the store is unreachable."""

    agent_view: ViewRow


@operation("status", "plait status", "plait status --wait 30 -q", "plait status --watch")
@click.option(
    "--wait", "wait_s", type=float, metavar="SECONDS", help="Wait until all is well, at most for this time."
)
@watch_option
async def status(context: Context, wait_s: float | None, watch: bool) -> Result[StatusAnswer]:
    """Show the health of the store, and of all hosts, ports, services, applications and chains.

    All is well when every declared object is in force, and was seen to work as far as Plait can see. A port
    or service that is not ready gets 3 seconds to come up or to be deleted before it counts as a problem.
    A notice is listed and does not count, and so is a problem that is accepted or in maintenance.

    Exit code 0: all is well. 3: something is not, or no host is known. 1: the store gives no answer; the
    command then shows the view of this host's agent, if one runs.
    """
    if watch and wait_s is not None:
        raise click.UsageError("--wait and --watch exclude each other")
    if context.agent_view is not None:
        return await _from_agent(context, context.agent_view)
    if agentless.lacks_store(context.store_url):
        wait_s = None  # No host will ever report there.
    try:
        if wait_s is None:
            context.refuse_missing_store()
        if watch:
            await _follow(context, context.store)
        seen, answered_ms = await _read(context, context.store, wait_s)
    except StoreUnavailable:
        # A missing file's own remedy is to create an object, after which no dump would load.
        if context.store_url.startswith("sqlite:") and (refusal := await _refusal(context)):
            raise StoreUnavailable(refusal) from None
        raise
    if context.bundle is not None:
        made = context.bundle.header
        source = f"bundle of {made.made_at} UTC, by Plait {made.version} on {made.machine}"
    else:
        source = f"store {_short_url(context)} answers ({answered_ms:.0f} ms)"
    return Result(_answer(context, seen), [source, *_text(seen)], code=WELL if seen.is_well else DEGRADED)


async def _from_agent(context: Context, view: AgentView) -> Result[StatusFromAgent]:
    """Report only the problems that the agent sees: an object may look broken because a view lacks parts."""
    seen = await overview(context.store)
    healths = filter(None, (host.state.health for host in seen.hosts))
    reported = {(problem.name, problem.text) for health in healths for problem in health.problems}
    hosts = tuple(replace(each, has_store=False) for each in seen.hosts)
    seen = replace(
        seen,
        hosts=hosts,
        of_features=(),
        copies=(),
        others=tuple(each for each in seen.others if (each.name, each.text) in reported),
    )
    answer: StatusFromAgent = {
        **_answer(context, seen),
        "agent_view": {"host": view.host, "since": utc_text(view.since)},
    }
    source = f"store {_short_url(context)} is unreachable{view.since_text}"
    return Result(answer, [source, *view.caveats(), *_text(seen)], code=NO_STORE)


def _short_url(context: Context) -> str:
    """The paths of a cluster's certificates are long, and never change."""
    return without_password(context.store_url).partition("?")[0]


async def _read(context: Context, store: Store, wait_s: float | None) -> tuple[Overview, float]:
    """Return the overview, and the milliseconds that the store takes for one read."""
    seen = None if wait_s is None else await _until_well(context, store, wait_s)
    began = time.monotonic()
    await store.get([keys.ROOT])
    answered_ms = (time.monotonic() - began) * 1000
    if seen is None:
        seen = await (settled_overview if context.bundle is None else overview)(store)
    return await _for_caller(context, seen), answered_ms


async def _for_caller(context: Context, seen: Overview) -> Overview:
    """Return what the caller may see. A store without hosts may be one that the agent here refuses."""
    if not seen.hosts and (refusal := await _refusal(context)):
        fault = fault_kinds.NO_HOST.quoting(refusal, after="no host is known, and ")
        seen = replace(seen, no_host=fault.of("cluster", ""))
    return seen.visible(is_admin=context.is_admin)


async def _refusal(context: Context) -> Message | None:
    """Return why the agent here does not follow the caller's store, if it runs and does not."""
    from plait.agent.api.calls import CallFailed

    with suppress(CallFailed):
        url = without_password(context.store_url)
        problem, remedy = await context.call(REFUSAL_CALL, timeout_s=_AGENT_TIMEOUT_S, store=url)
        if problem:
            return Message(f"the agent here keeps its flows, because {problem}", remedy)
    return None


async def _follow(context: Context, store: Store) -> NoReturn:
    """Send the status whenever it has changed."""
    last = None
    async with aclosing(reread(store, lambda: settled_overview(store))) as states:
        while True:
            seen = await _for_caller(context, await anext(states))
            if (answer := _answer(context, seen)) != last:
                context.send(Result(answer, _text(seen), is_streamed=True))
            last = answer


async def _until_well(context: Context, store: Store, wait_s: float) -> Overview:
    """Return the first healthy overview, or the last one at the timeout."""
    context.activity = "waiting for the store"
    retry = Retry(last_s=0.5)
    last: Overview | None = None
    unavailable: StoreUnavailable | None = None
    try:
        async with asyncio.timeout(wait_s):
            while True:
                try:
                    context.refuse_missing_store()
                    async with aclosing(overviews(store)) as seen:
                        async for last in seen:
                            if last.is_well:
                                return last
                            context.activity = list(_findings(last))[-1]
                except StoreUnavailable as error:
                    last, unavailable = None, error
                    await retry.pause()
    except TimeoutError:
        if last is not None:
            return last
        raise unavailable or StoreUnavailable(f"the store gave no answer within {wait_s:g} s") from None


def _answer(context: Context, seen: Overview) -> StatusAnswer:
    url = without_password(context.store_url)
    return {
        "well": seen.is_well,
        "problems": [row_of(each) for each in seen.verdict],
        "store": {
            "url": url,
            "reachable": context.agent_view is None,
            "problems": list(map(str, seen.problems)),
        },
        "hosts": [_row(host) for host in seen.hosts],
        "floating": seen.floating,
        "published": seen.published,
        "pairs": [_pair_row(pair) for pair in seen.pairs],
        "chains": _chain_rows(seen),
        "notices": seen.notices,
        "accepted": [accepted_row(*pair) for pair in seen.accepted],
    }


def _text(seen: Overview) -> Iterator[Block]:
    yield from (*(line_of(problem) for problem in seen.verdict if problem.kind == "store"), "")
    if not seen.hosts:
        yield from (*_problems(seen), seen.no_host.text)
        return
    has_unknown = any(host.unknown for host in seen.hosts)
    columns = [each for each in COLUMNS if each != "unknown" or has_unknown]
    rows = [{**_row(host), "fast": _is_fast(host)} for host in seen.hosts]
    yield Table(rows, Columns(columns, wide=WIDE, spare=SPARE))
    yield from ("", *_findings(seen))


def _findings(seen: Overview) -> Iterator[str]:
    """Yield the problems, and the verdict."""
    for host in seen.hosts:
        yield from (f"{host.state.host.name}: {problem}" for problem in host.problems)
    for host in seen.hosts:
        if host.slower_because:
            yield f"{host.state.host.name}: slower than it could be, the fast path is {host.slower_because}"
        if host.unguarded_because:
            yield (
                f"{host.state.host.name}: open to floods, the per-port frame limits are "
                f"{host.unguarded_because}"
            )
    yield from _problems(seen)
    yield from _accepted(seen)
    yield from seen.notices[:PROBLEMS_SHOWN]
    if more := len(seen.notices[PROBLEMS_SHOWN:]):
        yield f"{counted(more, 'more notice')} ('plait status -o json' lists all)"
    yield from _backups(seen)
    yield from _pairs(seen)
    ports, up = sum(host.ports for host in seen.hosts), sum(host.up for host in seen.hosts)
    alive = sum(host.state.alive or host.held is not None for host in seen.hosts)
    verdict = "all is well" if seen.is_well else "degraded"
    yield (
        f"{verdict}: {alive} of {len(seen.hosts)} hosts alive, {up} of {ports} ports up{_unknown(seen)}"
        f"{_chains(seen)}{_outside(seen)}"
    )


def _problems(seen: Overview) -> Iterator[str]:
    """Yield the first problems of each kind; those of the store and of hosts have their own places."""
    by_kind: dict[str, list[Problem]] = {}
    for each in seen.verdict:
        if each.kind not in ("store", "host") and each.code != fault_kinds.NO_HOST.code:
            by_kind.setdefault(each.kind, []).append(each)
    for kind, problems in by_kind.items():
        yield from map(line_of, problems[:PROBLEMS_SHOWN])
        if more := len(problems[PROBLEMS_SHOWN:]):
            yield f"{kind}: {counted(more, 'more problem')} ('plait status -o json' lists all)"


def _accepted(seen: Overview) -> Iterator[str]:
    """Yield the first accepted problems without their remedies, which the operator has declined."""
    accepted = seen.accepted
    for problem, acceptance in accepted[:PROBLEMS_SHOWN]:
        until = f" until {utc_text(acceptance.until)}" if acceptance.until else ""
        state = "in maintenance" if acceptance.is_maintenance else f"accepted{until}"
        yield f"{state}: {Message.ending_in(line_of(problem), problem.remedy).problem}"
    if more := len(accepted[PROBLEMS_SHOWN:]):
        yield f"{counted(more, 'more accepted problem')} ('plait problem list' lists all)"


def _backups(seen: Overview) -> Iterator[str]:
    """Warn of a state that one disk could lose. The verdict stays well, because all objects are in force."""
    if seen.copies and any(host.held and not host.held.is_by_seal for host in seen.hosts):
        where = seen.hosts[0].newest_copy or "the host with the newest standby copy"
        yield f"to keep the changes that this store lacks, run 'plait cluster recover' on {where}"
    elif len(seen.copies) == 1 and all(one.code != fault_kinds.CONFINED_NO_COPY.code for one in seen.others):
        yield (
            f"warning: only {seen.copies[0]} has the cluster's current state: run a second host, or copy "
            "/var/lib/plait/standby to another machine"
        )


def _pairs(seen: Overview) -> Iterator[str]:
    """Describe the paths between encrypting hosts; in large clusters only those that could be better."""
    # The verdict has the pairs without an answer.
    answering = [pair for pair in seen.pairs if pair.answers]
    shown = [pair for pair in answering if pair.relay or len(seen.pairs) <= PAIRS_SHOWN]
    for pair in shown:
        slow = f"; slow: {pair.slow}" if pair.slow else ""
        at = f", at {' and '.join(pair.addresses)}" if pair.addresses and not pair.relay else ""
        yield f"{' and '.join(pair.hosts)}: {pair.path_text}{since_text(pair.since)}{at}{slow}"
    if others := len(answering) - len(shown):
        causes = [pair.slow for pair in seen.pairs if pair.slow and pair.answers and not pair.relay]
        slow = f"; {len(causes)} of them slow, such as: {causes[0]}" if causes else ""
        yield f"{counted(others, 'other pair')} of hosts: directly{slow}"


def _pair_row(pair: PairOfHosts) -> PairRow:
    return {
        "hosts": list(pair.hosts),
        "answers": pair.answers,
        "relay": pair.relay or None,
        "since": utc_text(pair.since),
        "slow": pair.slow or None,
        "addresses": list(pair.addresses),
    }


def _chain_rows(seen: Overview) -> list[ChainStatus]:
    return [
        {
            "name": each.name,
            "project": each.project,
            "state": each.condition,
            "problems": list(map(str, each.problems)),
        }
        for each in seen.of_features
        if each.kind == "chain"
    ]


def _chains(seen: Overview) -> str:
    """Like ", 1 of 2 chains passing"; nothing without chains."""
    states = [each["state"] for each in _chain_rows(seen)]
    return f", {states.count('passing')} of {counted(len(states), 'chain')} passing" if states else ""


def _unknown(seen: Overview) -> str:
    """Like ", 3 unknown"; nothing while all agents run."""
    unknown = sum(host.unknown for host in seen.hosts)
    return f", {unknown} unknown" if unknown else ""


def _outside(seen: Overview) -> str:
    """Like ", 2 floating IPs, 1 published port"; counts of zero are left out."""
    counts = ((seen.floating, "floating IP"), (seen.published, "published port"))
    return "".join(f", {counted(count, what)}" for count, what in counts if count)


def _row(host: HostOverview) -> HostStatus:
    live = host.state.live
    return {
        "host": host.state.host.name,
        "state": host.condition,
        "underlay": live.vtep if live is not None else None,
        "tunnel_ports": live.ports if live is not None else {},
        "datapath": live.datapath if live is not None else None,
        "budgets": (live.budgets or None) if live is not None else None,
        "fast_path": (live.fast_path or None) if live is not None else None,
        "encryption": (live.encryption or None) if live is not None else None,
        "version": (live.version or None) if live is not None else None,
        "controller": host.state.controller,
        "lacks": list(host.state.agentless.lacks) if host.state.agentless is not None else [],
        "components": _components(host),
        "up": host.up,
        "down": host.down,
        "error": host.error,
        "silent": host.silent,
        "unknown": host.unknown,
        "silent_since": utc_text(host.state.silent_since),
        "health": _health(host),
        "problems": list(host.problems),
    }


def _is_fast(host: HostOverview) -> str | None:
    """Whether the fast path forwards connections: "on" or "off"; None where the kernel forwards anyway."""
    live = host.state.live
    if live is None or not live.fast_path:
        return None
    if not live.is_userspace and live.fast_path in ("off", KERNEL_FORWARDS):
        return None
    return live.fast_path.partition(",")[0].partition(":")[0]


def _components(host: HostOverview) -> str | None:
    """Like "5 ok" or "4 of 5 ok"."""
    health = _health(host)
    well = sum(state == "ok" for state in health.values())
    if not health:
        return None
    return f"{well} ok" if well == len(health) else f"{well} of {len(health)} ok"


def _health(host: HostOverview) -> dict[str, str]:
    return dict(host.state.health.components) if host.state.health is not None else {}
