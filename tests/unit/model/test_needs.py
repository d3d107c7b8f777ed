"""The needs of a host, worked out again after each change without a look at everything."""

from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
from plait.model.view.needs import needs, published_here
from plait.model.view.records import Change
from plait.model.view.view import View


def published(number: int, host: str | None, *, to: str) -> Change:
    publication = Publication(
        id=f"p{number}",
        name=f"p{number}",
        network="ext",
        protocol=Protocol.TCP,
        number=number,
        target_port=80,
        host=host,
        port="web",
        port_network=to,
        inside=("10.0.0.2",),
    )
    return Change(Publication, publication.id, publication)


def test_each_place_that_published_ports_lead_to_is_looked_at_once() -> None:
    view = View("h1")
    view.apply(published(number, None, to="web") for number in range(1, 100))
    view.apply([published(100, "h1", to="db"), published(101, "h2", to="elsewhere")])
    assert set(published_here(view)) == {("ext", "network", "web"), ("ext", "network", "db")}
    assert len(set(view.sets("lead in"))) == 3
    assert needs(view, lambda _: (), external=["ext"]).joined == {"web", "db"}
    view.apply([Change(Publication, f"p{number}", None) for number in range(1, 101)])
    assert set(published_here(view)) == set()
