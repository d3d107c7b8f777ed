"""Short histories, each for one condition of the fast path. No connection may fail in them."""

import re


def steps(history: str) -> list[str]:
    return [step.strip() for step in re.split("[;\n]", history) if step.strip()]


def _talk(name: str) -> str:
    return f"send {name} client 100; send {name} server 100;" * 2


def _warm(target: str) -> str:
    """The next connection to this server opens past the switch."""
    return f"open warm client 400 {target} 81; {_talk('warm')} rest 1;"


def _half_closed_early(target: str, first: str, second: str) -> str:
    """A tracker that missed the first FIN would take the next connection for half closed."""
    return f"""{_warm(target)} open a client 0 {target} 81; shut a {first}; rest 1; shut a {second}; rest 1
        open b client 0 {target} 81; {_talk("b")} rest 3600; send b server 1"""


WRITTEN = {
    "reused_port": f"open a client 0 service 80; {_talk('a')} shut a client; shut a server;" * 3,
    # The tracker gives `c` the source port that `a` had, and so translates both of its ends.
    "translated_to_an_earlier_port": f"""backend routed
        open a client 1 service 80; {_talk("a")} shut a server; shut a client; expire 600
        open b client 0 service 80; open c client 0 service 8080; {_talk("c")}""",
    "earlier_port_outside": f"""open a client 0 far 80; {_talk("a")} shut a server; shut a client
        expire 600; open b client 0 outer 80; {_talk("b")}""",
    "picked_up_after_a_restart": f"""open a client 0 across 81; rest 1; restart_switch h1
        {_talk("a")} rest 600; send a server 1""",
    "opened_as_the_agent_died": f"""{_warm("near")} kill_agent h1; open a client 0 near 81
        rest 12; start_agents; rest 600; send a server 1""",
    "half_closed_without_the_agent": f"""{_warm("near")} kill_agent h1; open a client 0 near 81
        rest 12; shut a client; start_agents; rest 600; send a server 1""",
    "half_closed_early_by_the_client": _half_closed_early("across", "client", "server"),
    "half_closed_early_by_the_server": _half_closed_early("near", "server", "client"),
}
