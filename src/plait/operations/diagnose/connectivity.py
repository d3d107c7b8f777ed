"""`plait connectivity-test`: a table of checks by host, then the places to look at."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, TypedDict

import click

from plait.intent.errors import counted
from plait.model.entities import TransportChoice
from plait.model.health.connectivity import Check, Outcome
from plait.operations.operation import Context, object_option, operation
from plait.operations.results import Block, Columns, Headline, Result, Table

if TYPE_CHECKING:
    from plait.diagnose.connectivity.conduct import ConnectivityRun

PASSED, FAILED = 0, 3


class CheckRow(TypedDict):
    """One check, from the endpoint on `host` to that on `to`."""

    host: str
    to: str
    check: Check
    family: int
    outcome: Outcome
    detail: str


class FindingRow(TypedDict):
    """Failed checks with one likely cause."""

    hosts: list[str]
    problem: str
    look_at: str


class ConnectivityAnswer(TypedDict):
    """A connectivity test. `hosts` began it; `absent` ones could not, each with its reason."""

    passed: bool
    transport: str
    hosts: list[str]
    absent: dict[str, str]
    checks: list[CheckRow]
    findings: list[FindingRow]
    notes: list[str]


@operation(
    "connectivity-test",
    "plait connectivity-test",
    "plait connectivity-test --host h1 --host h2 --transport geneve --inside-only",
)
@object_option(
    "--host", "hosts", multiple=True, help="Host that takes part; repeatable [default: all that can]."
)
@click.option(
    "--transport",
    type=click.Choice([each.value for each in TransportChoice], case_sensitive=False),
    help="Transport of the test's networks [default: the one that most networks have].",
)
@click.option(
    "--external",
    metavar="NETWORK",
    help="The external network for the egress and ingress checks. Hosts keep the addresses that they "
    "claim there.",
)
@click.option("--inside-only", is_flag=True, help="Send nothing to an external network, and publish no port.")
async def connectivity_test(
    context: Context, hosts: tuple[str, ...], transport: str | None, external: str | None, inside_only: bool
) -> Result[ConnectivityAnswer]:
    """Test the cluster with real packets, between endpoints that each host creates for the test.

    It checks all pairs of hosts in IPv4 and IPv6, routers, security groups, large packets (MTU), DHCP, DNS,
    load balancing, egress and ingress. The test cleans up after itself, even if this command is killed. Exit
    code 0: all checks passed. 3: one failed, or a host that --host names can't take part.
    """
    from plait.diagnose.connectivity.conduct import Scope, conduct

    if inside_only and external is not None:
        raise click.UsageError("--external and --inside-only exclude each other")
    scope = Scope(hosts, None if transport is None else TransportChoice(transport), external, inside_only)
    context.refuse_missing_store()
    done = await conduct(context.intent, scope, lambda now: setattr(context, "activity", now))
    answer = _answer(done, needs_all=bool(hosts))
    return Result(answer, _text(answer), code=PASSED if answer["passed"] else FAILED)


def _answer(done: "ConnectivityRun", *, needs_all: bool) -> ConnectivityAnswer:
    from plait.diagnose.connectivity.findings import findings

    found, order = findings(done), list(Check)
    checks = [
        CheckRow(
            host=host,
            to=each.to,
            check=each.check,
            family=each.version,
            outcome=each.outcome,
            detail=each.detail,
        )
        for host, results in sorted(done.results.items())
        for each in sorted(results, key=lambda each: (order.index(each.check), each.to, each.version))
    ]
    return {
        "passed": bool(checks) and not found and not (needs_all and done.absent),
        "transport": done.transport,
        "hosts": list(done.hosts),
        "absent": done.absent,
        "checks": checks,
        "findings": [
            {"hosts": list(each.hosts), "problem": each.problem, "look_at": each.look_at} for each in found
        ],
        "notes": done.notes,
    }


def _text(answer: ConnectivityAnswer) -> Iterator[Block]:
    outcomes: dict[str, dict[str, list[Outcome]]] = {host: {} for host in answer["hosts"]}
    for each in answer["checks"]:
        outcomes[each["host"]].setdefault(each["check"], []).append(each["outcome"])
    rows = [{"from": host, **{check: _cell(of) for check, of in by.items()}} for host, by in outcomes.items()]
    if rows:
        yield Table(rows, Columns(("from", *Check), spare=()))
        yield ""
    yield from _remarks(answer)
    yield _verdict(answer)


def _cell(outcomes: Sequence[Outcome]) -> str:
    """Like "4 ok", "2 of 4 failed" or "skipped"."""
    passed, failed = outcomes.count(Outcome.PASSED), outcomes.count(Outcome.FAILED)
    if failed:
        return f"{failed} of {passed + failed} failed"
    return f"{passed} ok" if passed else "skipped"


def _remarks(answer: ConnectivityAnswer) -> Iterator[str]:
    yield from (f"{host} takes no part: {reason}" for host, reason in answer["absent"].items())
    skipped: dict[str, tuple[dict[str, None], dict[str, None]]] = {}
    for each in answer["checks"]:
        if each["outcome"] is Outcome.SKIPPED and each["detail"]:
            hosts, checks = skipped.setdefault(each["detail"], ({}, {}))
            hosts[each["host"]] = checks[each["check"]] = None
    for reason, (hosts, checks) in skipped.items():
        yield f"{', '.join(hosts)} skipped {' and '.join(checks)}: {reason}"
    yield from answer["notes"]
    for finding in answer["findings"]:
        yield finding["problem"]
        yield f"  look at {finding['look_at']}"


def _verdict(answer: ConnectivityAnswer) -> Headline:
    if not answer["hosts"]:
        return Headline("failed", "red", "no host can take part")
    counts = Counter(each["outcome"] for each in answer["checks"])
    finished = len({each["host"] for each in answer["checks"]})
    hosts = counted(len(answer["hosts"]) + len(answer["absent"]), "host")
    tally = ", ".join(f"{counts[each]} {each}" for each in Outcome if counts[each])
    text = f"{finished} of {hosts} tested by {answer['transport']}" + (f"; checks: {tally}" if tally else "")
    return Headline("passed", "green", text) if answer["passed"] else Headline("failed", "red", text)
