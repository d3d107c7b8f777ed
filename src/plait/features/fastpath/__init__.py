"""The fast path: Open vSwitch decides, and eBPF programs repeat that.

agent.py          the part that loads the programs, decides when they learn, and reads their counters
rule_counters.py  the rules that these counters belong to
release.py        removes the programs and their qdisc from devices that outlive Plait
kernel/           all that is special beside the kernel's datapath; the next three serve the userspace one
links.py          the veth pairs between endpoints and the switch, which ports may learn, their packet sizes
wires.py          the devices towards other hosts and physical networks
openings.py       connections that opened on the fast path, added to the switch's conntrack
bpf/              the programs and their maps, which per-port limits use, too
"""
