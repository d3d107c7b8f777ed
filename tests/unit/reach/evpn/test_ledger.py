"""Routes to send to GoBGP, by what changed since the last time."""

import random

from plait.reach.evpn.own_routes import Ledger
from plait.reach.evpn.routes import Key, MacRoute, Route

from .routes import route, vtep

NETWORK, PORTS = "red", "pqr"
ROUTES = [route(vtep("a"), ip=f"10.0.0.{number}") for number in range(5)]


def carry_out(ledger: Ledger) -> tuple[list[Route], list[Route]]:
    announce, withdraw = ledger.difference()
    ledger.sent(announce, withdraw)
    return announce, withdraw


def test_a_route_that_two_places_want_is_announced_once_and_withdrawn_with_the_last() -> None:
    ledger, shared = Ledger(), {ROUTES[0].key: ROUTES[0]}
    for port in "pq":
        ledger.want((NETWORK, port), shared)
    assert carry_out(ledger) == ([ROUTES[0]], [])
    ledger.want((NETWORK, "p"), {})
    assert carry_out(ledger) == ([], [])
    ledger.want((NETWORK, "q"), {})
    assert carry_out(ledger) == ([], [ROUTES[0]])


def test_gobgp_has_exactly_the_wanted_routes_after_any_sequence_of_events() -> None:
    """Places want other routes; GoBGP loses routes, restarts, or has routes that this host never sent."""
    for seed in range(200):
        dice, ledger = random.Random(seed), Ledger()
        wanted: dict[str, dict[Key, Route]] = {}
        for _ in range(30):
            match dice.randrange(6):
                case 0 | 1 | 2:
                    port = dice.choice(PORTS)
                    chosen = dice.sample(ROUTES, dice.randrange(4))
                    wanted[port] = {each.key: each for each in chosen}
                    ledger.want((NETWORK, port), wanted[port])
                case 3:
                    ledger.lost(dice.choice(ROUTES).key)
                case 4:
                    one = dice.choice(ROUTES)
                    ledger.received(
                        MacRoute(
                            rd=one.rd, mac=one.mac, ip=one.ip, vni=7, vtep="1.1.1.1", targets=one.targets
                        )
                    )
                case 5:
                    ledger.begin()
            if dice.random() < 0.5:
                carry_out(ledger)
        carry_out(ledger)
        assert ledger.announced == {key: each for routes in wanted.values() for key, each in routes.items()}
        assert ledger.difference() == ([], [])
