"""The ports of the hosts that a member may not publish, and the routes that it may not add."""

import asyncio
from types import SimpleNamespace

from tests.api.client import serving

from plait.agent.options.config import Config
from plait.diagnose.status import Overview
from plait.doctor.checks.cluster import records


def test_a_member_gets_no_reserved_port_and_the_doctor_names_those_that_it_has(tmp_path):
    url = f"sqlite://{tmp_path}/plait.db"

    async def findings():
        cluster = SimpleNamespace(overview=Overview(hosts=()))
        facts = SimpleNamespace(need_cluster=lambda: cluster, config=Config(host="h1", store=url))
        return str([each async for each in records(facts)])

    def publish(client, number, *listen):
        return client("POST", "published", {"port": "web", "number": number, "listen": listen})

    with serving(tmp_path, store_url=url) as served:
        admin, member = served.client("admin", "default"), served.client("member", "default")
        member.ok("POST", "networks", {"name": "web", "subnets": ["10.0.0.0/24"]})
        member.ok("POST", "ports", {"name": "web", "network": "web"})
        admin.ok("PUT", "/host-uplink", {"networks": ["web"]})
        assert publish(member, "8000", "192.0.2.1").ok
        assert asyncio.run(findings()) == "[]"
        assert publish(member, "5432", "127.0.0.1").ok
        assert "default/5432/tcp" in asyncio.run(findings())

        assert "last port" in admin("PATCH", "/host-uplink", {"ports": ["90-80"]}).text
        admin.ok("PATCH", "/host-uplink", {"ports": ["1-1023"], "loopback": True})
        assert member("PATCH", "/host-uplink", {"loopback": False}).status_code == 403
        assert member.ok("GET", "host-uplink")["reserved_ports"] == ["1-1023"]
        for number in ("443:8443", "53/udp", "1023-1025"):
            assert "reserved port" in publish(member, number, "192.0.2.1").text
        for listen in ((), ("127.0.0.2",), ("192.0.2.1", "::1"), ("::ffff:127.0.0.1",), ("0.0.0.0",)):
            assert "hosts' loopback" in publish(member, "6379", *listen).text
        file = "published: [{number: 443, port: web, network: host}]"
        assert "reserved port 443" in member("POST", "apply", {"files": [file]}).text
        assert publish(member, "1024:80", "192.0.2.1").ok
        assert publish(admin, "443").ok
        admin.ok("PATCH", "/host-uplink", {"loopback": False})
        assert [publish(member, number).status_code for number in ("6379", "80")] == [201, 403]
        member.ok("DELETE", "ports/web")


def test_only_an_admin_opens_the_hosts_or_their_metadata_service_by_a_file(tmp_path):
    with serving(tmp_path) as served:
        for field in ("host-routed", "cloud-metadata"):
            request = {"files": [f"networks: {{web: {{{field}: true}}}}"]}
            assert "may not route" in served.client("member", "default")("POST", "apply", request).text
            served.client("admin", "default").ok("POST", "apply", request)
