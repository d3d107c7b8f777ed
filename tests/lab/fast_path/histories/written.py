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

BUSY = "learn; chat 130; admit; chat 10;"
"""All open connections take the fast path of the kernel's datapath. A period may end in the first chat."""

_THREE = f"""open a client 0 service 80; backend routed; open b client 1 service 80 v6
    open c client 2 across 81 wrap; {BUSY}"""
_PUSH = "rest 3600; send a server 1; send b server 1; send c server 1;"

WRITTEN_FOR_KERNEL = {
    "rest": f"{_THREE} {_PUSH} {_PUSH} {BUSY} {_PUSH}",
    "rest_without_agents": f"{_THREE} kill_agent h1; kill_agent h2; {_PUSH} chat 10; start_agents; {_PUSH}",
    "rest_after_the_agents_have_stopped": f"{_THREE} stop_agent h1; stop_agent h2; chat 3; {_PUSH} {_PUSH}",
    "rest_after_a_restart_of_the_switch": f"{_THREE} restart_switch h1; {BUSY} {_PUSH}",
    "reused_after_a_reset": f"open a client 0 service 80; {BUSY} reset a client;" * 2 + _THREE + _PUSH,
    "reused_after_a_close": f"open a client 0 service 80; {BUSY} shut a client; shut a server;"
    + _THREE
    + _PUSH,
    "own_backend": f"open a near 0 service 80; {BUSY} rest 3600; send a server 1; {BUSY} reset a server",
}
