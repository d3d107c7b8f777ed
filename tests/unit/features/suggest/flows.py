"""Ports and flows for the tests of suggestions."""

from plait.features.observe.rows import EndRow, FlowRow
from plait.model.entities import Port


def port(name: str, workload: str | None = None, *groups: str) -> Port:
    return Port(id=name, name=name, network="net", mac="02:00:00:00:00:01", workload=workload, groups=groups)


def end(text: str, number: int | None, domain: str | None = None) -> EndRow:
    """Return an outside address if the text is one, or else a port."""
    is_address = not text or text[0].isdigit()
    name, address = (None, text) if is_address else (text, "10.0.0.2")
    return {"name": name, "address": address, "port": number, "domain": domain}


def flow(source: str, destination: str, number: int | None, domain: str | None = None, **more) -> FlowRow:
    target = end(destination, number, domain)
    return {
        "type": "flow",
        "time": "2026-01-01T00:00:00.000Z",
        "verdict": "allow",
        "protocol": "tcp",
        "source": end(source, number and 40000),
        "destination": target,
        "icmp_type": None,
        "host": "h1",
        "packets": 1,
        "reason": "no_group",
        "direction": "ingress" if target["name"] else "egress",
        "rule": None,
        "group": None,
        "text": "",
        **more,
    }
