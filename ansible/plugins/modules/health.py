"""Waits until this host's agent runs, and `plait status` has no problem but `earlier` ones elsewhere."""

import time
from typing import Any

from ..module_utils import host, options_file


def described(problem: dict[str, Any]) -> str:
    if not problem["code"]:
        return problem["text"]
    return "{kind} {name}: {text} [{key}]".format(**problem, key=host.key_of(problem))


def main() -> None:
    module = host.start(
        {
            "wait_s": {"type": "int", "required": True},
            "earlier": {"type": "list", "elements": "str", "default": []},
        }
    )
    deadline = time.monotonic() + module.params["wait_s"]
    own = ("host", options_file.parsed(host.text_of(host.FOLDER / "cluster.toml")).get("host"))

    def is_tolerated(problem: dict[str, Any]) -> bool:
        return host.key_of(problem) in module.params["earlier"] and (problem["kind"], problem["name"]) != own

    while True:
        problems = host.problems(module)
        reasons = [described(problem) for problem in problems if not is_tolerated(problem)]
        if not host.is_active(module, "plait-agent"):
            reasons.insert(0, "this host's agent does not run: see 'journalctl -u plait-agent'")
        if not reasons:
            break
        if time.monotonic() > deadline:
            remedy = (
                "Fix that, or run 'plait problem accept' with the words in brackets. Then run this again."
            )
            module.fail_json(msg="\n".join(("The cluster is not healthy:", *reasons, remedy)))
        time.sleep(2)
    for problem in problems:
        module.warn(f"the cluster had this problem before: {described(problem)}")
    module.exit_json()


if __name__ == "__main__":
    main()
