"""IPv6 endpoints get addresses by DHCPv6 or make them themselves, and learn what their routers say."""

import re
from pathlib import Path

import pytest
from tests.lab.assignment.assigning import advertisement_in, subnet_of, tell
from tests.lab.assignment.clients import bare, dhclient, dhcpcd
from tests.lab.assignment.network_manager import network_manager
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.support.traffic.wire import Wire

from plait.intent import Intent
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import DhcpOption, Ipv6Mode, Network


@pytest.mark.parametrize("host", ["h1", "h2"])
def test_dhclient_gets_its_port_s_address_and_reaches_others_with_it(
    network: MakeNetwork, endpoint: MakeEndpoint, tmp_path: Path, host: str
) -> None:
    of = network()
    client, other = endpoint(of, host), endpoint(of, "h1" if host == "h2" else "h2")
    bare(client)
    with dhclient(client, tmp_path, "-6") as running:
        assert running.until("BOUND6")["new_ip6_address"] == client.v6
        netns.ip_batch(["route replace fd00:10::/64 dev eth0"], namespace=client.namespace)
        # The kernel takes an address into use a moment after it has it, even without looking for duplicates.
        wait_until(lambda: client.ping(other.v6).lost == 0, "the other one answers")


@pytest.mark.slow
def test_clients_receive_all_configured_options(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, tmp_path: Path
) -> None:
    of = network()
    tell(
        lab,
        of,
        version=6,
        lease_s=7200,
        dns=("fd00:10::53", "2620:fe::fe"),
        ntp=("fd00:10::123",),
        search=("example.com", "lab.example.com"),
        dhcp_options=(DhcpOption(6, 59, b"tftp://boot".hex()),),
    )
    client = endpoint(of, "h1")
    bare(client)
    with dhclient(
        client, tmp_path, "-6", config="also request dhcp6.sntp-servers, dhcp6.bootfile-url;"
    ) as it:
        lease = it.until("BOUND6")
    assert lease["new_ip6_address"] == client.v6
    assert lease["new_dhcp6_name_servers"] == "fd00:10::53 2620:fe::fe"
    assert lease["new_dhcp6_domain_search"] == "example.com. lab.example.com."
    assert lease["new_dhcp6_sntp_servers"] == "fd00:10::123"
    assert lease["new_dhcp6_bootfile_url"].strip('"') == "tftp://boot"
    assert lease["new_max_life"] == "7200"


@pytest.mark.slow
def test_dhclient_renews_rebinds_and_releases(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, tmp_path: Path
) -> None:
    client = endpoint(network(), "h1")
    bare(client)
    with dhclient(client, tmp_path, "-6") as running:
        bound = running.until("BOUND6")
        lease = (tmp_path / "leases").read_text()
    assert "XMT: Request" in running.log
    (again := tmp_path / "again").mkdir()
    # After a long absence, a client asks all servers whether its address still counts: Confirm.
    with dhclient(client, again, "-6", lease=lease) as running:
        assert running.until("REBOOT6", "BOUND6", "RENEW6")["new_ip6_address"] == bound["new_ip6_address"]
        assert "XMT: Confirm" in running.log
    (last := tmp_path / "last").mkdir()
    answered = client.host.ask("status")["packets_answered"]
    with dhclient(client, last, "-6", "-r", lease=lease) as running:
        running.until("RELEASE6")
        wait_until(lambda: client.host.ask("status")["packets_answered"] > answered, "it is answered")


@pytest.mark.slow
def test_dhclient_renews_the_lease_of_a_former_server(
    network: MakeNetwork, endpoint: MakeEndpoint, tmp_path: Path
) -> None:
    client = endpoint(network(), "h1")
    bare(client)
    with dhclient(client, tmp_path, "-6") as running:
        ours = running.until("BOUND6")["new_dhcp6_server_id"]
    former = "0:3:0:1:fa:16:3e:0:0:2"
    lease = re.sub(r"renew \d+;", "renew 2;", (tmp_path / "leases").read_text().replace(ours, former))
    (again := tmp_path / "again").mkdir()
    with dhclient(client, again, "-6", lease=lease) as running:
        renewed = running.until("RENEW6")
    assert (renewed["old_dhcp6_server_id"], renewed["new_dhcp6_server_id"]) == (former, ours)


@pytest.mark.slow
def test_dhcpcd_does_what_the_advertisement_says(
    network: MakeNetwork, endpoint: MakeEndpoint, tmp_path: Path
) -> None:
    client = endpoint(network(), "h2")
    bare(client)
    with dhcpcd(client, tmp_path, "-6") as running:
        lease = running.until("BOUND6")
    assert client.v6 in (lease.get("new_dhcp6_ia_na1_ia_addr1"), lease.get("new_dhcp6_ia_na2_ia_addr1"))


@pytest.mark.slow
def test_dhcpcd_gets_its_address_with_two_messages_where_it_asks_for_that(
    network: MakeNetwork, endpoint: MakeEndpoint, tmp_path: Path
) -> None:
    client = endpoint(network(), "h1")
    bare(client)
    with dhcpcd(client, tmp_path, "-6", "-o", "rapid_commit") as running:
        running.until("BOUND6")
    assert "REPLY6 received" in running.log
    assert "REQUEST6" not in running.log


def solicit(client: Endpoint, *, addr_gen_mode: int = 0) -> None:
    """Have the container's kernel make its addresses anew: of its MAC (0), none (1), random ones (3)."""
    settings = {"accept_ra": 1, "autoconf": 1, "router_solicitations": 3, "accept_ra_mtu": 1, "accept_dad": 1}
    sysctls = {f"ipv6/conf/eth0/{name}": value for name, value in settings.items()}
    netns.configure(client.namespace, {**sysctls, "ipv6/conf/eth0/addr_gen_mode": addr_gen_mode})
    netns.ip_batch(["link set eth0 down", "link set eth0 up"], namespace=client.namespace)


def autonomous(lab: Lab, of: Network, mode: Ipv6Mode) -> None:
    """Make the network's IPv6 subnet one whose endpoints make their addresses themselves."""
    tell(lab, of, version=6, ipv6_mode=mode, dns=("fd00:10::53",), search=("example.com",))


@pytest.mark.slow
@pytest.mark.parametrize("mode", [Ipv6Mode.SLAAC, Ipv6Mode.STATELESS])
def test_a_kernel_makes_the_port_s_address_itself(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, mode: Ipv6Mode, tmp_path: Path
) -> None:
    of = network()
    autonomous(lab, of, mode)
    client, other = endpoint(of, "h1"), endpoint(of, "h2")
    bare(client)
    solicit(client)
    wait_until(lambda: client.v6 in _addresses(client), f"the kernel makes {client.v6}: {_addresses(client)}")
    assert client.ping(other.v6).lost == 0
    if mode is Ipv6Mode.STATELESS:
        with dhclient(client, tmp_path, "-6", "-S") as running:
            lease = running.until("BOUND6", "RENEW6", "INFORM6")
        assert lease["new_dhcp6_name_servers"] == "fd00:10::53"


def _addresses(end: Endpoint) -> str:
    return end.exec("ip", "-6", "-o", "addr", "show", "dev", "eth0", "scope", "global", "-tentative")


def test_a_kernel_takes_prefix_and_mtu_from_advertisements(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    client = endpoint(of, "h1")
    mtu = client.exec("cat", "/proc/sys/net/ipv6/conf/eth0/mtu").strip()
    netns.ip_batch(["link set eth0 mtu 1500"], namespace=client.namespace)
    bare(client)
    solicit(client)
    wait_until(
        lambda: client.exec("cat", "/proc/sys/net/ipv6/conf/eth0/mtu").strip() == mtu,
        "the kernel has the MTU",
    )
    wait_until(lambda: "fd00:10::/64" in client.exec("ip", "-6", "route"), "the prefix is on the link")
    assert "default" not in client.exec("ip", "-6", "route")


def test_clients_learn_a_new_router_at_once_and_forget_a_deleted_one_at_once(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    client = endpoint(of, "h1")
    solicit(client)
    router, subnet = f"router-of-{of.id}", subnet_of(lab, of, version=6)

    async def join(intent: Intent) -> None:
        await intent.routers.create(router)
        await intent.interfaces.add(router, subnet.id)

    lab.frontend.run(join)
    wait_until(lambda: "default via fe80" in client.exec("ip", "-6", "route"), "there is a default route")
    netns.ip_batch([f"addr add {client.v6}/64 dev eth0 nodad"], namespace=client.namespace)
    wait_until(lambda: client.ping("fd00:10::1").lost == 0, "the router answers")
    lab.frontend.run(lambda intent: intent.routers.delete(router, cascade=True))
    wait_until(lambda: "default" not in client.exec("ip", "-6", "route"), "the default route is gone")


def test_clients_receive_changed_ipv6_options_at_once(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    clients = endpoint(of, "h1"), endpoint(of, "h2")
    with Wire(clients[0].namespace) as near, Wire(clients[1].namespace) as far:
        tell(lab, of, version=6, dns=("fd00:10::53",), search=("example.com",))
        for wire in (near, far):
            frames = wire.until(lambda frame: "rdnss" in advertisement_in(frame))
            text = advertisement_in(frames[-1])
            assert "addr: fd00:10::53" in text
            assert "example.com" in text
            assert re.search(r"prefix info option.*fd00:10::/64, Flags \[onlink\]", text)
            assert "Flags [managed]" in text
            assert "router lifetime 0s" in text


@pytest.mark.slow
def test_an_agent_that_comes_back_says_everything_again(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    client = endpoint(network(), "h1")
    with Wire(client.namespace) as wire:
        client.host.kill_agent()
        client.host.start_agent()
        wire.until(lambda frame: "prefix info" in advertisement_in(frame))
    lab.wait_ready("h1")


@pytest.mark.slow
def test_a_kernel_s_detection_of_duplicates_finds_nobody(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    autonomous(lab, of, Ipv6Mode.SLAAC)
    client = endpoint(of, "h1")
    bare(client)
    solicit(client)
    wait_until(lambda: client.v6 in _addresses(client), "the address is no longer tentative")
    assert "dadfailed" not in client.exec("ip", "-6", "addr")


@pytest.mark.slow
def test_guests_that_make_other_addresses_than_of_their_mac_are_reached_at_them(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, tmp_path: Path
) -> None:
    """dhcpcd as Debian configures it, and a kernel with random and temporary addresses like NetworkManager's
    and Windows'."""
    of = network()
    autonomous(lab, of, Ipv6Mode.SLAAC)
    guest, other, neighbour = (endpoint(of, host) for host in ("h1", "h2", "h3"))
    with dhcpcd(guest, tmp_path, "-6", config="/etc/dhcpcd.conf") as running:
        netns.configure(other.namespace, {"ipv6/conf/eth0/use_tempaddr": 2})
        for end, mode in ((guest, 1), (other, 3)):
            bare(end)
            solicit(end, addr_gen_mode=mode)
        running.until("ROUTERADVERT")
        wait_until(lambda: len(_made(guest)) == 1 and len(_made(other)) == 2, "both have made addresses")
    made = [*_made(guest), *_made(other)]
    assert not {guest.v6, other.v6} & set(made)
    wait_until(lambda: all(neighbour.reaches(address) for address in made), "they are reached from elsewhere")
    assert all(other.reaches(address) for address in _made(guest))
    links = [
        end.exec("ip", "-6", "-o", "addr", "show", "dev", "eth0", "scope", "link") for end in (guest, other)
    ]
    assert "ff:fe" not in "".join(links)
    assert set(_made(guest)) < _learned(lab, guest)
    other.migrate("h1")
    wait_until(lambda: all(map(neighbour.reaches, _made(other))), "they move with their machine")
    bare(other)
    wait_until(lambda: not _learned(lab, other) & set(made), "what the machine gives up is forgotten")


@pytest.mark.slow
def test_networkmanager_as_debian_configures_it_has_ipv4_and_ipv6(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, tmp_path: Path
) -> None:
    autonomous(lab, of := network(), Ipv6Mode.SLAAC)
    guest, neighbour = endpoint(of, "h1"), endpoint(of, "h2")
    managed = network()
    other, beside = endpoint(managed, "h2"), endpoint(managed, "h1")
    netns.configure(guest.namespace, {"ipv6/conf/default/use_tempaddr": 2})
    for end in (guest, other):
        # As any kernel does, unlike the lab's: an address is learned from the probe that precedes its use.
        netns.configure(end.namespace, {"ipv6/conf/eth0/accept_dad": 1})
        bare(end)
        (tmp_path / end.name).mkdir()
    with (
        network_manager(guest, tmp_path / guest.name) as running,
        network_manager(other, tmp_path / other.name),
    ):
        wait_until(lambda: len(_made(guest)) == 2, "it makes a stable and a temporary address")
        wait_until(lambda: other.v6 in _addresses(other), "DHCPv6 gives it the port's address")
        assert guest.v6 not in _made(guest)
        assert "ff:fe" not in guest.exec("ip", "-6", "addr", "show", "dev", "eth0", "scope", "link")
        wait_until(lambda: all(map(neighbour.reaches, (guest.v4, *_made(guest)))), "the first is reached")
        wait_until(lambda: all(map(beside.reaches, (other.v4, other.v6))), "the second is reached")
        assert set(re.findall(r"manager: \((\w+)\): new", running.log)) == {"lo", "eth0"}


def _learned(lab: Lab, end: Endpoint) -> set[str]:
    return set(lab.frontend.run(lambda intent: _shown(intent, end)))


async def _shown(intent: Intent, end: Endpoint) -> tuple[str, ...]:
    return await intent.ports.learned(await intent.ports.get(end.record.port or ""))


def _made(end: Endpoint) -> list[str]:
    """The global addresses that an endpoint has in use."""
    return re.findall(r"inet6 (\S+)/64", _addresses(end))
