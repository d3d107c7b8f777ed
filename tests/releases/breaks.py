"""The breaks of 0.5.0's programs that this version makes on purpose. Add one entry for each:

    "Add `--yes` to a script that runs `plait example`": (
        "commands: example -o json: ",
        "surface: command plait example --force",
    ),
    "Check the hosts that run an example": (),

The key quotes the break's step in docs/reference/upgrade-steps.md, under the heading of this version. The
value has the beginning of each difference that the break causes in the replay, as the failing test prints it.
Most breaks cause none. An excuse that matches no difference of the last release fails its replay.

Entries are independent of each other, and may excuse the same difference. Nothing excuses a store or a file
that does not open. Empty the list when you record the next release.
"""

BREAKS: dict[str, tuple[str, ...]] = {
    # One entry for each break, in any order.
    "Copy data by `tar` or `rsync -a`, and add `--copied` to a script that restores a dead host's": (),
    "Add `plait.no-data` or `:ro` to the writable logs and configuration of services that move or": (
        "surface: python plait.intent.DataContents.is_data",
    ),
    "Move the `plait.*` and `traefik.*` labels of your images to their Compose files": (),
    "Declare or accept the separate copies that `plait status` reports": (),
    "Add `--accept-data SERVICE:PATH` to a deployment that gives a path another volume or folder": (),
    "Name the services in a first move that joins a project which runs on this host already": (),
    "Name a Compose `provider` on each host of its dependents": (),
    "Give a host to each of Compose's `jobs` that has a schedule or data": (),
    "Run `plait.cluster.upgrade` before the next `plait.cluster.deploy`": (),
    "Allow for `--project NAME` in a script that matches a remedy's text": (
        'requests: POST /api/v1/projects/tour/functions {"name": "fun", "members": ["db-1:db-2"]}: '
        "[1].members[0].reason ",
    ),
    "Swap a host's services by `--remove` and then `--add`": (),
    "Run `docker compose up -d` after `plait docker move --undo`": (),
    "Create Docker networks without IPv6 on a host that boots with `ipv6.disable=1`": (),
    "Correct an invalid or duplicate `interface_name` before the container's next start": (),
    "Give a new Compose service its security groups first": (),
    "Move `plait.groups` from a service's `driver_opts` to its labels": (),
    "Add `--uses N` or `--lasts 1d` to a script that uses one token": (),
    "If users other than root run `plait` on a host whose `plait.toml` has a": (),
    "If a host has the name of one that you revoked in the last 90 days": (),
    "After you roll the managers back to 0.5.0": (),
    "Grant a confined host all aliases of its containers": (),
    "If a manager and confined hosts are all that you have": ("maintenance answers: problem list: ",),
    "Choose for each [device](devices.md#connect-to-a-device) without a security group": (),
    "In a Python program, replace `Application.ended_at_on(host)`": (
        "surface: python plait.intent.Application.ended_at_on",
    ),
    "In a Python program, import Plait's types from `plait.intent`": (),
    "End a container's restrictions by a command": (),
    "Write `port:NAME` to restrict a CNI container until its restart": (),
    "Convert files in UTF-16 to UTF-8 before the upgrade": (),
    "Install Compose 2.24.4 or newer where you run `plait docker override`": (),
    "Run `plait application end` only while all hosts have one version": (),
    "Add `--all-hosts` to a script that ends a stopped project on several hosts": (),
    "Run `plait application delete NAME` after an end": (),
    "Remove the old container if you hand a site to another service by `docker stop`": (),
    "Give `plait.http.allow=all` to each public path below a restricted site": (),
    "Write `--protocol any` in a rule that allows everything": (
        "commands: rule add wide -o json: ",
        "commands: rule add wide --name all -o json: ",
        "commands: rule add wide --name mosh ",
        "commands: apply -f rules.yaml: ",
        "commands: rule list open -o json: ",
        "commands: apply -f colons.yaml: ",
        "commands: rule list mosh -o json: ",
        "requests: POST /api/v1/projects/tour/groups/grp/rules {}: ",
        'requests: POST /api/v1/projects/tour/groups/grp/rules {"name": "range", ',
        'requests: POST /api/v1/projects/filed/apply {"files": ["\\ngroups:\\n  open: ',
        # The next two lack the objects of the refused requests.
        'requests: POST /api/v1/projects/filed/apply {"files": ["\\ngroups:\\n  lists: {rules: [{name: web, '
        'protocol: tcp, ports: [80, 443]}, {name: rest, action: deny, priority: 5}]}\\n"]}: [1].kept ',
        "requests: GET /api/v1/projects/tour/export null: [1].groups.grp.rules ",
    ),
    "Choose whether each group with `--egress deny` restricts DNS": (),
    "Apply each file with rules once before you edit it": (),
    "Declare a virtual IP by `--address-pair`": (),
    "Restart each container that `plait status` reports as `container-former-gateway`": (
        "surface: fault container-former-gateway",
        "surface: fault container-replies-lost",
    ),
    "Give the device `plait-host` your firewall rules for `docker_gwbridge` first": (
        "surface: fault container-will-lose-egress",
    ),
    "Upgrade every host to 0.5.0 first, by the manual of 0.5.0": (
        "surface: fault evpn-older-agent",
        "surface: fault group-ignored",
    ),
    "Write `port:NAME` in a script that means only a container's first port": (
        "surface: python plait.intent.Intent.lookup.other_ports",
    ),
    "Exempt unencrypted tunnels from source NAT": (),
    "Set [`unannounced_vteps`](configuration.md#unannounced_vteps) on each host": (),
    "Open or block each published service that passes your rules in `DOCKER-USER`": (),
    "Add `NAME.NETWORK` to a rule by host name in a container": (),
}
