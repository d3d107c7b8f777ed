"""The parts that answer `plait metrics` and Prometheus."""

from collections.abc import Iterator
from functools import partial

from plait.agent.part import Part
from plait.agent.wiring.driver import Driver
from plait.features.metrics.cluster import cluster_samples
from plait.features.metrics.host import HostMetrics
from plait.features.metrics.server import Collect, MetricsServer


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the host's samples, and their HTTP server if the options name an address."""
    host, config = HostMetrics(driver), driver.config
    yield host
    if config.metrics_address is not None:
        pages: dict[str, Collect] = {
            "/metrics": host.samples,
            "/metrics/cluster": partial(cluster_samples, driver.store),
        }
        on_state = partial(driver.engine.components.set, "metrics")
        yield MetricsServer(config.metrics_address, pages, token=config.metrics_token, on_state=on_state)
