"""The border's configuration in a real GoBGP on the loopback. `scripts/speakers` tries other versions."""

import asyncio
import json
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from tests.support.daemons.gobgp import ASN
from tests.support.daemons.local_gobgp import PORT

from plait.features.border.daemon import configuration
from plait.features.border.imports import Scope, Underlay
from plait.features.border.model import BgpNeighbour
from plait.features.border.rejected import RejectedRoutes
from plait.features.border.session import Session
from plait.lab.waiting import wait_until
from plait.model.routing.route_targets import private_target
from plait.reach.evpn.gobgp import Gobgp, GobgpError
from plait.reach.evpn.routes import Segment
from plait.reach.refusals import Refusals

from .bgp_speaker import Speaker

pytestmark = pytest.mark.slow

HERE, THERE, RACK = "127.77.1.1", "127.77.1.2", "192.0.2.50"
OURS, THEIRS = private_target("ours"), private_target("theirs")
WEB = Segment(vni=100, exports=frozenset({f"{ASN}:100"}), private=OURS).completed(ASN)
SCOPE = Scope({"web": WEB}, {}, Underlay(HERE))
ROUTES: list[tuple[dict[str, Any], str]] = [
    ({"as_path": (65009, ASN), "marks": (THEIRS, "1:7")}, "used"),
    ({"as_path": (65009, ASN), "marks": (OURS,), "next_hop": HERE}, "ignored"),
    ({"vni": 7, "target": "1:7"}, "ignored"),
    ({"as_path": (65009, ASN)}, f"its AS path has this cluster's AS {ASN}"),
    ({"originator": HERE}, f"its originator has this host's BGP identifier {HERE}"),
    ({"target": "1:7"}, f"its route target is 1:7, not {ASN}:100"),
    ({"next_hop": "224.0.0.5"}, "224.0.0.5 is not a unicast address"),
    ({}, "used"),
]
until = partial(asyncio.to_thread, partial(wait_until, timeout_s=60))


def write_config(path: Path, *, is_plain: bool) -> None:
    """A plain one has only the policy of Plait 0.5.0."""
    config = configuration(HERE, [BgpNeighbour(address=RACK, asn=ASN, local_asn=ASN)], SCOPE.targets)
    config["global"]["config"]["port"] = PORT
    config["neighbors"][0]["config"]["neighbor-address"] = THERE  # Plait takes no neighbour on a loopback.
    config["neighbors"][0]["transport"]["config"]["passive-mode"] = True
    if is_plain:
        del config["policy-definitions"][1]["statements"][:-1]
        del config["defined-sets"]["bgp-defined-sets"]["as-path-sets"]
    path.write_text(json.dumps(config))


@pytest.fixture(params=["started", "reloaded"])
async def session(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Session]:
    config, api = tmp_path / "config", f"unix://{tmp_path}/api"
    write_config(config, is_plain=request.param == "reloaded")
    command = ["gobgpd", "-t", "json", "-f", str(config), f"--api-hosts={api}", "--pprof-disable"]
    with subprocess.Popen(command) as daemon:
        gobgp, peers = Gobgp(api), []
        try:
            async with asyncio.timeout(60):
                while not peers:
                    with suppress(GobgpError):
                        await gobgp.open()
                        peers = await gobgp.neighbours()
                    await asyncio.sleep(0.05)
                write_config(config, is_plain=False)
                daemon.send_signal(signal.SIGHUP)
                policy = partial(subprocess.check_output, ["gobgp", "--target", api, "policy"])
                await until(lambda: b"looped" in policy(), "GoBGP has reloaded")
            session = Session(gobgp, Refusals(), [THERE])
            following = asyncio.create_task(session.follow(lambda: None))
            yield session
            following.cancel()
        finally:
            await gobgp.close()
            daemon.kill()


async def test_gobgp_passes_on_another_host_of_its_as_and_each_rejection_has_a_reason(
    session: Session,
) -> None:
    macs = [f"02:aa:00:00:00:0{number}" for number in range(len(ROUTES))]

    def connect() -> Speaker | None:
        speaker = Speaker(THERE, HERE, 100, hold_s=0)
        return speaker if speaker.is_greeted() else None

    with closing(await until(connect, "GoBGP takes a session")) as speaker:
        for mac, (attributes, _) in zip(macs, ROUTES, strict=True):
            speaker.announce(mac, **{"next_hop": RACK} | attributes)
        await until(lambda: session.table.of_mac(macs[-1]), "the last route has arrived")
        listing = await RejectedRoutes().listing(session, THERE, SCOPE)
        (peer,) = await session.gobgp.neighbours()
        verdicts = {mac: "used" for mac in macs if session.table.of_mac(mac)}
    verdicts |= {key[3]: refusal.reason for key, refusal in listing.refused.items()}
    assert [verdicts.get(mac, "ignored") for mac in macs] == [verdict for _, verdict in ROUTES]
    assert (listing.own, peer.state.messages.received.update) == (1, len(ROUTES))
