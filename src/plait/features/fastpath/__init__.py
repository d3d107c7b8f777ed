"""The fast path beside the userspace datapath: Open vSwitch decides, and eBPF programs repeat that.

agent.py          the part that loads the programs, and decides when they learn
links.py          the veth pairs between endpoints and the switch, and which ports may learn
wires.py          the devices towards other hosts and physical networks
openings.py       connections that opened on the fast path, added to the switch's conntrack
packet_sizes.py   larger packets between containers of this host
rule_counters.py  rules' decisions on packets that went past the switch

The programs and their maps are in `net/fastpath`, because per-port limits and `plait doctor` use them, too.
"""
