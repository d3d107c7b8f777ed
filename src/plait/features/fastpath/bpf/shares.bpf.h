// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0
// Each endpoint's share of the frames that are costly for Open vSwitch and the agent. A part of fastpath.bpf.c.
//
// The switch's threads and queues serve all ports, so a flood has to end before the switch reads it: in from_endpoint
// where an endpoint has the fast path, and else in the guard, at the end of this file.
//
// Rule 1: an endpoint has a budget for each kind of frame, so a flood of one kind leaves it the others.
// Rule 2: packets of running flows and answers to others cost nothing, whichever way they take.
// Rule 3: work that the switch was spared is refunded: a connection that closed before the tracker knew it, and the
//         fragments of a complete datagram.
// Rule 4: frames are only dropped here, never allowed. The switch still judges all that pass.
// Rule 5: a frame is charged to its endpoint, and to the endpoint's project. A VLAN tag makes no difference.
#define DATAGRAM_NS 1000000000ull /* after it, an identification belongs to another datagram */
#define MORE_FRAGMENTS 1
#define DNS_PORT 53
#define DHCP_PORT 67
#define DHCPV6_PORT 547

enum share { FIRST_PACKETS, NAMES, NEIGHBOURS, DHCP, FOREIGN, FRAGMENTS, NEW_WAYS, SHARES };

/* A frame costs time. An endpoint may spend `burst_ns` ahead of the clock (the generic cell rate algorithm). */
struct rate { __u64 cost_ns, project_cost_ns, burst_ns, dropped; };
struct project { __u64 spent_until_ns[SHARES]; };
struct budget {
    __u64 spent_until_ns[SHARES], dropped[SHARES];
    __u64 lenient_until_ns; /* until then an unknown flow is taken for one that ran before these programs came */
    __u64 project;
};

/* A prefix that an endpoint may send from. `bits` counts those of `device`, too. */
struct source { __u32 bits, device, address[4]; };

/* A datagram of which fragments are missing. `size`: 0 until the last fragment has passed. */
struct datagram {
    __u64 since_ns;
    __u32 bytes, size, fragments, is_admitted;
};

/* What decides a frame's share. `fragment`: its offset in bytes, with MORE_FRAGMENTS; 0 in a whole packet. */
struct summary {
    struct flow flow;
    __u32 fragment, fragment_bytes, id;
    __u8 icmp_type, tcp_flags;
};

#define SPARSE_MAP(name, kind, k, v, n) \
    struct { __uint(type, kind); __type(key, k); __type(value, v); __uint(max_entries, n); \
             __uint(map_flags, BPF_F_NO_PREALLOC); } name SEC(".maps")
MAP(rates, BPF_MAP_TYPE_ARRAY, __u32, struct rate, SHARES);
SPARSE_MAP(budgets, BPF_MAP_TYPE_HASH, __u32, struct budget, 16384); /* by the endpoint's own device; none: no bound */
SPARSE_MAP(projects, BPF_MAP_TYPE_HASH, __u64, struct project, 16384); /* none: only its endpoints are bounded */
SPARSE_MAP(sources, BPF_MAP_TYPE_LPM_TRIE, struct source, __u8, 1 << 20);
MAP(running, BPF_MAP_TYPE_LRU_HASH, struct flow, __u8, 32768); /* flows other than TCP, as the endpoint sends them */
MAP(datagrams, BPF_MAP_TYPE_LRU_HASH, struct flow, struct datagram, 4096); /* the identification is in the ports */
MAP(lease, BPF_MAP_TYPE_ARRAY, __u32, __u64, 1); /* when the guard ends; the same in all versions */

static __always_inline struct rate *rate_of(__u32 share) {
    return bpf_map_lookup_elem(&rates, &share);
}

/* How far a budget is spent ahead of the clock. */
static __always_inline __u64 debt_ns(__u64 *spent_until_ns, __u64 now) {
    __u64 until_ns = *spent_until_ns;
    if (until_ns > now) return until_ns - now;
    *spent_until_ns = now;
    return 0;
}

/* An endpoint's own debt keeps it from up to half of its project's burst, which stays for the project's calm endpoints.
   A frame that only the project refuses adds to that debt, or else no flooder among many would have any. */
static __always_inline int has_left(struct budget *budget, enum share share, __u64 now) {
    struct rate *rate = rate_of(share);
    if (!rate) return 1;
    __u64 own_ns = debt_ns(&budget->spent_until_ns[share], now);
    if (own_ns > rate->burst_ns) return 0;
    struct project *project = bpf_map_lookup_elem(&projects, &budget->project);
    if (!project || debt_ns(&project->spent_until_ns[share], now) + own_ns / 2 <= rate->burst_ns) return 1;
    __sync_fetch_and_add(&budget->spent_until_ns[share], rate->cost_ns);
    return 0;
}

/* A negative number of frames is a refund. */
static __always_inline void charge(struct budget *budget, enum share share, __s64 frames) {
    struct rate *rate = rate_of(share);
    if (!rate) return;
    __sync_fetch_and_add(&budget->spent_until_ns[share], frames * rate->cost_ns);
    struct project *project = bpf_map_lookup_elem(&projects, &budget->project);
    if (project) __sync_fetch_and_add(&project->spent_until_ns[share], frames * rate->project_cost_ns);
}

/* Charges a frame that is admitted, or counts one that is not. Returns `is_admitted`. */
static __always_inline int book(struct budget *budget, enum share share, int is_admitted) {
    if (is_admitted) {
        charge(budget, share, 1);
        return 1;
    }
    struct rate *rate = rate_of(share);
    if (rate) __sync_fetch_and_add(&rate->dropped, 1);
    __sync_fetch_and_add(&budget->dropped[share], 1);
    return 0;
}

static __always_inline int spend(struct budget *budget, enum share share, __u64 now) {
    return book(budget, share, has_left(budget, share, now));
}

/* The Ethernet type of a frame, behind its VLAN tag if the kernel has not taken that out. `l3` gets the payload's offset. */
static __always_inline __u16 type_of(struct __sk_buff *skb, __u32 *l3) {
    __u16 type = skb->protocol;
    *l3 = ETH_HLEN;
    if (type != bpf_htons(ETH_P_8021Q) || bpf_skb_load_bytes(skb, ETH_HLEN + 2, &type, 2)) return bpf_ntohs(skb->protocol);
    *l3 += 4;
    return bpf_ntohs(type);
}

/* Reads any IP packet, also those that can't go past the switch. Returns whether the frame is one. */
static __always_inline int summarize(struct __sk_buff *skb, __u32 device, struct summary *s) {
    __u32 l3;
    __u16 type = type_of(skb, &l3), ports[4] = {};
    __u32 l4 = l3;
    s->flow.at = device;
    if (type == ETH_P_IP) {
        struct iphdr ip;
        if (bpf_skb_load_bytes(skb, l3, &ip, sizeof ip)) return 0;
        s->flow.source[2] = s->flow.destination[2] = bpf_htonl(0xffff);
        s->flow.source[3] = ip.saddr;
        s->flow.destination[3] = ip.daddr;
        s->flow.protocol = ip.protocol;
        s->fragment = (bpf_ntohs(ip.frag_off) & 0x1fff) << 3 | (bpf_ntohs(ip.frag_off) >> 13 & MORE_FRAGMENTS);
        s->fragment_bytes = (__u16)(bpf_ntohs(ip.tot_len) - ip.ihl * 4);
        s->id = ip.id;
        l4 += ip.ihl * 4;
    } else if (type == ETH_P_IPV6) {
        struct { __u32 first; __u16 length; __u8 next, hops; } ip6;
        struct { __u8 next, rest; __u16 offset; __u32 id; } part; /* RFC 8200, section 4.5 */
        if (bpf_skb_load_bytes(skb, l3, &ip6, sizeof ip6)) return 0;
        if (bpf_skb_load_bytes(skb, l3 + sizeof ip6, s->flow.source, 32)) return 0;
        s->flow.protocol = ip6.next;
        l4 += sizeof(struct ipv6hdr);
        if (ip6.next == IPPROTO_FRAGMENT && !bpf_skb_load_bytes(skb, l4, &part, sizeof part)) {
            s->fragment = bpf_ntohs(part.offset) & (0xfff8 | MORE_FRAGMENTS);
            s->fragment_bytes = (__u16)(bpf_ntohs(ip6.length) - sizeof part);
            s->id = part.id;
            s->flow.protocol = part.next;
            l4 += sizeof part;
        }
    } else return 0;
    if (s->fragment > MORE_FRAGMENTS) return 1; /* only the first fragment has the ports */
    bpf_skb_load_bytes(skb, l4, ports, sizeof ports);
    if (s->flow.protocol == IPPROTO_TCP) bpf_skb_load_bytes(skb, l4 + 13, &s->tcp_flags, 1);
    if (s->flow.protocol == IPPROTO_UDP) {
        s->flow.source_port = ports[0];
        s->flow.destination_port = ports[1];
    } else if (s->flow.protocol == IPPROTO_ICMP || s->flow.protocol == IPPROTO_ICMPV6) {
        s->icmp_type = bpf_ntohs(ports[0]) >> 8;
        s->flow.source_port = s->flow.destination_port = ports[2]; /* a ping's identifier */
    }
    return 1;
}

/* IGMP, MLD (it has a hop-by-hop header), and neighbour discovery (RFC 4861, section 4). */
static __always_inline int is_for_neighbours(struct summary *s) {
    return s->flow.protocol == IPPROTO_IGMP
        || (s->flow.protocol == IPPROTO_HOPOPTS && (bpf_ntohl(s->flow.destination[0]) >> 16) == 0xff02)
        || (s->flow.protocol == IPPROTO_ICMPV6 && !s->fragment && s->icmp_type >= 130 && s->icmp_type <= 143);
}

static __always_inline int is_udp_to(struct summary *s, __u16 port) {
    return s->flow.protocol == IPPROTO_UDP && !s->fragment && s->flow.destination_port == bpf_htons(port);
}

static __always_inline int is_foreign(struct flow *flow) {
    struct source source = {.bits = 8 * (sizeof source - sizeof source.bits), .device = flow->at};
    __builtin_memcpy(source.address, flow->source, sizeof source.address);
    return !bpf_map_lookup_elem(&sources, &source);
}

/* A datagram passes whole or not at all: a part of one would stay in the switch for 15 s, and never be refunded. */
static __always_inline int admits_fragment(struct budget *budget, struct summary *s, __u64 now) {
    s->flow.source_port = s->id >> 16;
    s->flow.destination_port = s->id;
    struct datagram *datagram = bpf_map_lookup_elem(&datagrams, &s->flow);
    if (!datagram || now > datagram->since_ns + DATAGRAM_NS) {
        struct datagram first = {.since_ns = now, .is_admitted = has_left(budget, FRAGMENTS, now)};
        bpf_map_update_elem(&datagrams, &s->flow, &first, BPF_ANY);
        datagram = bpf_map_lookup_elem(&datagrams, &s->flow);
        if (!datagram) return book(budget, FRAGMENTS, first.is_admitted);
    }
    datagram->bytes += s->fragment_bytes ?: 8;
    if (!book(budget, FRAGMENTS, datagram->is_admitted && datagram->bytes <= 65535)) return 0;
    datagram->fragments++;
    if (!(s->fragment & MORE_FRAGMENTS)) datagram->size = s->fragment + s->fragment_bytes;
    if (datagram->bytes == datagram->size) {
        charge(budget, FRAGMENTS, -(__s64)datagram->fragments);
        bpf_map_delete_elem(&datagrams, &s->flow);
    }
    return 1;
}

static __always_inline void note_running(struct flow *flow) {
    __u8 nothing = 0;
    if (!bpf_map_lookup_elem(&running, flow)) bpf_map_update_elem(&running, flow, &nothing, BPF_ANY);
}

/* A flow that went past the switch for long may have left `running`, but it has a way. */
static __always_inline int is_running(struct flow *flow, const int has_ways) {
    if (bpf_map_lookup_elem(&running, flow)) return 1;
    struct way *way = has_ways ? bpf_map_lookup_elem(&ways, flow) : 0;
    return way && way->device;
}

/* Whether a frame is within its sender's share; it is charged. `has_ways`: the fast path's maps exist. */
static __always_inline int is_within_share(struct __sk_buff *skb, __u64 now, const int has_ways) {
    struct summary s = {};
    __u32 device = skb->ifindex;
    struct budget *budget = bpf_map_lookup_elem(&budgets, &device);
    if (!budget) return 1;
    if (skb->protocol == bpf_htons(ETH_P_ARP)) return spend(budget, NEIGHBOURS, now);
    if (!summarize(skb, device, &s)) return 1;
    if (is_for_neighbours(&s)) return spend(budget, NEIGHBOURS, now);
    if (is_udp_to(&s, DHCP_PORT) || is_udp_to(&s, DHCPV6_PORT)) return spend(budget, DHCP, now);
    if (is_foreign(&s.flow)) return spend(budget, FOREIGN, now);
    if (s.fragment) return admits_fragment(budget, &s, now);
    if (is_udp_to(&s, DNS_PORT)) return spend(budget, NAMES, now);
    if (s.flow.protocol == IPPROTO_TCP)
        return (s.tcp_flags & (TCP_SYN | TCP_ACK)) != TCP_SYN || spend(budget, FIRST_PACKETS, now);
    if (is_running(&s.flow, has_ways)) return 1;
    if (now > budget->lenient_until_ns && !spend(budget, FIRST_PACKETS, now)) return 0;
    note_running(&s.flow);
    return 1;
}

/* Notes a packet that the switch has for the endpoint at `device`: the answer is no first packet. */
static __always_inline void expect_answer(struct __sk_buff *skb, __u32 device) {
    struct summary s = {};
    if (!summarize(skb, device, &s) || s.fragment > MORE_FRAGMENTS || s.flow.protocol == IPPROTO_TCP) return;
    struct flow answers = reversed(&s.flow, device);
    note_running(&answers);
}

/* Whether a flow may get an entry in `ways`; else its packet passes the switch and teaches nothing. First packets were
   charged already, but TCP segments are never dropped: they may belong to any old connection. */
static __always_inline int may_take_room(struct packet *p, __u64 now) {
    __u32 device = p->flow.at;
    struct budget *budget = bpf_map_lookup_elem(&budgets, &device);
    if (!budget || p->flow.protocol != IPPROTO_TCP || p->is_opening) return 1;
    if (!has_left(budget, NEW_WAYS, now)) return 0;
    charge(budget, NEW_WAYS, 1);
    return 1;
}

/* Refunds the SYN of a connection that the switch never saw. `at`: where that came in. */
static __always_inline void refund_opening(__u32 at) {
    struct budget *budget = bpf_map_lookup_elem(&budgets, &at);
    if (budget) charge(budget, FIRST_PACKETS, -1);
}

// The guard: budgets alone, at a device that the switch has itself. It learns no way and forwards nothing.
//
//   endpoint -> device [guard]        -> the kernel's datapath, which takes a frame after tc
//                      [guard_socket] -> the userspace datapath, whose packet socket takes it before tc
//   endpoint <- device [guard_answers] <- either
//
// It ends with its lease, because an agent of an earlier version would neither remove it nor update its sources.

static __always_inline int is_leased(__u64 now) {
    __u32 zero = 0;
    __u64 *until_ns = bpf_map_lookup_elem(&lease, &zero);
    return until_ns && now <= *until_ns;
}

static __always_inline int passes_guard(struct __sk_buff *skb) {
    __u64 now = bpf_ktime_get_ns();
    return !is_leased(now) || is_within_share(skb, now, 0);
}

/* Most frames are whole TCP segments that open no connection, and cost nothing. This reads one in place, without the
   calls that `summarize` needs. Returns its source address in IPv4, or in IPv6; else 0. */
static __always_inline __u32 *source_of_segment(struct __sk_buff *skb) {
    void *end = (void *)(long)skb->data_end;
    struct ethhdr *eth = (void *)(long)skb->data;
    struct iphdr *ip = (void *)(eth + 1);
    struct ipv6hdr *ip6 = (void *)(eth + 1);
    __u8 *tcp = (void *)(ip + 1), *tcp6 = (void *)(ip6 + 1);
    if ((void *)tcp + 14 > end) return 0;
    if (skb->protocol == bpf_htons(ETH_P_IP))
        return ip->protocol == IPPROTO_TCP && ip->ihl == 5 && !(ip->frag_off & bpf_htons(0x3fff)) && tcp[13] & TCP_ACK
            ? &ip->saddr : 0;
    if (skb->protocol != bpf_htons(ETH_P_IPV6) || (void *)tcp6 + 14 > end) return 0;
    return ip6->nexthdr == IPPROTO_TCP && tcp6[13] & TCP_ACK ? ip6->saddr.in6_u.u6_addr32 : 0;
}

static __always_inline int is_own_segment(struct __sk_buff *skb) {
    __u32 *address = source_of_segment(skb);
    if (!address) return 0;
    struct source source = {8 * (sizeof source - sizeof source.bits), skb->ifindex, {0, 0, bpf_htonl(0xffff), *address}};
    if (skb->protocol == bpf_htons(ETH_P_IPV6)) __builtin_memcpy(source.address, address, sizeof source.address);
    return !!bpf_map_lookup_elem(&sources, &source);
}

SEC("tc") int guard(struct __sk_buff *skb) {
    return is_own_segment(skb) || passes_guard(skb) ? TC_ACT_UNSPEC : TC_ACT_SHOT;
}

/* It replaces the switch's own filter, which leaves out the frames that the switch has sent. */
SEC("socket") int guard_socket(struct __sk_buff *skb) {
    return skb->pkt_type != PACKET_OUTGOING && passes_guard(skb) ? -1 : 0;
}

/* The next agent finds the lease by this program, which both datapaths have. */
SEC("tc") int guard_answers(struct __sk_buff *skb) {
    if (!source_of_segment(skb) && is_leased(bpf_ktime_get_ns())) expect_answer(skb, skb->ifindex);
    return TC_ACT_UNSPEC;
}
