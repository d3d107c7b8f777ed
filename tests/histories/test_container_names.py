"""The names that other hosts get for a container, whichever name its port has."""

import pytest
from tests.histories.operated import on_site

from plait.intent import audit
from plait.model.networks.dns_names import names_of_port

pytestmark = pytest.mark.ci


@pytest.mark.parametrize("other_host", ["h1", "h2"])
@on_site
async def test_a_renamed_container_loses_its_name_although_another_port_has_the_new_one(site, other_host):
    await site.create_groups()
    web, other = await site.run("web", "h1"), await site.run("other", other_host)
    await site.plait(f"port set {site.port(other).id} --name zoo")
    await site.settle()
    site.hosts["h1"].docker.rename(web, "zoo")
    await site.settle()
    names = names_of_port(await site.intent.ports.get(site.port(web).id))
    assert (names[0], "web" in names) == ("zoo", False)
    assert await audit(site.intent.store) == []
