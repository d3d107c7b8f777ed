"""`plait why` for a site: to a proxy, through its checks, and from its port in the site's network onwards."""

from msgspec.structs import replace

from plait.diagnose.targets import Entrance, entrance_of
from plait.diagnose.why import Question, WhyVerdict, why, why_from_outside
from plait.features.https import faults
from plait.features.https.intent import HttpRoutes
from plait.features.https.model import HTTP_PORT, HTTPS_PORT, PROXY_PROJECT, HttpRoute
from plait.features.https.paths import site_of
from plait.features.https.settings import COMPONENT
from plait.features.https.states import proxies, read_reports
from plait.features.https.syntax import DEVICES
from plait.intent import Intent, IntentError, NotFound
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.routing.topology import span
from plait.model.security.policy import Protocol
from plait.model.security.sites import Site
from plait.store.api import Store

_NO_ANSWER = (
    COMPONENT,
    faults.BACKEND_SILENT.code,
    faults.BACKEND_NO_TLS.code,
    faults.BACKEND_NO_HTTP.code,
    faults.CUSTOM_REFUSED.code,
    faults.FAILING.code,
)


async def why_site(
    store: Store, project: str, name: str, question: Question, *, source: str, client: str | None
) -> WhyVerdict | None:
    """Return None unless the question is about HTTP or HTTPS to one of the project's sites.

    The DNS is not asked, so every proxy has to pass. Raises IntentError, Invalid, StoreError.
    """
    is_http = question.protocol is Protocol.TCP and question.number in (HTTP_PORT, HTTPS_PORT)
    if "." not in name or not is_http or question.to_address is not None:
        return None
    try:
        routes = HttpRoutes(store, project)
        (route,) = await routes.as_served([await routes.get(name)])
    except (NotFound, Invalid):
        return None
    verdicts = []
    for proxy in await proxies(store):
        if client is not None:
            first = await why_from_outside(store, client, proxy.name, question, project=PROXY_PROJECT)
        elif not (first := await why(store, project, source, route.host, question)).target:
            version = first.attempt.family if first.attempt else 4
            asked = Entrance("", Protocol.TCP, question.number)
            entrance = await entrance_of(store, PROXY_PROJECT, proxy.name, version=version, asked=asked)
            first = await why(
                store, project, source, route.host, replace(question, to_address=entrance.address)
            )
        verdicts.append(
            await _onwards(Intent(store, project=project), route, proxy, first) if first.passes else first
        )
    if not verdicts and client is not None:
        raise IntentError(f"no proxy serves {route.name}", faults.NO_PROXY.remedy)
    return min(verdicts, key=lambda verdict: verdict.passes, default=None)


async def _onwards(intent: Intent, route: HttpRoute, proxy: Port, first: WhyVerdict) -> WhyVerdict:
    """Continue a connection that has reached a proxy."""
    service, at = await intent.services.get(route.service), f"the proxy on {proxy.host}"
    site = site_of(route, service)
    if refusal := _refusal(route, site, first):
        return replace(first, reason=f"{at} {refusal}")
    own = (
        port
        for port in await intent.ports.list(network=service.network)
        if port.is_auxiliary and port.host == proxy.host
    )
    if (port := next(own, None)) is None:
        return replace(first, reason=f"{at} has no port in the site's network: see 'plait status'")
    question = Question(protocol=Protocol.TCP, number=site.port.number)
    second = await why(intent.store, intent.project, port.id, service.id, question)
    login = ", asks for a password," if route.options.users else ""
    second.notes = (f"{at} takes the connection to {route.name}{login} and opens this one", *second.notes)
    second.firewalls += first.firewalls
    for report in await read_reports(intent.store):
        code = report.faults.get(route.name) or (faults.FAILING.code if route.name in report.failing else "")
        if report.host == proxy.host and code and second.passes:
            text = f"{at} reports the fault {code}: see 'plait status'"
            is_served = code not in _NO_ANSWER and route.host in report.certificates
            second = (
                replace(second, notes=(*second.notes, text)) if is_served else replace(second, reason=text)
            )
    return second


def _refusal(route: HttpRoute, site: Site, first: WhyVerdict) -> str:
    options, sender = route.options, first.source
    if first.entering is None:
        is_device = sender is not None and sender.is_of_device and sender.network == site.service.network
        is_admitted = is_device and (DEVICES in options.allow or not options.limits_clients)
        return "" if is_admitted else "admits only the devices of the site's own network at this address"
    client = str(spelling.address(first.entering.client))
    if site.admits_all(span(client)):
        return ""
    return f"answers 403, because {route.name} allows only {', '.join(options.allow)}, and not {client}"
