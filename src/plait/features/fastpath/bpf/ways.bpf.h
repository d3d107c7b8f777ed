// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0
// The fast path's maps, its parser and its rewriting, which the programs of both datapaths share.
//
// A way is what Open vSwitch did to a packet of a flow. The including file defines the capacities WAYS and PORTS.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define OUTER 50 /* Ethernet 14, IPv4 20, UDP 8, VXLAN 8 */
#define WIRE (1u << 31) /* `at` is a VNI; without it, a device of this host */
#define KINDS 16384
#define TCP_FIN 0x01
#define TCP_SYN 0x02
#define TCP_RST 0x04
#define TCP_ACK 0x10

/* IPv4 addresses are mapped into IPv6. */
struct flow {
    __u32 at, source[4], destination[4];
    __u16 source_port, destination_port;
    __u32 protocol;
};

/* What Open vSwitch did to a packet of a flow. Kernels before 6.3 refuse map values with holes. */
struct way {
    __u64 packets, bytes;
    union {
        __u64 ask_ns; /* when one packet asks the switch again */
        __u64 owner;  /* beside the kernel's datapath: the hash of its flow */
    };
    __u64 until_ns;         /* when no packet takes this way any more */
    __u64 mac;              /* the destination's, as the packet went in */
    struct flow as;         /* the flow as it came out */
    __u32 generation, asked_in;
    __u32 device; /* where packets leave; 0: there is no answer yet */
    __u32 mtu;    /* the smallest of the networks that it leads through */
    __u32 kind;   /* the number of the kind by which packets are counted for good */
    __u8 is_remote, is_near, is_translated, hops;
    __u8 tries;
    __u8 is_refused; /* the kernel has refused to put a packet of it into the tunnel */
    __u8 dscp, as_dscp; /* beside the kernel's datapath: as the packet went in, and as it came out */
    __u8 headers[OUTER + ETH_HLEN]; /* remote: all that is before the inner IP header; here: the last 14 bytes */
};

/* Connections from and to the same ends and port, with both their ways; rules may count them. */
struct kind {
    __u64 mac; /* to which the first end sends */
    __u32 number;
    __u16 backend_port, rest; /* the second end, after the switch has translated it */
    __u32 backend[4];
};
struct total {
    __u64 packets, bytes;
    __u32 number, rest; /* of the kind that has this place now */
};

/* The two devices of an endpoint: its own, and the one that leads to Open vSwitch. Or a wire to a physical network. */
struct port {
    __u64 sent_packets, sent_bytes, received_packets, received_bytes; /* past the switch */
    __u32 other, vni, mtu;
    __u8 learns, is_near, is_marked, dscp; /* the DSCP that its packets get, if it is marked */
    __u64 since_ns; /* connections that opened past the switch since then: */
    __u32 opened;
    __u32 is_on_wire; /* its packets may leave to a physical network as they are */
};

/* A packet that Open vSwitch has at the moment. */
struct question {
    struct flow flow;
    __u32 sequence;
    __u64 mac, at_ns;
    __u32 generation, id;
    __u8 ttl, tos, is_copy;
    __u8 fins, rest[4]; /* whose FIN an introduction has yet to show: 1, this packet's sender's; 2, its receiver's */
};

/* Until `grace_until_ns` ways of the generation before count, but for one packet each, which asks. Connections open
   past the switch until `opens_until_ns`: only while the agent is there to introduce them. The first four stay in their
   places: by them an agent of another version stops these programs. */
struct settings {
    __u64 grace_until_ns, opens_until_ns;
    __u32 generation, learns, underlay, cutter, lease_ms;
    __u32 address; /* from which tunnels leave here, and to which they come */
    __u16 vxlan_port;
    __u8 unwraps_v6, rest[5]; /* whether the kernel can take IPv6 out of a tunnel */
};

#define MAP(name, kind, k, v, n) \
    struct { __uint(type, kind); __type(key, k); __type(value, v); __uint(max_entries, n); } name SEC(".maps")
MAP(ways, BPF_MAP_TYPE_LRU_HASH, struct flow, struct way, WAYS);
MAP(ports, BPF_MAP_TYPE_HASH, __u32, struct port, PORTS);
MAP(settings, BPF_MAP_TYPE_ARRAY, __u32, struct settings, 1);
MAP(counts, BPF_MAP_TYPE_ARRAY, __u32, __u64, 8);
MAP(held, BPF_MAP_TYPE_PERCPU_ARRAY, __u32, struct way, 2); /* copies of ways in use: other flows may get their place */
MAP(kinds, BPF_MAP_TYPE_LRU_HASH, struct flow, struct kind, KINDS); /* by the flow of the first end, with a hash of the backend as its port */
MAP(totals, BPF_MAP_TYPE_ARRAY, __u32, struct total, KINDS);
enum { NUMBER, SENT, RECEIVED, SLOW, LEARNED, CUT, COPIED, KIND };

static __always_inline struct way *empty_way(void) {
    __u32 one = 1;
    struct way *way = bpf_map_lookup_elem(&held, &one);
    if (way) __builtin_memset(way, 0, sizeof *way);
    return way;
}

static __always_inline __u64 count(__u32 kind) {
    __u64 *counted = bpf_map_lookup_elem(&counts, &kind);
    return counted ? __sync_fetch_and_add(counted, 1) : 0;
}

static __always_inline struct settings *current_settings(void) {
    __u32 zero = 0;
    return bpf_map_lookup_elem(&settings, &zero);
}

/* `id`: the identification (IPv4), or the first four bytes, with the flow label (IPv6). `size`: of the largest IP
   packet that it becomes on the wire. */
struct packet {
    struct flow flow;
    __u32 sequence, id, size;
    __u64 mac;
    __u8 ttl, tos, is_v6, tcp_flags;
    __u8 is_opening, is_answer, is_closing, is_reset; /* TCP's SYN, the answer to it, FIN or RST, RST */
    __u8 is_copied; /* through the switch, while it goes past it */
    __u8 needs_switch; /* see rule 5 of fastpath.bpf.c */
    __u8 fins; /* see struct question */
};

/* Makes all headers readable: a container may send packets whose headers are not. Returns whether they are. */
static __always_inline int has_headers(struct __sk_buff *skb, __u32 before) {
    __u32 wanted = before + ETH_HLEN + sizeof(struct ipv6hdr) + 20;
    if (wanted > skb->len) wanted = skb->len;
    return (void *)(long)skb->data + wanted <= (void *)(long)skb->data_end || !bpf_skb_pull_data(skb, wanted);
}

/* Reads a packet's headers, from the Ethernet header at offset `at`. Returns whether it may be numbered. */
static __always_inline int read(struct __sk_buff *skb, __u32 at, void *data, void *end, __u32 where, struct packet *p) {
    struct ethhdr *eth = data;
    struct iphdr *ip = (void *)(eth + 1);
    struct ipv6hdr *ip6 = (void *)(eth + 1);
    __u16 *l4;
    __u32 headers;
    if ((void *)(ip + 1) > end || skb->vlan_present || eth->h_dest[0] & 1) return 0;
    p->flow.at = where;
    if (eth->h_proto == bpf_htons(ETH_P_IP)) {
        if (ip->ihl != 5 || ip->frag_off & bpf_htons(0x3fff)) return 0;
        l4 = (void *)(ip + 1);
        headers = sizeof *ip;
        p->flow.source[2] = p->flow.destination[2] = bpf_htonl(0xffff);
        p->flow.source[3] = ip->saddr;
        p->flow.destination[3] = ip->daddr;
        p->flow.protocol = ip->protocol;
        p->id = ip->id; p->ttl = ip->ttl; p->tos = ip->tos;
    } else if (eth->h_proto == bpf_htons(ETH_P_IPV6)) {
        if ((void *)(ip6 + 1) > end) return 0;
        l4 = (void *)(ip6 + 1);
        headers = sizeof *ip6;
        __builtin_memcpy(p->flow.source, &ip6->saddr, 32);
        p->flow.protocol = ip6->nexthdr;
        p->id = *(__u32 *)ip6; p->ttl = ip6->hop_limit; p->tos = bpf_ntohl(p->id) >> 20; p->is_v6 = 1;
    } else return 0;
    if ((void *)l4 + 12 > end) return 0;
    p->flow.source_port = l4[0];
    p->flow.destination_port = l4[1];
    __u16 *mac = (void *)eth->h_dest;
    p->mac = (__u64)mac[0] << 32 | (__u32)mac[1] << 16 | mac[2];
    if (p->flow.protocol == IPPROTO_TCP) {
        if ((void *)l4 + 20 > end) return 0;
        p->sequence = *(__u32 *)(l4 + 2) ^ *(__u32 *)(l4 + 4);
        headers += (((__u8 *)l4)[12] >> 4) * 4;
        __u8 flags = p->tcp_flags = ((__u8 *)l4)[13];
        p->is_closing = !!(flags & 0x05);
        p->is_reset = !!(flags & 0x04);
        p->is_opening = (flags & (TCP_SYN | TCP_ACK)) == TCP_SYN;
        p->is_answer = (flags & (TCP_SYN | TCP_ACK)) == (TCP_SYN | TCP_ACK);
    } else if (p->flow.protocol == IPPROTO_UDP) {
        p->sequence = l4[2] ^ *(__u32 *)(l4 + 4); /* length and payload: the checksum may be completed on the way */
        headers += 8;
    } else return 0;
    p->size = skb->gso_size ? skb->gso_size + headers : skb->len - at - ETH_HLEN;
    return 1;
}

static __always_inline int parse(struct __sk_buff *skb, __u32 at, __u32 where, struct packet *p) {
    return read(skb, at, (void *)(long)skb->data + at, (void *)(long)skb->data_end, where, p);
}

static __always_inline void note(struct question *q, struct packet *p, __u32 generation, __u64 now, int is_copy) {
    q->flow = p->flow;
    q->sequence = p->sequence; q->mac = p->mac; q->at_ns = now;
    q->generation = generation; q->id = p->id;
    q->ttl = p->ttl; q->tos = p->tos; q->is_copy = is_copy; q->fins = p->fins;
}

static __always_inline struct total *total_of(__u32 number) {
    __u32 place = number & (KINDS - 1);
    struct total *total = bpf_map_lookup_elem(&totals, &place);
    return total && total->number == number ? total : 0;
}

static __always_inline int suits(struct way *way, struct packet *p, __u64 now) {
    return way && way->device && !way->is_refused && now <= way->until_ns && way->mac == p->mac
        && p->size <= way->mtu && p->ttl > way->hops;
}

static __always_inline void count_taken(struct __sk_buff *skb, struct way *way, __u32 kind) {
    __u32 packets = skb->gso_segs ?: 1;
    __sync_fetch_and_add(&way->packets, packets);
    __sync_fetch_and_add(&way->bytes, skb->len);
    struct total *total = total_of(kind);
    if (!total) return;
    __sync_fetch_and_add(&total->packets, packets);
    __sync_fetch_and_add(&total->bytes, skb->len);
}

/* The flow the other way round; its packets come in at `at`. */
static __always_inline struct flow reversed(struct flow *flow, __u32 at) {
    struct flow back = {.at = at, .source_port = flow->destination_port, .destination_port = flow->source_port,
                        .protocol = flow->protocol};
    __builtin_memcpy(back.source, flow->destination, 16);
    __builtin_memcpy(back.destination, flow->source, 16);
    return back;
}

/* The flow of the answers to a flow that takes `way`, as they come in here. `vni`: that of the flow's sender. */
static __always_inline struct flow answers_to(struct way *way, __u32 vni) {
    return reversed(&way->as, way->is_remote ? vni | WIRE : way->device);
}

/* A flow without an answer keeps its count of questions. */
static __always_inline void end_way(struct flow *flow) {
    struct way *way = bpf_map_lookup_elem(&ways, flow);
    if (way && way->device) bpf_map_delete_elem(&ways, flow);
}

/* To an endpoint: into its container, past the link; where that can't be (`is_near`: a tap, or the other end of the
   pair is in this namespace), by the device. */
static __always_inline int deliver(struct __sk_buff *skb, __u32 device, int is_near) {
    if (is_near) return bpf_redirect(device, 0);
    bpf_skb_change_type(skb, 0); /* PACKET_HOST: before 6.15 the kernel takes it for another host's */
    return bpf_redirect_peer(device, 0);
}

/* Sets the DSCP that the packets of an endpoint get. `ip`: the offset of the IP header. */
static __always_inline void mark_dscp(struct __sk_buff *skb, __u32 ip, struct packet *p, __u8 dscp) {
    __u8 tos = dscp << 2 | (p->tos & 3);
    if (p->is_v6) {
        __u32 first = (p->id & bpf_htonl(0xf00fffff)) | bpf_htonl((__u32)tos << 20);
        bpf_skb_store_bytes(skb, ip, &first, 4, BPF_F_RECOMPUTE_CSUM);
        return;
    }
    bpf_l3_csum_replace(skb, ip + offsetof(struct iphdr, check), bpf_htons(p->tos), bpf_htons(tos), 2);
    bpf_skb_store_bytes(skb, ip + 1, &tos, 1, 0);
}

/* Both ports, as a packet has them. */
static __always_inline __u32 ports_of(struct flow *flow) {
    __u32 ports;
    __builtin_memcpy(&ports, &flow->source_port, sizeof ports);
    return ports;
}

/* What Open vSwitch did to the IP packet at offset `ip`: hops, translation. */
static __always_inline void rewrite(struct __sk_buff *skb, __u32 ip, struct packet *p, struct way *way) {
    __u32 header = p->is_v6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr);
    __u32 check = ip + offsetof(struct iphdr, check);
    if (way->hops) {
        __u8 ttl = p->ttl - way->hops;
        if (!p->is_v6) bpf_l3_csum_replace(skb, check, p->ttl, ttl, 2);
        bpf_skb_store_bytes(skb, ip + (p->is_v6 ? 7 : 8), &ttl, 1, p->is_v6 ? BPF_F_RECOMPUTE_CSUM : 0);
    }
    if (!way->is_translated) return;
    __u32 sum = ip + header + (p->flow.protocol == IPPROTO_TCP ? 16 : 6);
    __u64 or_none = p->flow.protocol == IPPROTO_TCP ? 0 : BPF_F_MARK_MANGLED_0;
    __u32 ports = ports_of(&way->as);
    if (ports != ports_of(&p->flow)) {
        bpf_l4_csum_replace(skb, sum, ports_of(&p->flow), ports, sizeof ports | or_none);
        bpf_skb_store_bytes(skb, ip + header, &ports, sizeof ports, 0);
    }
    if (p->is_v6) {
        __s64 change = bpf_csum_diff(p->flow.source, 32, way->as.source, 32, 0); /* of both addresses */
        bpf_l4_csum_replace(skb, sum, 0, change, BPF_F_PSEUDO_HDR | or_none);
        /* If a NIC has summed up the packet, the kernel corrects the sum as if there was an IPv4 header. */
        bpf_csum_update(skb, change);
        bpf_skb_store_bytes(skb, ip + offsetof(struct ipv6hdr, saddr), way->as.source, 32, 0);
        return;
    }
    __u32 addresses[2] = {way->as.source[3], way->as.destination[3]};
    __u64 change = (__u64)~p->flow.source[3] + ~p->flow.destination[3] + addresses[0] + addresses[1]; /* RFC 1624 */
    change = (change & 0xffff) + (change >> 16);
    bpf_l4_csum_replace(skb, sum, 0, change, BPF_F_PSEUDO_HDR | or_none);
    bpf_l3_csum_replace(skb, check, 0, change, 0);
    bpf_skb_store_bytes(skb, ip + offsetof(struct iphdr, saddr), addresses, sizeof addresses, 0);
}

static __always_inline void count_received(__u32 device, __u32 packets, __u32 bytes) {
    struct port *port = bpf_map_lookup_elem(&ports, &device);
    if (!port) return;
    __sync_fetch_and_add(&port->received_packets, packets);
    __sync_fetch_and_add(&port->received_bytes, bytes);
}

static __always_inline int is_same_source(struct flow *a, struct flow *b) {
    return a->source[0] == b->source[0] && a->source[1] == b->source[1] && a->source[2] == b->source[2]
        && a->source[3] == b->source[3] && a->source_port == b->source_port;
}

static __always_inline int is_same_destination(struct flow *a, struct flow *b) {
    return a->destination[0] == b->destination[0] && a->destination[1] == b->destination[1]
        && a->destination[2] == b->destination[2] && a->destination[3] == b->destination[3]
        && a->destination_port == b->destination_port;
}

static __always_inline int is_same_flow(struct flow *a, struct flow *b) {
    return is_same_source(a, b) && is_same_destination(a, b);
}

/* The number of the kind of a flow that went in as `q` and came out as `p`. In the middle of a connection the lower port
   is taken for that of the second end. */
static __always_inline __u32 kind_of(struct question *q, struct packet *p, struct way *way, __u32 vni) {
    int is_back = p->is_answer || (!p->is_opening && bpf_ntohs(q->flow.source_port) < bpf_ntohs(q->flow.destination_port));
    struct flow first = is_back ? answers_to(way, vni) : q->flow;
    __u32 *backend = is_back ? q->flow.source : way->as.destination;
    __u16 backend_port = is_back ? q->flow.source_port : way->as.destination_port;
    __u32 folded = backend[0] ^ backend[1] ^ backend[2] ^ backend[3];
    first.source_port = (folded * 2654435761u >> 16) + backend_port;
    struct kind *known = bpf_map_lookup_elem(&kinds, &first);
    if (known && total_of(known->number)) return known->number;
    struct kind kind = {.mac = q->mac, .number = count(KIND), .backend_port = backend_port};
    __builtin_memcpy(kind.backend, backend, sizeof kind.backend);
    if (is_back) {
        __u16 *mac = (void *)(way->headers + OUTER + 6);
        kind.mac = (__u64)mac[0] << 32 | (__u32)mac[1] << 16 | mac[2];
    }
    struct total none = {.number = kind.number};
    __u32 place = kind.number & (KINDS - 1);
    bpf_map_update_elem(&totals, &place, &none, BPF_ANY);
    bpf_map_update_elem(&kinds, &first, &kind, BPF_ANY);
    return kind.number;
}

/* Notes in `way` how a packet that went in as `q` has come out as `p`. */
static __always_inline void note_changes(struct way *way, struct question *q, struct packet *p) {
    way->generation = q->generation;
    way->mac = q->mac;
    way->hops = q->ttl - p->ttl;
    way->as = p->flow;
    way->is_translated = !is_same_flow(&q->flow, &p->flow);
}

static __always_inline int is_same_packet(struct question *q, struct packet *p) {
    return q->sequence == p->sequence && q->flow.protocol == p->flow.protocol;
}

/* The digest of the source, by which a test finds that the compiled programs are older. */
const char digest[] SEC("source_digest") = SOURCE;
char _license[] SEC("license") = "Dual BSD/GPL";
