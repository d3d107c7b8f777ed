"""The provider driver in Octavia's API. It only refuses what Plait can't do; `agent.py` does the rest.

Octavia answers a refusal with 501. An update names only the attributes that change; the others are false.
"""

from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any, NoReturn

from octavia.common import utils
from octavia_lib.api.drivers import data_models as models
from octavia_lib.api.drivers import exceptions, provider_base

from plait.intent.services.service_spec import MAX_PORTS
from plait_octavia import database
from plait_octavia.wanted import CHECKS, PROTOCOLS

_ALGORITHMS = ("SOURCE_IP_PORT", "SOURCE_IP")
_PHYSICAL = ("flat", "vlan")


class PlaitProviderDriver(provider_base.ProviderDriver):
    """Loaded as `plait` in `enabled_provider_drivers`. The base class refuses L7, flavors and failover."""

    def create_vip_port(
        self, loadbalancer_id: str, project_id: str, vip: dict[str, Any], additional_vips: Sequence[Any]
    ) -> NoReturn:
        """Check the network, and leave the port to Octavia."""
        kind = _neutron().get_network(vip["vip_network_id"]).provider_network_type
        if kind in _PHYSICAL:
            _refuse(f"a virtual IP can't be in a {kind} network: choose a tunnel network, and a floating IP")
        raise exceptions.NotImplementedError

    def loadbalancer_create(self, loadbalancer: models.LoadBalancer) -> None:
        try:
            _check_balancer(loadbalancer)
        except exceptions.UnsupportedOptionError:
            # Octavia rolls back its own database alone.
            if (
                _neutron().get_port(loadbalancer.vip_port_id).device_id
                == f"lb-{loadbalancer.loadbalancer_id}"
            ):
                _neutron().delete_port(loadbalancer.vip_port_id)
            raise

    def loadbalancer_update(self, old: models.LoadBalancer, new: models.LoadBalancer) -> None:
        _refuse_set(new, "vip_qos_policy_id", "vip_sg_ids")

    def listener_create(self, listener: models.Listener) -> None:
        _check_listener(listener)
        balancer = database.read(listener.loadbalancer_id)
        _check_count(1 if balancer is None else len(balancer.listeners) + 1)

    def listener_update(self, old: models.Listener, new: models.Listener) -> None:
        _check_listener(new)

    def pool_create(self, pool: models.Pool) -> None:
        _check_pool(pool)

    def pool_update(self, old: models.Pool, new: models.Pool) -> None:
        _check_pool(new)

    def member_create(self, member: models.Member) -> None:
        self.member_batch_update(member.pool_id, [member])

    def member_update(self, old: models.Member, new: models.Member) -> None:
        _refuse_set(new, "monitor_address")

    def member_batch_update(self, pool_id: str, members: Sequence[models.Member]) -> None:
        if (balancer := database.read_by_pool(pool_id)) is not None:
            own = (each for each in balancer.listeners if each.default_pool_id == pool_id)
            _check_members(members, balancer.addresses, own)

    def health_monitor_create(self, healthmonitor: models.HealthMonitor) -> None:
        _check_monitor(healthmonitor)

    def health_monitor_update(self, old: models.HealthMonitor, new: models.HealthMonitor) -> None:
        _check_monitor(new)

    def loadbalancer_delete(self, *_: object) -> None:
        """Accept every deletion."""

    listener_delete = pool_delete = member_delete = health_monitor_delete = loadbalancer_delete


def _check_balancer(balancer: models.LoadBalancer) -> None:
    _refuse_set(balancer, "vip_qos_policy_id", "vip_sg_ids")
    addresses = [balancer.vip_address, *(each["ip_address"] for each in balancer.additional_vips or ())]
    if len({":" in each for each in addresses}) != len(addresses):
        _refuse(f"virtual IPs {', '.join(addresses)} are too many: choose one of each IP version")
    listeners = balancer.listeners or ()
    _check_count(len(listeners))
    for listener in listeners:
        _check_listener(listener)
    for pool in balancer.pools or ():
        _check_pool(pool)
        own = (each for each in listeners if each.default_pool_id == pool.pool_id)
        _check_members(pool.members or (), addresses, own)
        if pool.healthmonitor:
            _check_monitor(pool.healthmonitor)


def _check_count(listeners: int) -> None:
    if listeners > MAX_PORTS:
        _refuse(f"{listeners} listeners are too many: {MAX_PORTS} is the most, use another load balancer")


def _check_listener(listener: models.Listener) -> None:
    _refuse_other(listener, "protocol", PROTOCOLS)
    _refuse_set(listener, "allowed_cidrs", "l7policies", "insert_headers")


def _check_pool(pool: models.Pool) -> None:
    _refuse_other(pool, "protocol", PROTOCOLS)
    _refuse_other(pool, "lb_algorithm", _ALGORITHMS)
    _refuse_set(pool, "tls_enabled")
    persistence = pool.session_persistence or {}
    if persistence and (persistence.get("type") != "SOURCE_IP" or persistence.get("persistence_granularity")):
        _refuse("this session persistence is not supported: choose SOURCE_IP, without a granularity")


def _check_members(
    members: Iterable[models.Member], addresses: Sequence[str], listeners: Iterable[Any]
) -> None:
    of_sctp = {each.protocol_port for each in listeners if each.protocol == "SCTP"}
    for member in members:
        _refuse_set(member, "monitor_address")
        if all((":" in each) != (":" in member.address) for each in addresses):
            _refuse(f"member {member.address} needs a virtual IP of its IP version: choose another address")
        if of_sctp - {member.protocol_port}:
            _refuse(f"SCTP ports are not translated: choose {min(of_sctp)}, not {member.protocol_port}")


def _check_monitor(monitor: models.HealthMonitor) -> None:
    _refuse_other(monitor, "type", CHECKS)
    _refuse_other(monitor, "http_method", ("GET",))
    _refuse_set(monitor, "domain_name")


def _refuse_other(thing: object, attribute: str, allowed: Iterable[str]) -> None:
    if (value := getattr(thing, attribute)) and value not in allowed:
        _refuse(f"{attribute} {value} is not supported: choose {' or '.join(allowed)}")


def _refuse_set(thing: object, *attributes: str) -> None:
    for attribute in attributes:
        if getattr(thing, attribute):
            _refuse(f"{attribute} is not supported: leave it out")


def _refuse(reason: str) -> NoReturn:
    raise exceptions.UnsupportedOptionError(user_fault_string=reason, operator_fault_string=reason)


@cache
def _neutron() -> Any:
    """Return Octavia's client of Neutron. Octavia creates a driver for each request."""
    return utils.get_network_driver()
