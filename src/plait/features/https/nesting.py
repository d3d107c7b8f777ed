"""The restrictions that a path inherits from the site that encloses it. Pure.

Rule 1: a path without its own `allow` or `users` has those of the nearest enclosing route that has either.
Rule 2: that needs `HttpRoute.is_nested` on one of the two, so an upgrade blocks no path that was public.
Rule 3: a path without a route admits nobody while a container asks to restrict it, because the enclosing
route would answer for it. A confined host's report does not count, because it may name any path.
"""

from collections.abc import Container, Iterable, Iterator, Mapping

from msgspec.structs import replace

from plait.features.https.model import RESTRICTED, HttpRoute
from plait.model.engines.label_needs import LabelReport


def enclosing_names(name: str) -> Iterator[str]:
    """Yield the names that enclose NAME/PATH, the longest first."""
    while name := name.rpartition("/")[0]:
        yield name


def restricted_above(route: HttpRoute, by_name: Mapping[str, HttpRoute]) -> HttpRoute | None:
    """Return the restricted route that rule 1 chooses for a path."""
    candidates = (route, *filter(None, map(by_name.get, enclosing_names(route.name))))
    nearest = next((other for other in candidates if other.options.names_clients), route)
    return nearest if nearest is not route and nearest.options.is_restricted else None


def inherits_from(route: HttpRoute, by_name: Mapping[str, HttpRoute]) -> HttpRoute | None:
    """Return the route whose restrictions are in force for a path."""
    above = restricted_above(route, by_name)
    return above if above is not None and (above.is_nested or route.is_nested) else None


def as_served(route: HttpRoute, by_name: Mapping[str, HttpRoute]) -> HttpRoute:
    """Return a route whose `options` include those that it inherits. It is not to be stored."""
    if (above := inherits_from(route, by_name)) is None:
        return route
    options = replace(route.options, allow=above.options.allow, users=above.options.users)
    return replace(route, own_options=options)


def closed_paths(
    routes: Iterable[HttpRoute], reports: Mapping[str, LabelReport], confined: Container[str]
) -> dict[str, HttpRoute]:
    """Return the enclosing route of each path of rule 3. `reports`: by host."""
    by_name, closed = {route.name: route for route in routes}, {}
    for host, report in reports.items():
        for need in () if host in confined else (*report.needs, *report.leaving):
            if need.digest.startswith(RESTRICTED) and need.use not in by_name:
                above = next(filter(None, map(by_name.get, enclosing_names(need.use))), None)
                if above is not None and above.project == need.project:
                    closed[need.use] = above
    return closed


def all_as_served(routes: Iterable[HttpRoute]) -> list[HttpRoute]:
    by_name = {route.name: route for route in routes}
    return [as_served(route, by_name) for route in by_name.values()]
