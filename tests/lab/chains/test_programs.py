"""Programs of others in a chain, unchanged: Suricata as a function, and Faucet as an application."""

import os
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest
from tests.lab.chains.conftest import Place, is_served
from tests.support.flowwatch import FlowWatch
from tests.support.traffic.datagrams import ask

from plait.features.chains.model import OnFailure
from plait.lab.answering import UDP_PORT
from plait.lab.processes import Process, spawn
from plait.lab.waiting import wait_until

SURICATA, FAUCET = (os.environ.get(f"{name}_ROOT", "") for name in ("SURICATA", "FAUCET"))
pytestmark = pytest.mark.skipif(not (SURICATA and FAUCET), reason="needs Suricata and Faucet: make chains")

INLINE = """%YAML 1.1
---
af-packet:
  - {interface: eth0, copy-iface: eth1, copy-mode: ips, threads: 1, cluster-id: 1, defrag: no}
  - {interface: eth1, copy-iface: eth0, copy-mode: ips, threads: 1, cluster-id: 2, defrag: no}
stream: {inline: yes, checksum-validation: no}
livedev: {use-for-tracking: no}
outputs:
  - fast: {enabled: yes, filename: fast.log}
"""
RULES = """drop udp any any -> any any (msg:"forbidden word"; content:"forbidden"; sid:1;)
alert tcp any any -> any any (msg:"whole connection"; flow:established,to_client; dsize:>0; sid:2;)
"""
SWITCH = """
vlans: {{chain: {{vid: 100}}}}
acls:
  no-datagrams:
    - rule: {{dl_type: 0x800, ip_proto: 17, udp_dst: {port}, actions: {{allow: 0}}}}
    - rule: {{dl_type: 0x86dd, ip_proto: 17, udp_dst: {port}, actions: {{allow: 0}}}}
    - rule: {{actions: {{allow: 1}}}}
dps:
  member:
    dp_id: 0x{datapath_id}
    hardware: Open vSwitch
    interfaces:
      1: {{native_vlan: chain, acls_in: [no-datagrams]}}
      2: {{native_vlan: chain}}
"""


def start(place: Place, namespace: str, command: Sequence[str], log: Path, env: Mapping[str, str]) -> Process:
    journal = place.lab.journal.path
    process = spawn(command, name=log.stem, journal=journal, log=log, namespace=namespace, env=env)
    place.stack.callback(process.kill)
    return process


def test_suricata_drops_by_content_and_is_bypassed_when_it_dies(place: Place, tmp_path: Path) -> None:
    appliance = place.appliance("h2")
    (tmp_path / "suricata.yaml").write_text(INLINE)
    (tmp_path / "rules").write_text(RULES)
    (loader,) = Path(SURICATA).glob("usr/lib/*-linux-gnu/ld-linux*")
    program = [str(loader), "--library-path", str(loader.parent), f"{SURICATA}/usr/bin/suricata"]
    files = ["-c", f"{tmp_path}/suricata.yaml", "-S", f"{tmp_path}/rules", "-l", str(tmp_path)]
    suricata = start(
        place, appliance.namespace, [*program, *files, "--af-packet"], tmp_path / "suricata.out", {}
    )
    function = place.function(appliance.ports, probe_ms=200)
    place.chain(function)
    place.wait_served()
    for client, address in place.pairs():
        assert ask(client, address, b"harmless", port=UDP_PORT) == place.server.name
        with pytest.raises(TimeoutError):
            ask(client, address, b"a forbidden word", port=UDP_PORT, patience_s=0.5)
    alerts = (tmp_path / "fast.log").read_text()
    assert alerts.count("forbidden word") == len(place.pairs()) <= alerts.count("whole connection")

    place.run(lambda intent: intent.functions.set(function.id, on_failure=OnFailure.BYPASS))
    suricata.kill(signal.SIGKILL)
    place.wait_served()
    assert ask(*place.pairs()[0], b"a forbidden word", port=UDP_PORT) == place.server.name


def test_faucet_switches_and_filters_on_its_own_bridge(place: Place, tmp_path: Path) -> None:
    host = place.lab.host("h2")
    function = place.function(place.bare_ports(host.name), controller="tcp:127.0.0.1:6653", probe_ms=200)
    (member,) = function.members
    place.chain(function)
    wait_until(lambda: "probes" in place.members(function)[0].reason, "the member is dead without Faucet")
    assert not is_served(*place.pairs()[0])

    (tmp_path / "faucet.yaml").write_text(SWITCH.format(port=UDP_PORT, datapath_id=member.ingress))
    files = {"CONFIG": "faucet.yaml", "LOG": "faucet.log", "EXCEPTION_LOG": "exceptions.log"}
    env = {f"FAUCET_{name}": str(tmp_path / file) for name, file in files.items()}
    command = [f"{FAUCET}/bin/osken-manager", "--ofp-listen-host=127.0.0.1", "faucet.faucet"]
    start(
        place, host.namespace, command, tmp_path / "faucet.out", env | {"FAUCET_PROMETHEUS_ADDR": "127.0.0.1"}
    )
    place.wait_served()
    for client, address in place.pairs():
        with pytest.raises(TimeoutError):
            ask(client, address, port=UDP_PORT, patience_s=0.5)
    learned = (tmp_path / "faucet.log").read_text()
    assert "L2 learned on Port 1" in learned
    assert "L2 learned on Port 2" in learned

    # Faucet replaces all flows of a switch that connects. Lost probes would change Plait's own.
    place.run(lambda intent: intent.functions.set(function.id, probe_ms=None))
    wait_until(lambda: "198.18.0.1" not in "".join(host.switch.flows()), "probes have ended")
    watch = FlowWatch.start(host)
    host.switch.appctl("bridge/reconnect", member.bridge)
    wait_until(lambda: (tmp_path / "faucet.log").read_text().count("Cold start") > 1, "Faucet begins anew")
    place.wait_served()
    assert watch.stop() == []
