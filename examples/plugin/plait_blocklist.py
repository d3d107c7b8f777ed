"""A blocklist for all endpoints of a host, whatever their security groups allow.

    plugins = ["blocklist 203.0.113.0/24 tcp:25 except:mailer"]

An address or prefix is blocked in both directions, and PROTOCOL:PORT as a destination. `except:NAME` exempts
a port, a container or a service of Compose.
"""

from collections.abc import Iterator, Sequence

from plait.plugin import Action, App, Endpoint, Rule, Stage


def load(arguments: Sequence[str]) -> App:
    """Return the app. This runs once, when the agent starts; `plait status` shows any exception."""
    rules: list[Rule] = []
    exempt: set[str] = set()
    for argument in arguments:
        match argument.split(":"):
            case ["except", name] if name:
                exempt.add(name)
            case ["tcp" | "udp" as protocol, port]:
                rules.append(Rule(Stage.EGRESS, Action.DROP, protocol=protocol, remote_port=int(port)))
            case _:
                rules += (Rule(stage, Action.DROP, remote=argument) for stage in Stage)

    def app(endpoint: Endpoint) -> Iterator[Rule]:
        """Yield an endpoint's rules. This runs again when the endpoint changes, and must be pure."""
        if exempt.isdisjoint((endpoint.name, endpoint.workload)):
            yield from rules

    return app
