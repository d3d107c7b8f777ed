"""The samples of the whole cluster. Only an agent that serves metrics imports them, with all diagnoses."""

from collections import Counter

from plait.diagnose.status import HostOverview, settled_overview
from plait.features.metrics import catalogue
from plait.features.metrics.exposition import Sample
from plait.intent.commit.allocation import address_usage
from plait.store import keys
from plait.store.api import Store

_STATES = ("ok", "degraded", "resting", "dead")


async def cluster_samples(store: Store) -> list[Sample]:
    """Return the samples of the whole cluster. Raises StoreError.

    They cost a read of all hosts, ports, services and claimed addresses.
    """
    seen = await settled_overview(store)
    hosts = Counter(map(_state, seen.hosts))
    warnings = Counter(each.is_warning for each in seen.verdict)
    codes = Counter(each.code for each in seen.verdict)
    subnets = await address_usage(store)
    return [
        catalogue.CLUSTER_PROBLEMS(warnings[False], "error"),
        catalogue.CLUSTER_PROBLEMS(warnings[True], "warning"),
        *(catalogue.CLUSTER_FAULTS(count, code) for code, count in sorted(codes.items())),
        catalogue.CLUSTER_ACCEPTED(len(seen.accepted)),
        *(catalogue.CLUSTER_HOSTS(hosts[state], state) for state in _STATES),
        catalogue.CLUSTER_VNIS(len((await store.snapshot(keys.VNIS)).items)),
        catalogue.CLUSTER_ADDRESSES(max(subnets.values(), default=0)),
        catalogue.CLUSTER_STORE_PROBLEMS(len(seen.problems)),
    ]


def _state(host: HostOverview) -> str:
    if host.state.health is None or host.state.lost_by:
        return "resting" if host.state.alive else "dead"
    return "ok" if all(problem.spares_host for problem in host.unaccepted) else "degraded"
