"""The options that Traefik's labels can set, with their types. Source: Traefik 3.7, pkg/config/dynamic."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum
from functools import cache

from plait.model.engines.traefik import OLDEST, Version


class Value(Enum):
    """The type of a label's value, with the words for it in a remedy."""

    TEXT = "a text"
    TEXTS = "texts with commas between them"
    FLAG = "true or false"
    NUMBER = "a whole number"
    DURATION = "a duration like 10s"
    ANYTHING = "a plugin's options"


@dataclass(frozen=True)
class Section:
    """Options by their names in lower case. `is_switch`: it can also be set to true, as `tls` can."""

    options: Mapping[str, "Option"]
    is_switch: bool = False


@dataclass(frozen=True)
class Named:
    """Entries whose names the user chooses."""

    entry: "Option"


@dataclass(frozen=True)
class Numbered:
    """Entries like `domains[0]`."""

    entry: Section


Option = Value | Section | Named | Numbered


def _section(
    text: str = "", *, texts: str = "", flag: str = "", number: str = "", duration: str = "", **others: Option
) -> Section:
    names = zip(Value, (text, texts, flag, number, duration), strict=False)
    options = {name: kind for kind, words in names for name in words.split()} | others
    return Section({name.lower(): option for name, option in options.items()})


def _switch(section: Section) -> Section:
    return replace(section, is_switch=True)


_HEADERS = Named(Value.TEXT)
_DOMAINS = Numbered(_section("main", texts="sans"))
_IP_STRATEGY = _section(texts="excludedIPs", number="depth ipv6Subnet")
_SOURCE = _section("requestHeaderName", flag="requestHost", ipStrategy=_IP_STRATEGY)
_USERS = _section("usersFile realm headerField", texts="users", flag="removeHeader")
_ISSUER = "country province locality organization commonName serialNumber domainComponent"
_CHECK_TIMES = "interval unhealthyInterval timeout"

_MIDDLEWARE = _section(
    addPrefix=_section("prefix"),
    basicAuth=_USERS,
    buffering=_section(
        "retryExpression",
        number="maxRequestBodyBytes memRequestBodyBytes maxResponseBodyBytes memResponseBodyBytes",
    ),
    chain=_section(texts="middlewares"),
    circuitBreaker=_section(
        "expression", number="responseCode", duration="checkPeriod fallbackDuration recoveryDuration"
    ),
    compress=_switch(
        _section(
            "defaultEncoding",
            texts="excludedContentTypes includedContentTypes encodings",
            number="minResponseBodyBytes",
        )
    ),
    contentType=_switch(_section(flag="autoDetect")),
    digestAuth=_USERS,
    encodedCharacters=_section(
        flag="allowEncodedSlash allowEncodedBackSlash allowEncodedNullCharacter allowEncodedSemicolon "
        "allowEncodedPercent allowEncodedQuestionMark allowEncodedHash"
    ),
    errors=_section("service query", texts="status errorRequestHeaders", statusRewrites=Named(Value.NUMBER)),
    forwardAuth=_section(
        "address authResponseHeadersRegex headerField authSigninURL",
        texts="authResponseHeaders authRequestHeaders addAuthCookiesToResponse",
        flag="trustForwardHeader forwardBody preserveLocationHeader preserveRequestMethod",
        number="maxResponseBodySize maxBodySize",
        tls=_section("ca cert key", flag="insecureSkipVerify caOptional"),
    ),
    grpcWeb=_section(texts="allowOrigins"),
    headers=_section(
        "customFrameOptionsValue customBrowserXSSValue contentSecurityPolicy contentSecurityPolicyReportOnly "
        "publicKey referrerPolicy permissionsPolicy featurePolicy sslHost",
        texts="accessControlAllowHeaders accessControlAllowMethods accessControlAllowOriginList "
        "accessControlAllowOriginListRegex accessControlExposeHeaders allowedHosts hostsProxyHeaders",
        flag="accessControlAllowCredentials addVaryHeader stsIncludeSubdomains stsPreload forceSTSHeader "
        "frameDeny contentTypeNosniff browserXSSFilter isDevelopment sslRedirect sslTemporaryRedirect "
        "sslForceHost",
        number="accessControlMaxAge stsSeconds",
        customRequestHeaders=_HEADERS,
        customResponseHeaders=_HEADERS,
        sslProxyHeaders=_HEADERS,
    ),
    inFlightReq=_section(number="amount", sourceCriterion=_SOURCE),
    ipAllowList=_section(texts="sourceRange", number="rejectStatusCode", ipStrategy=_switch(_IP_STRATEGY)),
    ipWhiteList=_section(texts="sourceRange", ipStrategy=_switch(_IP_STRATEGY)),
    passTLSClientCert=_section(
        flag="pem",
        info=_section(
            flag="notAfter notBefore sans serialNumber",
            subject=_section(flag=f"{_ISSUER} organizationalUnit"),
            issuer=_section(flag=_ISSUER),
        ),
    ),
    plugin=Named(Value.ANYTHING),
    rateLimit=_section(
        number="average burst",
        duration="period",
        sourceCriterion=_SOURCE,
        redis=_section(
            "username password",
            texts="endpoints",
            number="db poolSize minIdleConns maxActiveConns",
            duration="readTimeout writeTimeout dialTimeout",
            tls=_section("ca cert key", flag="insecureSkipVerify"),
        ),
    ),
    redirectRegex=_section("regex replacement", flag="permanent"),
    redirectScheme=_section("scheme port", flag="permanent"),
    replacePath=_section("path"),
    replacePathRegex=_section("regex replacement"),
    retry=_section(
        texts="status",
        flag="disableRetryOnNetworkError retryNonIdempotentMethod",
        number="attempts maxRequestBodyBytes",
        duration="timeout initialInterval",
    ),
    stripPrefix=_section(texts="prefixes", flag="forceSlash"),
    stripPrefixRegex=_section(texts="regex"),
)
_ROUTER = _section(
    "service rule ruleSyntax",
    texts="entryPoints middlewares",
    number="priority",
    tls=_switch(_section("options certResolver", domains=_DOMAINS)),
    observability=_section("traceVerbosity", flag="accessLogs metrics tracing"),
)
_COOKIE = _section("name sameSite path domain", flag="secure httpOnly", number="maxAge")
_BALANCER = _section(
    "strategy serversTransport",
    flag="passHostHeader",
    server=_section("url scheme port", flag="preservePath", number="weight"),
    sticky=_switch(_section(cookie=_switch(_COOKIE))),
    healthCheck=_section(
        "scheme mode path method hostname",
        flag="followRedirects",
        number="status port",
        duration=_CHECK_TIMES,
        headers=_HEADERS,
    ),
    passiveHealthCheck=_section(number="maxFailedAttempts", duration="failureWindow"),
    responseForwarding=_section(duration="flushInterval"),
)

_TCP_MIDDLEWARE = _section(
    inFlightConn=_section(number="amount"),
    ipAllowList=_section(texts="sourceRange"),
    ipWhiteList=_section(texts="sourceRange"),
)
_TCP_ROUTER = _section(
    "service rule ruleSyntax",
    texts="entryPoints middlewares",
    number="priority",
    tls=_switch(_section("options certResolver", flag="passthrough", domains=_DOMAINS)),
)
_TCP_BALANCER = _section(
    "serversTransport",
    number="terminationDelay",
    server=_section("port", flag="tls"),
    proxyProtocol=_switch(_section(number="version")),
    healthCheck=_switch(_section("send expect", number="port", duration=_CHECK_TIMES)),
)

ROOT = _section(
    http=_section(
        routers=Named(_ROUTER),
        middlewares=Named(_MIDDLEWARE),
        services=Named(_section(texts="middlewares", loadBalancer=_BALANCER)),
    ),
    tcp=_section(
        routers=Named(_TCP_ROUTER),
        middlewares=Named(_TCP_MIDDLEWARE),
        services=Named(_section(loadBalancer=_TCP_BALANCER)),
    ),
    udp=_section(
        routers=Named(_section("service", texts="entryPoints")),
        services=Named(_section(loadBalancer=_section(server=_section("port")))),
    ),
)

OF_PROVIDER = _section(
    flag="enable",
    docker=_section("network", flag="lbSwarm allowNonRunning"),
    tls=_section(
        stores=Named(
            _section(defaultGeneratedCert=_section("resolver", domain=_section("main", texts="sans")))
        )
    ),
)
"""These give no routes, but the Docker provider refuses a container for a mistake in them, too."""

_ADDED: dict[Version, str] = {
    (3, 0, 0): "circuitBreaker.responseCode compress.includedContentTypes grpcWeb ruleSyntax server.weight "
    "forwardAuth.addAuthCookiesToResponse ipAllowList.rejectStatusCode healthCheck.mode healthCheck.status "
    "cookie.maxAge server.tls tcp.services.loadBalancer.serversTransport contentType=",
    (3, 0, 2): "compress.defaultEncoding",
    (3, 1, 0): "headers.contentSecurityPolicyReportOnly",
    (3, 2, 0): "compress.encodings forwardAuth.headerField ipStrategy.ipv6Subnet",
    (3, 3, 0): "forwardAuth.forwardBody forwardAuth.maxBodySize forwardAuth.preserveLocationHeader "
    "observability cookie.path",
    (3, 4, 0): "errors.statusRewrites forwardAuth.preserveRequestMethod rateLimit.redis server.preservePath "
    "server.url cookie.domain loadBalancer.strategy",
    (3, 5, 0): "healthCheck.unhealthyInterval observability.traceVerbosity",
    (3, 6, 0): "passiveHealthCheck tcp.services.loadBalancer.healthCheck docker.allowNonRunning",
    (3, 6, 9): "forwardAuth.maxResponseBodySize",
    (3, 6, 15): "errors.errorRequestHeaders",
    (3, 7, 0): "encodedCharacters forwardAuth.authSigninURL retry.disableRetryOnNetworkError retry.status "
    "retry.maxRequestBodyBytes retry.retryNonIdempotentMethod retry.timeout services.middlewares",
}
"""The ends of the paths that each release has added. With `=`: the section became a switch.

Source: pkg/config/dynamic at each tag from 2.11.0 to 3.7.9.
"""
_BACKPORTS: dict[Version, Version] = {(3, 6, 9): (2, 11, 38), (3, 6, 15): (2, 11, 44)}
_SINCE = {f".{end.lower()}": version for version, ends in _ADDED.items() for end in ends.split()}
NEWEST = max(_ADDED)


@cache
def first_version(path: str, major: int) -> Version:
    """Return the first release with an option like `.http.routers.rule`, for a Traefik of a major version."""
    first = max((version for end, version in _SINCE.items() if path.endswith(end)), default=OLDEST)
    return _BACKPORTS.get(first, first) if major == OLDEST[0] else first
