"""Devices with a stock wg-quick, on two hosts that have one address each."""

import json
import os
import re
import socket
import subprocess
from contextlib import ExitStack
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.devices.laptop import Laptop, plait
from tests.lab.forward.laptop import site_of
from tests.lab.host_uplink.servers import ask, is_silent, serving
from tests.lab.observe.conftest import Observer
from tests.support.daemons.pebble import Pebble

from plait.agent.options.config import Config
from plait.features.devices import host as devices_host
from plait.features.devices.namespace import DeviceNamespace
from plait.intent import audit
from plait.lab import netns
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.networks.addresses import is_host_mac
from plait.model.routing.host_uplink import GATEWAY

slow = pytest.mark.slow


@pytest.fixture(scope="module")
def lab():
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        lab.start_agents(dns_upstreams=FAR_V4)
        lab.network("web", "10.0.0.0/24", "fd00:10::/64")
        for line in (
            "group create admins",
            "group create db",
            "rule add db --group admins --protocol tcp --port 5432",
        ):
            plait(lab, line)
        yield lab


@pytest.fixture(scope="module")
def db(lab):
    end = lab.endpoint("db", network="web", host="h2", groups=("db",))
    with serving(end.namespace, "db", 5432):
        yield end


def connects(laptop, address):
    wait_until(lambda: ask(laptop.namespace, address, 5432, patience_s=1), "an answer", timeout_s=30)


def is_cut(laptop, address):
    wait_until(partial(is_silent, laptop.namespace, address, 5432), "no answer", timeout_s=20)


def shown(lab, name):
    return json.loads(plait(lab, f"device show {name} -o json").stdout)


def namespace_on(lab, host):
    return DeviceNamespace(lab.host(host).services.namespace.removeprefix("plait-")).name


def test_a_device_reaches_a_database_by_name_until_it_is_deleted(lab, db):
    config = plait(lab, "device add ana --network web --group admins").stdout
    laptop, own = Laptop(lab).up(config), re.findall(r"([\w.:]+)/(?:32|128)", config)
    assert laptop.run("timeout 20 bash -c 'cat </dev/tcp/db/5432'").split() in (["db", each] for each in own)
    assert [ask(laptop.namespace, each, 5432).client for each in (db.v4, db.v6)] == own
    wait_until(lambda: shown(lab, "ana")["state"] == "connected", "the handshake is reported")
    private_key = re.findall(r"PrivateKey = (\S+)", config)[0]
    stored = lab.frontend.run(lambda intent: intent.store.snapshot("plait/")).items.values()
    logs = [each.agent_log.read_bytes() for each in lab.hosts.values()]
    assert not any(private_key.encode() in each for each in (*(item.value for item in stored), *logs))
    plait(lab, "device delete ana")
    is_cut(laptop, db.v4)
    wait_until(lambda: not netns.exists(namespace_on(lab, "h1")), "the namespace is removed")
    assert lab.frontend.run(lambda intent: audit(intent.store)) == []


@slow
def test_one_tunnel_reaches_two_internal_networks_at_either_host_and_public_names_resolve(lab):
    for number, name in enumerate(("shop", "blog"), 21):
        plait(
            lab, f"network create {name} --internal --subnet 10.{number}.0.0/24 --subnet fd00:{number}::/64"
        )
    shop, blog = (
        lab.endpoint(f"{name}-db", network=name, host="h2", groups=("db",)) for name in ("shop", "blog")
    )
    plait(lab, "group create sandbox --egress deny --restrict-dns")
    options = "--network shop --other-network blog --host h1 --host h2"
    config = plait(lab, f"device add joe {options} --group admins").stdout
    joe, in_blog = Laptop(lab).up(config), lab.frontend.run(lambda intent: intent.ports.get("joe-blog")).ips
    with ExitStack() as stack:
        stack.enter_context(Pebble(lab).running()).records["www.example.org"] = "192.0.2.80"
        for name, end in (("shop", shop), ("blog", blog), ("joe", joe)):
            stack.enter_context(serving(end.namespace, name, 5432))
        for name, end in (("shop", shop), ("blog", blog)):
            connects(joe, end.v4)
            assert joe.run(f"timeout 20 bash -c 'cat </dev/tcp/{name}-db/5432'").split()[0] == name
            assert "passes" in plait(lab, f"why joe {name}-db --port 5432").stdout
        assert tuple(ask(joe.namespace, each, 5432).client for each in (blog.v4, blog.v6)) == in_blog
        assert "192.0.2.80" in joe.run("getent ahostsv4 www.example.org")

        (file := lab.directory / "joe.conf").write_text(config)
        joe.up(plait(lab, f"device config joe --host h2 --key-from {file}").stdout)
        connects(joe, blog.v4)
        plait(lab, "device set joe --group sandbox")
        is_cut(joe, blog.v4)
        assert "192.0.2.80" in joe.run("getent ahostsv4 www.example.org")
        plait(lab, "device set joe --no-groups")
        connects(blog, in_blog[0])
        blog.exec("ping", "-c1", "-W5", "-s3000", in_blog[0])
        # The device is no router between its networks.
        plait(lab, "group member remove db shop-db")
        connects(joe, shop.v4)
        blog.exec("ip", "route", "add", shop.v4, "via", in_blog[0])
        assert is_silent(blog.namespace, shop.v4, 5432)
    plait(lab, "port delete joe")
    wait_until(lambda: "joe" not in plait(lab, "port list -q").stdout, "its other port is deleted, too")
    assert lab.frontend.run(lambda intent: audit(intent.store)) == []


@slow
def test_rules_apply_to_devices_and_none_reaches_a_host_the_store_or_the_mesh(lab, db):
    lab.enable_host_uplink()
    plait(lab, "host-uplink enable web")
    h1 = lab.host("h1")
    mesh = lab.frontend.run(lambda intent: intent.hosts.get("h1")).live.vtep
    store = lab.settings.underlay_address(0)
    config = plait(lab, "device add eve --network web").stdout
    wide = f"AllowedIPs = {GATEWAY[4]}, {mesh}, {store}, "
    eve = Laptop(lab).up(config.replace("AllowedIPs = ", wide))
    bob = Laptop(lab).up(plait(lab, "device add bob --network web --group db").stdout)
    of_eve, of_bob = (shown(lab, each)["addresses"][0] for each in ("eve", "bob"))
    with serving(h1.namespace, "h1", 5432), serving(bob.namespace, "bob", 5432):
        assert "10.0.0" in eve.run("getent ahostsv4 db")
        assert is_silent(eve.namespace, db.v4, 5432)
        assert is_silent(eve.namespace, of_bob, 5432)
        assert "db" in plait(lab, "why eve db --port 5432", status=1).stdout
        beside = lab.endpoint("beside", network="web", host="h1")
        beside.exec("ip", "route", "replace", "default", "via", "10.0.0.1")
        with serving(eve.namespace, "eve", 5432):
            assert is_silent(beside.namespace, of_eve, 5432)
        connects(beside, GATEWAY[4])
        assert is_silent(eve.namespace, GATEWAY[4], 5432)
        plait(lab, "service create outward --network web --port 5432 --address 10.0.0.200")
        plait(lab, f"backend add outward {GATEWAY[4]}")
        connects(beside, "10.0.0.200")
        assert is_silent(eve.namespace, "10.0.0.200", 5432)
        assert "is a device" in plait(lab, "why eve outward --port 5432", status=1).stdout
        assert is_silent(eve.namespace, mesh, 5432)
        with netns.inside(eve.namespace, socket.socket) as client:
            client.settimeout(1)
            assert client.connect_ex((store, 2379))
        assert "is a device" in plait(lab, f"why eve {store} --port 2379", status=1).stdout
        plait(lab, "device set eve --group admins")
        connects(eve, of_bob)
        assert ask(eve.namespace, of_bob, 5432).client == of_eve
    plait(lab, "device delete eve bob")


@slow
def test_no_rule_and_no_service_opens_a_hosts_own_port_to_a_device(lab, db):
    h2, own = lab.host("h2"), "host-h2-web"

    def port():
        return json.loads(plait(lab, f"port show {own} -o json").stdout)

    h2.kill_agent()
    h2.start_agent(host_networks="web")
    wait_until(lambda: own in plait(lab, "port list -q").stdout, "the host has joined")
    plait(lab, "rule add plait-hosts --protocol tcp --port 5432")
    plait(lab, "service create ssh --network web --port 5432")
    plait(lab, f"backend add ssh {own}")
    # As the port of an earlier version, it gets a host's MAC and stays the backend.
    plait(lab, f"port set {own} --mac 02:00:00:00:00:99")
    wait_until(lambda: is_host_mac(port()["mac"]), "the port has a host's MAC again")
    service = json.loads(plait(lab, "service show ssh -o json").stdout)
    eve = Laptop(lab).up(plait(lab, "device add eve --network web --group admins").stdout)
    other = lab.endpoint("other", network="web", host="h1")
    with serving(h2.namespace, "h2", 5432):
        connects(eve, db.v4)
        for name, addresses in ((own, port()["addresses"]), ("ssh", service["addresses"])):
            for address in addresses:
                connects(other, address)
                assert is_silent(eve.namespace, address, 5432)
            assert "a host's own port" in plait(lab, f"why eve {name} --port 5432", status=1).stdout
            plait(lab, f"why other {name} --port 5432")
    plait(lab, "device delete eve")
    plait(lab, "service delete ssh --force")


@slow
def test_who_observe_and_the_audit_log_name_a_device_and_no_log_has_its_key(lab, db, tmp_path):
    with site_of(lab, tmp_path) as site, ExitStack() as stack:
        line = "device add joe --network web --group admins"
        env = os.environ | site.laptop(plait(lab, "api token create boss --role admin").stdout.strip())
        env.pop("PLAIT_STORE", None)
        command = ["ip", "netns", "exec", lab.settings.fabric, plait_command(), *line.split()]
        config = subprocess.check_output(command, env=env, text=True)
        laptop = Laptop(lab).up(config)
        observer = Observer(lab, "--from joe", stack)
        wait_until(
            lambda: (
                ask(laptop.namespace, db.v4, 5432) and any("joe db 5432" in each for each in observer.flows)
            ),
            "the connection is observed",
            timeout_s=30,
        )
        assert "joe" in plait(lab, "who db --port 5432 -q").stdout.split()
        changes = site.audited("boss", 1)[0]["changes"]
        assert ("device", "joe") in [(each["kind"], each["name"]) for each in changes]
        assert "port 'joe' is a device" in site.refusal("joe:22")
    private_key = re.findall(r"PrivateKey = (\S+)", config)[0]
    assert not any(private_key in (tmp_path / each).read_text() for each in ("audit.log", "server.log"))
    plait(lab, "device delete joe")


@slow
def test_a_device_connects_at_its_endpoint_until_its_host_is_uninstalled(lab, db):
    h1 = lab.host("h1")
    address = re.findall(r"Endpoint = (.*):", plait(lab, "device add first --network web").stdout)[0]
    redirect = "type nat hook prerouting priority dstnat; udp dport 4500 redirect to :7953;"
    h1.run("nft", f"table inet own {{ chain in {{ {redirect} }}; }}")
    config = plait(lab, f"device add max --network web --group admins --endpoint {address}:4500").stdout
    assert f"Endpoint = {address}:4500" in config
    connects(laptop := Laptop(lab).up(config), db.v4)
    h1.kill_agent()
    (key,) = h1.directory.rglob("devices.key")
    options = Config(host="h1", ovsdb=f"unix:{h1.switch.db_socket}", state_dir=key.parent)
    netns.inside(h1.namespace, partial(devices_host.remove, options))
    is_cut(laptop, db.v4)
    wait_until(lambda: ":7953" not in h1.run("ss", "-Hlun"), "the port is closed")
    assert not key.exists()
    assert not netns.exists(namespace_on(lab, "h1"))
    h1.run("nft", "delete table inet own")
    plait(lab, "device delete first max")
    lab.start_agents()


@slow
def test_a_device_cannot_send_from_the_address_of_another(lab, db):
    eve = Laptop(lab).up(plait(lab, "device add eve --network web --group admins").stdout)
    plait(lab, "device add bob --network web --group admins")
    end = lab.endpoint("open", network="web", host="h1")
    own, others = (shown(lab, each)["addresses"][0] for each in ("eve", "bob"))
    netns.ip_batch([f"address add {others}/32 dev lo"], namespace=eve.namespace)
    connects(eve, db.v4)
    udp = partial(socket.socket, type=socket.SOCK_DGRAM)
    with netns.inside(end.namespace, udp) as server:
        server.bind((end.v4, 9))
        server.settimeout(10)
        for source in (own, others, own):
            with netns.inside(eve.namespace, udp) as client:
                client.bind((source, 0))
                client.sendto(b"!", (end.v4, 9))
            if source == own:
                assert server.recvfrom(1)[1][0] == own
    plait(lab, "device delete eve bob")


@slow
def test_devices_of_projects_with_one_subnet_reach_their_own_networks_also_after_a_boot(lab, db):
    with lab.frontend.in_project("other"):
        lab.network("web", "10.0.0.0/24")
        twin = lab.endpoint("twin", network="web", host="h1", addresses=(db.v4,))
    ours = Laptop(lab).up(plait(lab, "device add one --network web --group admins").stdout)
    theirs = Laptop(lab).up(plait(lab, "device add one --network web -p other").stdout)
    with serving(twin.namespace, "twin", 5432):
        assert [ask(each.namespace, db.v4, 5432).server for each in (ours, theirs)] == ["db", "twin"]
        lab.host("h1").kill_agent()
        netns.ip_batch([f"netns del {namespace_on(lab, 'h1')}"])
        is_cut(ours, db.v4)
        lab.start_agents()
        connects(ours, db.v4)
    plait(lab, "device delete one")
    plait(lab, "device delete one -p other")


@slow
def test_a_device_reaches_a_network_that_is_routed_later(lab):
    lab.network("front", "10.1.0.0/24")
    lab.network("back", "10.2.0.0/24")
    end = lab.endpoint("behind", network="back", host="h2")
    end.exec("ip", "route", "replace", "default", "via", "10.2.0.1")
    first = plait(lab, "device add lee --network front").stdout
    for line in ("create r", "interface add r --network front", "interface add r --network back"):
        plait(lab, f"router {line}")
    later = plait(lab, "device config lee").stdout
    assert "10.2.0.0/24" not in first
    with serving(end.namespace, "behind", 5432):
        connects(
            Laptop(lab).up(later.replace("PRIVATE_KEY", re.findall(r"PrivateKey = (\S+)", first)[0])), end.v4
        )
    plait(lab, "device delete lee")


@slow
def test_add_prints_the_command_that_opens_a_firewall(lab):
    h2 = lab.host("h2")
    h2.run("nft", "table inet own { chain in { type filter hook input priority 0; udp dport 7953 drop; }; }")
    warning = plait(lab, "device add x --network web --host h2").stderr
    assert "nft insert rule inet own in udp dport 7953 accept" in warning
    h2.run("nft", "delete table inet own")
    plait(lab, "device delete x")


@slow
def test_a_taken_port_is_reported_and_adds_nothing(lab):
    wait_until(lambda: not netns.exists(namespace_on(lab, "h2")), "h2 has no devices")
    with serving(lab.host("h2").namespace, "other", 7953):
        assert "UDP port 7953" in plait(lab, "device add x --network web --host h2", status=1).stderr
    assert plait(lab, "device list -q").stdout == ""


@slow
def test_a_standby_with_the_same_key_takes_over_by_a_floating_ip(lab, db):
    """The provider moves the address by its NAT. Nobody touches the client."""
    address, table = "192.0.2.7", "table ip floating"

    def float_to(host):
        inward = f"ip daddr {address} ip daddr set {host.address}"
        outward = f"ip saddr {host.address} udp sport 7953 ip saddr set {address}"
        chain = f"chain in {{ type filter hook prerouting priority raw; {inward}; {outward}; }}"
        nft(f"add {table}; delete {table}; {table} {{ {chain}; }}")

    def nft(script):
        run(("ip", "netns", "exec", lab.settings.fabric, "nft", script))

    def key_of(host):
        return re.findall(r"PublicKey = (\S+)", plait(lab, f"device config first --host {host}").stdout)

    h1, h2 = lab.host("h1"), lab.host("h2")
    plait(lab, "device add first --network web --host h1 --host h2")
    (key,), (other,) = (each.directory.rglob("devices.key") for each in (h1, h2))
    other.write_bytes(key.read_bytes())
    wait_until(lambda: key_of("h1") == key_of("h2"), "both hosts have one key")
    added = plait(
        lab, f"device add sam --network web --group admins --host h1 --host h2 --endpoint {address}"
    )
    assert "--key-from" not in added.stderr
    float_to(h1)
    connects(laptop := Laptop(lab).up(added.stdout), db.v4)
    h1.kill_agent()
    float_to(h2)
    wait_until(lambda: ask(laptop.namespace, db.v4, 5432, patience_s=1), "an answer by h2", timeout_s=60)
    assert shown(lab, "sam")["host"] == "h2"
    nft(f"delete {table}")
    other.unlink()
    lab.start_agents()
    plait(lab, "device delete sam first")


@slow
def test_a_standby_takes_over_and_a_device_expires_without_agent_and_store(lab, db, tmp_path):
    key = subprocess.getoutput("wg genkey")
    public = subprocess.run(["wg", "pubkey"], input=key, text=True, capture_output=True, check=True).stdout
    line = f"device add kim --network web --group admins --host h1 --host h2 --public-key {public}"
    added = plait(lab, line)
    (file := tmp_path / "kim.conf").write_text(config := added.stdout.replace("PRIVATE_KEY", key))
    second = plait(lab, re.findall(r"'plait (device config .*)FILE'", added.stderr)[0] + str(file)).stdout
    laptop = Laptop(lab).up(config)
    connects(laptop, db.v4)
    lab.host("h1").kill_agent()
    connects(laptop, db.v4)
    netns.ip_batch(["link set h1 down"], namespace=lab.settings.fabric)
    is_cut(laptop, db.v4)
    connects(laptop.up(second), db.v4)
    assert shown(lab, "kim")["host"] == "h2"
    plait(lab, "device set kim --expires 8s")
    rules = ("ip", "netns", "exec", namespace_on(lab, "h2"), "nft", "list", "ruleset")
    wait_until(lambda: "meta time" in subprocess.check_output(rules, text=True), "the host has the expiry")
    lab.host("h2").kill_agent()
    lab.storage.stop()
    connects(laptop, db.v4)
    is_cut(laptop, db.v4)
