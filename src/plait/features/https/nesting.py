"""The restrictions that a path inherits from the site that encloses it. Pure.

Rule 1: a path without its own `allow` or `users` has those of the nearest enclosing route that has either.
Rule 2: that needs `HttpRoute.is_nested` on one of the two, so an upgrade blocks no path that was public.
"""

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from plait.features.https.model import HttpRoute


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


def all_as_served(routes: Iterable[HttpRoute]) -> list[HttpRoute]:
    by_name = {route.name: route for route in routes}
    return [as_served(route, by_name) for route in by_name.values()]
