"""Every option from every source, and the error for a wrong one."""

import os
from pathlib import Path

import pytest
from docgen.configuration import document

from plait.agent.options.config import Config, load
from plait.agent.options.option import ConfigError, declared
from plait.agent.options.switch import Datapath
from plait.model.entities import Transport
from plait.net.transport.stream import TlsFiles

REPOSITORY = Path(__file__).parents[4]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "plait.toml"


def test_without_any_source_every_option_has_its_default() -> None:
    config = load(environment={})
    assert config.store == "sqlite:///var/lib/plait/plait.db"
    assert config.ovsdb == "unix:/var/run/openvswitch/db.sock"
    assert config.openflow == "unix:/var/run/openvswitch/br-int.mgmt"
    assert config.host
    assert "." not in config.host
    assert config.tls is None
    assert config.datapath is Datapath.AUTO
    assert config.transports == tuple(Transport)


def test_a_flag_wins_over_the_environment_and_that_over_the_file(file: Path) -> None:
    file.write_text('host = "file"\nbridge = "file"\nlease_ttl_s = 20\nlog_level = "debug"\n')
    environment = {"PLAIT_HOST": "environment", "PLAIT_BRIDGE": "environment"}
    config = load({"host": "flag", "store": None}, file=file, environment=environment)
    assert (config.host, config.bridge, config.lease_ttl_s) == ("flag", "environment", 20.0)


def test_defaults_follow_the_options_that_they_name() -> None:
    config = load({"ovs_rundir": "/run/ovs{1}", "bridge": "br9"}, environment={})
    assert config.ovsdb == "unix:/run/ovs{1}/db.sock"
    assert config.openflow == "unix:/run/ovs{1}/br9.mgmt"


def test_the_file_can_be_named_by_the_environment(file: Path) -> None:
    file.write_text('host = "h7"\n')
    assert load(environment={"PLAIT_CONFIG": str(file)}).host == "h7"


def test_lists_are_written_as_lists_or_with_commas(file: Path) -> None:
    file.write_text('transports = ["gre", "vxlan", "gre"]\n')
    assert load(file=file, environment={}).transports == (Transport.GRE, Transport.VXLAN)
    assert load({"transports": "geneve, gre"}, environment={}).transports == (Transport.GENEVE, Transport.GRE)


def test_an_empty_text_unsets_an_optional_option(file: Path) -> None:
    file.write_text('underlay_address = "10.0.0.1"\n')
    assert load({"underlay_address": ""}, file=file, environment={}).underlay_address is None


def test_tls_needs_three_files() -> None:
    files = {"tls_ca": "/ca", "tls_cert": "/cert", "tls_key": "/key"}
    assert load({"ovsdb": "ssl:10.0.0.1:6640", **files}, environment={}).tls == TlsFiles(
        "/ca", "/cert", "/key"
    )
    with pytest.raises(ConfigError, match="needs tls_ca, tls_cert and tls_key"):
        load({"ovsdb": "ssl:10.0.0.1:6640", "tls_ca": "/ca"}, environment={})


def test_ways_out_are_pairs_of_a_physical_network_and_a_bridge(file: Path) -> None:
    file.write_text('bridge_mappings = ["office:br-office", "plant:br-plant"]\n')

    mappings = load(file=file, environment={}).bridge_mappings

    assert [(each.physical, each.bridge) for each in mappings] == [
        ("office", "br-office"), ("plant", "br-plant"),
    ]  # fmt: skip
    assert load({"bridge_mappings": ""}, file=file, environment={}).bridge_mappings == ()


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("office", r"physical:bridge, like office:br-office, but 'office'"),
        (":br-office", "physical:bridge"),
        ("office:", "physical:bridge"),
        ("office:a/b", "not a Linux interface name"),
        ("office:br-int", "names the agent's own bridge"),
        ("office:br-a,office:br-b", "both have physical network 'office'"),
        ("office:br-a,plant:br-a", "both have bridge 'br-a'"),
    ],
)
def test_a_wrong_way_out_is_refused_with_what_would_do(text: str, words: str) -> None:
    with pytest.raises(ConfigError, match=words):
        load({"bridge_mappings": text}, environment={})


def test_foreign_variables_with_our_prefix_are_let_be() -> None:
    load(
        environment={
            "PLAIT_SERVICE_HOST": "10.96.0.1",
            "PLAIT_STORE_PASSWORD": "secret",
            "PLAIT_PORT": "tcp://x",
        }
    )


def test_settings_of_the_command_line_may_stand_in_the_same_file(file: Path) -> None:
    file.write_text('host = "h7"\nproject = "shop"\nvni_first = 5000\nvni_last = 6000\n')
    assert load(file=file, environment={}).host == "h7"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('hots = "a"\n', "unknown option 'hots' in .*: did you mean 'host'"),
        ('lease-ttl-s = "a"\n', "did you mean 'lease_ttl_s'"),
        ("zzzzz = 1\n", "options are host, store"),
        ('[host]\nname = "a"\n', "host = .*takes a text"),
        ("host = 5\n", "option host = 5 .*takes a text"),
        ('host = ""\n', "takes a text"),
        ("lease_ttl_s = true\n", "takes a number from 2 to 300 .seconds"),
        ("lease_ttl_s = nan\n", "takes a number from 2 to 300"),
        ("lease_ttl_s = 1\n", "takes a number from 2 to 300"),
        ("host_silence_s = 0.1\n", "host_silence_s: 0.1 .*choose 0.5 or more, or 0"),
        ("bundle_flows = 1.5\n", "takes a whole number"),
        ("bundle_flows = 0\n", "takes a whole number from 1 to 10000"),
        ('datapath = "kernel"\n', "takes auto, system or netdev"),
        ("datapath = 5\n", "takes auto, system or netdev"),
        ('transports = ["vlan"]\n', "takes vxlan, geneve or gre"),
        ("transports = []\n", "takes a comma-separated list"),
        ("transports = [[1]]\n", "takes vxlan, geneve or gre"),
        ('ovsdb = "/run/db.sock"\n', "it takes unix:<path>"),
        ('host = "a/b"\n', "option host 'a/b' is not a name"),
        ('bridge = "much-too-long-name"\n', "option bridge: .*not a Linux interface name"),
        ('port_io = "afxdp"\ndatapath = "system"\n', "does nothing with datapath = 'system'"),
        ('offload = true\ndatapath = "netdev"\n', "does nothing with datapath = 'netdev'"),
        ("offload = true\nport_first_packets_per_s = 9\n", "port_first_packets_per_s = 9 does nothing"),
        ('port_io = "dpdk"\n', "takes packet or afxdp"),
        ('underlay_address = "here"\n', "option underlay_address 'here' is not an IPv4 or IPv6 address"),
        ("host = \n", "is not TOML"),
        ("\udcff", "line 1 is not UTF-8"),
    ],
)
def test_a_wrong_file_is_refused_with_what_is_wrong_and_what_would_do(
    file: Path, text: str, error: str
) -> None:
    file.write_bytes(text.encode(errors="surrogateescape"))
    with pytest.raises(ConfigError, match=error) as refused:
        load(file=file, environment={})
    assert "\n" not in str(refused.value)


def test_the_source_of_a_wrong_value_is_named(file: Path) -> None:
    file.write_text("bundle_flows = 0\n")
    with pytest.raises(ConfigError, match=f"in {file}"):
        load(file=file, environment={})
    with pytest.raises(ConfigError, match=r"by \$PLAIT_BUNDLE_FLOWS"):
        load(environment={"PLAIT_BUNDLE_FLOWS": "many"})
    with pytest.raises(ConfigError, match="by --bundle-flows"):
        load({"bundle_flows": "-1"}, environment={})


def test_a_slip_in_the_environment_is_noticed() -> None:
    with pytest.raises(
        ConfigError, match=r"\$PLAIT_BUNDEL_FLOWS in the environment: did you mean \$PLAIT_BUNDLE"
    ):
        load(environment={"PLAIT_BUNDEL_FLOWS": "5"})


def test_a_file_that_was_named_has_to_be_there(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="can't be read: No such file"):
        load(file=tmp_path / "missing.toml", environment={})


def test_every_option_says_what_it_does_and_every_number_its_unit_and_range() -> None:
    for one in declared(Config):
        assert one.option.effect.endswith("."), one.name
        if one.kind in (int, float):
            assert one.option.unit, one.name
            assert one.default is None or one.option.low <= one.default <= one.option.high, one.name


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("", {}),
        ("vxlan_port = 7000", {"vxlan": 7000}),
        ('reach = "evpn"', {"vxlan": 4789, "geneve": 6081}),
        ('reach = "evpn,watch"\nvxlan_port = 7000', {"vxlan": 7000, "geneve": 6081}),
    ],
)
def test_tunnels_have_the_standards_ports_where_bgp_leads_to_racks(
    tmp_path: Path, text: str, ports: dict[str, int]
) -> None:
    file = tmp_path / "plait.toml"
    file.write_text(text)

    assert load(file=file, environment={}).tunnel_ports == ports


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("vxlan_port = 80", "takes a whole number from 1024 to 65535"),
        (
            "vxlan_port = 7000\ngeneve_port = 7000",
            "options vxlan_port and geneve_port are both 7000: change one",
        ),
        ('reach = "gossip"\nvxlan_port = 7947', "options vxlan_port and gossip_port are both 7947"),
    ],
)
def test_udp_ports_that_can_not_be_are_refused(tmp_path: Path, text: str, why: str) -> None:
    file = tmp_path / "plait.toml"
    file.write_text(text)

    with pytest.raises(ConfigError, match=why):
        load(file=file, environment={})


def test_the_page_of_the_documentation_is_up_to_date() -> None:
    written = (REPOSITORY / "docs/reference/configuration.md").read_text()
    assert written == document(), "run: make docs"


@pytest.mark.parametrize(
    ("option", "value", "why"),
    [
        ("dns_upstreams", "192.0.2.53,nobody", "server 'nobody' is not an IPv4 or IPv6 address"),
        ("dns_upstreams", "0.0.0.0", "server 0.0.0.0 is not a valid server address"),
        ("dns_upstreams", "fd70:6c61:6974::101", "is not a valid server address"),
        ("dns_zone", "a..b", "domain 'a..b' is not a domain name"),
        ("host_networks_from", "wg0,10.0.0.0/8", "'10.0.0.0/8' is not a device's name"),
        ("unannounced_vteps", "192.0.2.9,leaf1", "'leaf1'"),
        ("dns_ttl_s", "6", "takes a whole number from 0 to 5"),
        ("gossip_seeds", "172.16.0.1", "write it like 172.16.0.1:7947"),
        ("gossip_seeds", "172.16.0.1:7947,h2:7947", "'h2:7947' is not an address and port"),
    ],
)
def test_options_for_names_that_can_not_be_are_refused(option: str, value: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        load({option: value}, environment={})


def test_several_servers_are_named_with_commas_between() -> None:
    assert load({"dns_upstreams": "192.0.2.53, fd00::53"}, environment={}).dns_upstreams == (
        "192.0.2.53",
        "fd00::53",
    )
    assert load(environment={}).dns_upstreams == ()


def test_a_file_that_is_no_configuration_is_refused_without_reading_all_of_it(file: Path) -> None:
    with file.open("wb") as log:
        log.truncate(100 << 20)
    for wrong in (file, Path("/dev/zero")):
        with pytest.raises(ConfigError, match=r"can't be read: it has more than 1,048,576 bytes: shorten it"):
            load(file=wrong, environment={})
    file.write_text("a = " + "[" * 100_000)
    with pytest.raises(ConfigError, match="is not TOML"):
        load(file=file, environment={})


def test_a_pipe_is_as_good_as_a_file() -> None:
    reader, writer = os.pipe()
    os.write(writer, b'host = "piped"')
    os.close(writer)
    assert load(file=Path(f"/dev/fd/{reader}"), environment={}).host == "piped"
    os.close(reader)
    assert load(file=Path(os.devnull), environment={}).log_level == "info"


def test_only_the_plane_evpn_waits_for_the_choice_of_unannounced_vteps() -> None:
    def vteps(**flags: str) -> tuple[str, ...] | None:
        return load(flags, environment={}).declared_vteps

    assert (vteps(), vteps(reach="evpn")) == ((), None)
    assert vteps(reach="evpn", unannounced_vteps="none") == ()
    assert vteps(reach="evpn", unannounced_vteps="192.0.2.9") == ("192.0.2.9",)
