"""Rules with domains in commands and files."""

from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def web(plait) -> None:
    plait.ok("group", "create", "web", "--isolated", "--egress", "deny")


def listed(plait) -> list[tuple[str, str, str | None]]:
    rules = plait.ok("rule", "list", "web", "-o", "json").json
    return sorted((each["domain"], each["protocol"], each["ports"]) for each in rules)


def test_each_domain_gets_a_rule_whose_ports_are_tcp_by_default(plait) -> None:
    added = plait.ok(
        "rule", "add", "web", "--egress", "--domain", "*.Example.com.,b.example", "--port", "443"
    )
    assert "allows tcp 443 to domain *.example.com" in added.err
    plait.ok("rule", "add", "web", "--egress", "--domain", "c.example")
    assert listed(plait) == [
        ("*.example.com", "tcp", "443"),
        ("b.example", "tcp", "443"),
        ("c.example", "any", None),
    ]
    assert not plait.audit()


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        (["--domain", "a.example"], "make it an egress rule"),
        (["--egress", "--deny", "--domain", "a.example"], "can't be denied"),
        (["--egress", "--domain", "a.example", "--group", "web"], "only one remote side"),
        (["--egress", "--domain", ""], "is not a DNS name"),
        (["--egress", "--domain", "a.example,https://b.example"], "write b.example alone"),
    ],
)
def test_a_rule_that_can_not_be_enforced_is_refused(refused, flags: list[str], says: str) -> None:
    refused("rule", "add", "web", *flags, says=says)


def test_a_group_that_allows_all_egress_gets_a_warning(plait, tmp_path: Path) -> None:
    plait.ok("group", "create", "open")
    added = plait("rule", "add", "open", "--egress", "--domain", "a.example")
    assert "'plait group set open --egress deny'" in added.err
    (file := tmp_path / "all.yaml").write_text(plait.ok("export").out)
    assert "write 'egress: deny'" in plait("diff", "-f", str(file)).out


def test_a_file_with_domains_is_applied_and_exported(plait, tmp_path: Path) -> None:
    (file := tmp_path / "web.yaml").write_text(
        "groups:\n  web:\n    isolated: true\n    egress: deny\n    restrict_dns: true\n    rules:\n"
        "      - {direction: egress, domain: ['*.Example.com', bücher.example], port: 443}\n"
    )
    assert plait("apply", "-f", str(file)).code == 0
    assert listed(plait) == [("*.example.com", "tcp", "443"), ("xn--bcher-kva.example", "tcp", "443")]
    assert plait.ok("group", "show", "web", "-o", "json").json["restrict_dns"]
    file.write_text(plait.ok("export").out)
    assert plait("diff", "-f", str(file)).code == 0


def test_why_judges_an_outside_name_by_its_query_and_by_its_connection(plait) -> None:
    plait.ok("network", "create", "net", "--subnet", "10.0.0.0/24")
    plait.ok("port", "create", "p", "--network", "net", "--group", "web")
    plait.ok("rule", "add", "web", "--name", "api", "--egress", "--domain", "*.example.com", "--port", "443")
    allowed, other_port, refused = (
        plait("why", "p", target, "-o", "json").json
        for target in ("API.example.com:443", "api.example.com:80", "evil.example:443")
    )
    assert (allowed["domain"], allowed["there"]["out"]["rule"]) == ("api.example.com", "api")
    assert not other_port["there"]["out"]["allowed"]
    assert "no rule allows the name evil.example" in refused["reason"]
    assert "--egress --protocol tcp --port 443 --domain evil.example" in refused["way_out"]


def test_lookups_and_prefixes_outlast_an_export(plait, refused, tmp_path: Path) -> None:
    rule = "rule", "add", "web", "--egress", "--domain", "registry.corp"
    assert "to domain registry.corp in 10.9.0.0/24" in plait.ok(*rule, "--cidr", "10.9.0.0/24").err
    plait.ok("group", "set", "web", "--lookup", "_DB._tcp.example.com")
    (file := tmp_path / "net.yaml").write_text(exported := plait.ok("export").out)
    plait.ok("group", "delete", "web")
    plait.ok("apply", "-f", str(file))
    assert plait.ok("export").out == exported
    assert plait.ok("group", "show", "web", "-o", "json").json["lookups"] == ["_db._tcp.example.com"]
    refused("group", "set", "web", "--lookup", "a b", says="is not a DNS name")
