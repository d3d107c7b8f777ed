"""A client on another program's bridge, such as a container of Docker or a guest of libvirt's NAT."""

from plait.lab.lab import Lab


def on_bridge(lab: Lab, bridge: str, number: int) -> str:
    """Return a namespace that h1 routes. They have .2 and .1 of 172.NUMBER.0.0/16 and fd00:NUMBER::/64."""
    v4, v6 = f"172.{number}.0.", f"fd00:{number}::"
    end = lab.plain_endpoint(
        f"c{number}", "h1", mac=f"02:00:00:00:{number}:02", addresses=(f"{v4}2/16", f"{v6}2/64")
    )
    script = f"""sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
        ip link add {bridge} type bridge
        sysctl -qw net.ipv6.conf.{bridge}.disable_ipv6=0 net.ipv6.conf.{bridge}.accept_dad=0
        ip link set {end.device} master {bridge}; ip link set {bridge} up
        ip address add {v4}1/16 dev {bridge}; ip address add {v6}1/64 dev {bridge}"""
    lab.host("h1").run("sh", "-ec", script)
    for prefix in (v4, v6):
        end.exec("ip", "route", "add", "default", "via", f"{prefix}1")
    return end.namespace
