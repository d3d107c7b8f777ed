"""The store: it answers, has free space, and its records agree with each other."""

from urllib.parse import urlsplit

from plait.doctor import firewall
from plait.doctor.checks.cluster import member_files
from plait.doctor.facts import Facts, opened_store
from plait.doctor.finding import Results, error, warning
from plait.intent import audit
from plait.intent.lookup import listing
from plait.intent.lookup.room import address_usage
from plait.store.open import without_password

_NEARLY_FULL = 0.9
_FAULTS_SHOWN = 5


async def store(facts: Facts) -> Results:
    """The store answers, and reports no problem of its own."""
    url = without_password(facts.config.store).partition("?")[0]
    if isinstance(facts.cluster, Exception):
        port = urlsplit(url).netloc.rpartition(":")[2]
        problem = f"{url} gives no answer ({facts.cluster})"
        remedy = "start the store, or correct option store"
        if member_files(facts.config):
            remedy = (
                f"run 'systemctl start etcd' and '{firewall.OPEN}' on the managers; "
                "'journalctl -u etcd' there shows why etcd stopped"
            )
        yield (
            await firewall.to_server(facts, problem, remedy, int(port))
            if port.isdecimal()
            else error(problem, remedy)
        )
        return
    yield f"{url} answers"
    for problem in facts.cluster.overview.problems:
        yield error(problem, "see docs/how-to/etcd.md")


async def records(facts: Facts) -> Results:
    """No claim is leaked, missing or doubled, and subnets have addresses left."""
    facts.need_cluster()
    async with opened_store(facts.config) as opened:
        faults = await audit(opened)
        # A change of several transactions looks like a fault while it is half done.
        faults = sorted({*faults} & {*await audit(opened)}) if faults else []
        usage = await address_usage(opened)
        subnets = await listing.subnets(opened, None)
    for fault in faults[:_FAULTS_SHOWN]:
        remedy = "recreate the object, or restore a backup; 'plait audit' lists all such faults"
        yield error(fault, remedy)
    for subnet in subnets:
        if (share := usage.get(subnet.id, 0)) >= _NEARLY_FULL:
            yield warning(
                f"subnet {subnet.prefix} of project {subnet.project} has allocated {share:.0%} "
                "of its addresses",
                "add a subnet ('plait subnet create'), widen its pool, or delete ports",
            )
