// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0
// Open vSwitch decides about a connection's first packets; these programs do the same to those that follow.
//
//   endpoint -> device [from_endpoint] --known--> wire, in VXLAN or as it is, or another endpoint of this host
//                            \--not known--> Open vSwitch --> [to_wire] learns --> wire
//                                                         \-> [to_endpoint] learns --> endpoint
//   wire [for_switch, from_wire] --known--> endpoint
//                  \--not known, and Open vSwitch did not see it--> cut to frames --> wire once more
//
// Wires are the devices by which tunnels leave, and those that lead to physical networks. An endpoint's floods end in
// from_endpoint: see shares.bpf.h.
//
// Rule 1: a way is learned only from a packet that Open vSwitch has let out, and is what it did to that packet.
// Rule 2: a way counts only for the generation in which that packet came. The agent begins another generation
//         after each change of flows, so no decision outlives the flows that it followed from.
// Rule 3: fragments, ICMP, multicast, VLAN tags and packets larger than an MTU on their way are Open vSwitch's, always.
//         So are flows that the kernel refuses to encapsulate, because it has marked their packets as encapsulated: those
//         of an endpoint's own tunnels, and those that an endpoint forwards from one of ours.
// Rule 4: its connection tracker knows every connection that lasts. What asks whether a way still holds goes twice:
//         past the switch, and as a copy through it, which comes out nowhere.
// Rule 5: the SYN-ACK, FIN and RST of a connection that the tracker knows go only through the switch, as does the
//         acknowledgement of a FIN. A copy could be overtaken, and the tracker would take the next SYN from that port for
//         the old connection's.
// Rule 6: a SYN or SYN-ACK that goes through the switch ends the way of an earlier connection with the same ports, even if
//         nothing is learned from it. The tracker may give the new one another backend, or another source port.
// Rule 7: after a new way of TCP, the next packet in the other direction asks. A tracker that has picked a connection up in
//         its middle keeps it only for 30 s, until it has seen each end acknowledge the other.
// Rule 8: a way from a tunnel counts only for the address that the tunnel came from, which the switch has accepted.
//
// A TCP connection opens by the ways of the last one that led from and to the same endpoints and port, if the agent
// allows it. Most such connections are closed a moment later, and the switch never has work with them. For each that
// lasts the agent repeats the SYN [introduce]. Where its copy comes out of the switch, it is turned around: it goes
// back as the answer, and once more as the acknowledgement, so that the tracker takes the connection for open. A FIN
// that has gone past the switch by then follows in the same manner.
//
// A packet on its way through Open vSwitch is recognised by a number that stands in its IP identification, or
// in its IPv6 flow label. The switch forwards both as they are. Nobody can write another packet's number there:
// each packet that could be taken for a numbered one gets a number of its own.
//
// Open vSwitch reads a wire by a packet socket, which has a packet before from_wire does. A filter on it [for_switch]
// leaves out what goes past the switch, and marks it. Without the mark from_wire leaves a packet alone. One that comes
// back for the switch has a mark, too, so that it is not left out again.
//
// Packets between hosts that went past the switch are VXLAN like all others, with a UDP source port from 61440
// up, which Open vSwitch and Linux do not choose by themselves. So a host without these programs receives them as it
// always did; and what another sender sends from such a port goes to the switch, cut to frames.
#define WAYS 65536
#define PORTS 32768 /* two for each of the 16383 ports of a switch */
#include "ways.bpf.h"

#define QUESTIONS 65536
#define OPENINGS 2000
#define OPENINGS_NS 250000000ull
#define ANSWERED_NS 100000000ull /* Open vSwitch has put a packet out by then, or has dropped it */
#define TRIES 8 /* questions about a flow without an answer, after which none is asked for half a lease */
#define LABELLED 0xf0000 /* numbers in flow labels begin with it, and no other labels */
#define DECAP_L3_IPV6 (1ull << 8) /* BPF_F_ADJ_ROOM_DECAP_L3_IPV6, since Linux 6.3 */
#define PAST_SWITCH 0xf000 /* UDP source ports from here up */
#define LEFT_OUT 0x504c4149 /* the mark of packets that Open vSwitch did not get, in `cb` */
#define PAST 0x54504153
#define BACK 0x4241434b /* the mark of packets that come back for Open vSwitch */
#define BULK 60000 /* a packet of so many bytes would be larger if its sender's device allowed it */
#define TUNNELLED_MAX (65535 - OUTER + ETH_HLEN) /* what fits into VXLAN, with its Ethernet header */
#define INTO_VXLAN (BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 | BPF_F_ADJ_ROOM_ENCAP_L4_UDP \
    | BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN) | BPF_F_ADJ_ROOM_ENCAP_L2_ETH)

/* A connection that opened past the switch, until the copy of its SYN comes out there. */
struct opening {
    __u64 at_ns;
    __u32 introductions; /* copies of its SYN that were sent to the switch */
    __u8 is_answered, closed; /* which ends have sent their last: bits */
    __u8 is_picked_up, rest;  /* the switch has got a copy of a later packet, because no agent was there */
};

/* When an endpoint last sent bulk past the switch: into another container of this host, and to anywhere else. */
struct bulk { __u64 near_ns, away_ns; };

MAP(questions, BPF_MAP_TYPE_ARRAY, __u32, struct question, QUESTIONS);
MAP(arrivals, BPF_MAP_TYPE_LRU_HASH, struct flow, struct question, 16384);  /* of packets from other hosts */
MAP(untranslated, BPF_MAP_TYPE_LRU_HASH, struct flow, struct flow, 16384);  /* answers of a service: as they came */
MAP(mtus, BPF_MAP_TYPE_HASH, __u32, __u32, 16384); /* of networks, by VNI */
MAP(openings, BPF_MAP_TYPE_LRU_HASH, struct flow, struct opening, 16384); /* by the flow of the SYN */
MAP(bulks, BPF_MAP_TYPE_LRU_HASH, __u32, struct bulk, 16384); /* by the endpoint's own device */

/* The number in a packet; one that has none gives some other value, or one that is no number. */
static __always_inline __u32 number_in(struct packet *p) {
    if (!p->is_v6) return p->id;
    return (bpf_ntohl(p->id) & LABELLED) == LABELLED ? bpf_ntohl(p->id) & 0xffff : QUESTIONS;
}

/* `at`: the offset of the packet's Ethernet header. */
static __always_inline void write_id(struct __sk_buff *skb, __u32 at, struct packet *p, __u32 id) {
    if (p->is_v6) bpf_skb_store_bytes(skb, at + ETH_HLEN, &id, 4, 0);
    else {
        __u16 short_id = id;
        bpf_l3_csum_replace(skb, at + ETH_HLEN + offsetof(struct iphdr, check), p->id, short_id, 2);
        bpf_skb_store_bytes(skb, at + ETH_HLEN + offsetof(struct iphdr, id), &short_id, 2, 0);
    }
    p->id = id;
}

/* Gives the packet a number that nobody can guess, and notes it as a question to the switch. */
static __always_inline void ask(struct __sk_buff *skb, __u32 at, struct packet *p, __u32 generation, __u64 now, int is_copy) {
    __u32 number = bpf_get_prandom_u32() & (QUESTIONS - 1);
    count(NUMBER);
    struct question *q = bpf_map_lookup_elem(&questions, &number);
    if (q) note(q, p, generation, now, is_copy);
    write_id(skb, at, p, p->is_v6 ? (p->id & bpf_htonl(0xfff00000)) | bpf_htonl(LABELLED | number) : number);
}

/* Sends a copy through the switch, by `device`. Only the copy has its number. */
static __always_inline void copy(struct __sk_buff *skb, __u32 at, struct packet *p, struct settings *s, __u64 now, __u32 device) {
    __u32 id = p->id;
    count(COPIED);
    ask(skb, at, p, s->generation, now, 1);
    bpf_clone_redirect(skb, device, 0);
    write_id(skb, at, p, id);
}

/* The outer source address of a way from a tunnel, whose outer headers are not needed otherwise. */
static __always_inline __u32 *origin_of(struct way *way) { return (void *)way->headers; }

/* The way of a flow, if this packet may take it. When it gets old, one packet in a while asks whether it still holds. */
static __always_inline struct way *way_of(struct __sk_buff *skb, struct packet *p, struct flow *flow, struct settings *s, __u64 now, __u32 origin) {
    struct way *way = bpf_map_lookup_elem(&ways, flow);
    if (!suits(way, p, now) || (flow->at & WIRE && *origin_of(way) != origin)) return 0;
    p->is_copied = p->is_opening | p->is_answer | p->is_closing;
    if (way->generation != s->generation) {
        if (now > s->grace_until_ns || way->generation + 1 != s->generation) return 0;
        if (way->asked_in != s->generation) {
            way->asked_in = s->generation;
            p->is_copied = 1;
        }
    } else if (now > way->ask_ns) {
        way->ask_ns = now + ANSWERED_NS;
        p->is_copied = 1;
    }
    __u32 zero = 0;
    struct way *copy = bpf_map_lookup_elem(&held, &zero);
    if (!copy) return 0;
    __builtin_memcpy(copy, way, sizeof *copy);
    if (bpf_map_lookup_elem(&ways, flow) != way) return 0; /* another flow has got its place meanwhile */
    count_taken(skb, way, copy->kind);
    return copy;
}

#include "shares.bpf.h"

/* A packet enters the switch; see rules 5 and 6. */
static __always_inline void enter_switch(struct packet *p) {
    if (!(p->is_opening | p->is_answer | p->is_closing)) return;
    bpf_map_delete_elem(&openings, &p->flow); /* the switch hears of it now */
    end_way(&p->flow);
}

/* A packet leaves the switch, and its answers come in at `at`. The tracker has to see the answer to a SYN or FIN. */
static __always_inline void leave_switch(struct packet *p, __u32 at) {
    if (!(p->is_opening | p->is_closing)) return;
    struct flow answers = reversed(&p->flow, at);
    bpf_map_delete_elem(&ways, &answers);
}

/* The way of a new connection: that of the last one between the same two, to the same port. Its answers get theirs, too. */
static __always_inline struct way *way_like_last(struct __sk_buff *skb, struct packet *p, struct settings *s, __u32 vni, __u64 now, __u32 origin) {
    struct flow like = p->flow;
    like.source_port = 0;
    struct way *way = now < s->opens_until_ns ? way_of(skb, p, &like, s, now, origin) : 0;
    if (way && p->is_v6 && !s->unwraps_v6 && (way->is_remote || p->flow.at & WIRE)) return 0;
    if (!way || way->generation != s->generation || now + s->lease_ms * 500000ull > way->until_ns) return 0;
    __u32 one = 1;
    struct flow answers = answers_to(way, vni); /* to port 0 */
    struct way *back = bpf_map_lookup_elem(&ways, &answers), *copy = bpf_map_lookup_elem(&held, &one);
    if (!back || !copy || !back->device || back->is_refused) return 0;
    if (back->generation != s->generation || now > back->until_ns) return 0;
    __builtin_memcpy(copy, back, sizeof *copy);
    way->as.source_port = copy->as.destination_port = answers.destination_port = p->flow.source_port;
    way->packets = way->bytes = copy->packets = copy->bytes = 0;
    struct opening opening = {.at_ns = now};
    bpf_map_update_elem(&openings, &p->flow, &opening, BPF_ANY);
    bpf_map_update_elem(&ways, &p->flow, way, BPF_ANY);
    bpf_map_update_elem(&ways, &answers, copy, BPF_ANY);
    return way;
}

/* Whether a copy of a packet that takes `way` goes through the switch: not before that knows the connection. */
static __always_inline int is_shown(struct packet *p, struct way *way, struct settings *s, __u32 vni, __u64 now) {
    if (!p->is_copied) return 0;
    struct flow answers = answers_to(way, vni);
    struct opening *own = bpf_map_lookup_elem(&openings, &p->flow);
    struct opening *opening = own ?: bpf_map_lookup_elem(&openings, &answers);
    if (opening) {
        if (own && now > s->opens_until_ns) opening->is_picked_up = 1;
        int is_known = opening->is_picked_up;
        if (p->is_answer) opening->is_answered = 1;
        if (p->is_closing) opening->closed |= p->is_reset ? 3 : own ? 1 : 2;
        if (opening->closed == 3 && !is_known && !opening->introductions) refund_opening(own ? p->flow.at : answers.at);
        if (opening->closed == 3) bpf_map_delete_elem(&openings, own ? &p->flow : &answers);
        return is_known;
    }
    if (p->is_closing) end_way(&answers); /* also here, because to_wire may not know the sender's network */
    p->needs_switch = p->is_closing | p->is_answer;
    return 1;
}

/* A packet that went in as `q` has come out as `p`; `way` says where, and through which MTUs. No connection opens past
   the switch by an uplink. */
static __always_inline void learn(struct question *q, struct packet *p, struct settings *s, __u64 now, struct way *way, int is_uplink) {
    if (!q->generation || !s->learns || p->is_closing) return;
    struct way *old = bpf_map_lookup_elem(&ways, &q->flow);
    int is_new = !old || !old->device || old->generation != q->generation || now > old->until_ns;
    if (old) { way->packets = old->packets; way->bytes = old->bytes; way->is_refused = old->is_refused; }
    note_changes(way, q, p);
    if (q->flow.at & WIRE) *origin_of(way) = !q->is_copy ? *(__u32 *)q->rest : old ? *origin_of(old) : 0; /* rule 8 */
    __u32 at = q->flow.at;
    struct port *sender = bpf_map_lookup_elem(&ports, &at);
    __u32 vni = sender ? sender->vni : 0;
    way->kind = kind_of(q, p, way, vni);
    if (is_new && p->flow.protocol == IPPROTO_TCP) { /* rule 7 */
        struct flow answers = answers_to(way, vni);
        struct way *back = bpf_map_lookup_elem(&ways, &answers);
        if (back) back->ask_ns = 0;
    }
    way->until_ns = now + s->lease_ms * 1000000ull;
    /* The tracker has to see the acknowledgement that ends the opening. */
    way->ask_ns = p->is_opening && !q->is_copy ? now : now + s->lease_ms * 500000ull;
    bpf_map_update_elem(&ways, &q->flow, way, BPF_ANY);
    count(LEARNED);
    if (way->is_translated || way->hops || is_uplink || !(p->is_opening | p->is_answer)) return;
    struct flow like = q->flow; /* see way_like_last */
    if (p->is_opening) like.source_port = way->as.source_port = 0;
    else like.destination_port = way->as.destination_port = 0;
    old = bpf_map_lookup_elem(&ways, &like);
    if (old) way->is_refused |= old->is_refused;
    bpf_map_update_elem(&ways, &like, way, BPF_ANY);
}

/* The question that this packet is the answer to. Open vSwitch translates one end of a flow at most. */
static __always_inline struct question *question_of(struct packet *p, __u64 now) {
    __u32 number = number_in(p);
    struct question *q = bpf_map_lookup_elem(&questions, &number);
    if (!q || !is_same_packet(q, p) || now - q->at_ns > ANSWERED_NS * (q->is_copy ? 20 : 1)) return 0;
    return is_same_source(&q->flow, &p->flow) || is_same_destination(&q->flow, &p->flow) ? q : 0;
}

/* The smaller MTU of the sender's network and of the one that the packet is in now; 0 if it can't have come from there:
   only a router or a service joins two networks. */
static __always_inline __u32 mtu_from(struct question *q, struct packet *p, __u32 vni, __u32 mtu) {
    __u32 from = q->flow.at;
    struct port *sender = bpf_map_lookup_elem(&ports, &from);
    if (!sender || (sender->vni != vni && q->ttl == p->ttl && is_same_flow(&q->flow, &p->flow))) return 0;
    return sender->mtu < mtu ? sender->mtu : mtu;
}

/* Frames of a large packet would have one number; and a datagram must not arrive twice if its copy is not known. */
static __always_inline int can_be_copied(struct __sk_buff *skb, struct packet *p) {
    return !skb->gso_size && p->flow.protocol == IPPROTO_TCP && !p->needs_switch;
}

/* Whether this answers a connection that the switch has not heard of: it would take the answer for a connection of its
   own. `vni`: that of the sender. */
static __always_inline int is_too_early(struct packet *p, struct settings *s, __u32 vni, __u64 now) {
    struct way *way = bpf_map_lookup_elem(&ways, &p->flow);
    if (!way || !way->device || now > s->opens_until_ns) return 0;
    struct flow answers = answers_to(way, vni);
    return !!bpf_map_lookup_elem(&openings, &answers);
}

/* A copy has come out of the switch, as `p`. If it introduces a connection, it goes back as what follows, and comes in at
   `where`. Returns whether it does. */
static __always_inline int turns_back(struct __sk_buff *skb, __u32 at, struct question *q, struct packet *p, __u32 where, __u64 now) {
    __u8 fins = q->fins;
    if (p->is_opening) {
        struct opening *opening = bpf_map_lookup_elem(&openings, &q->flow);
        if (!opening || !opening->introductions) return 0; /* closed meanwhile; the port may have its next connection */
        fins = opening->closed;
        bpf_map_delete_elem(&openings, &q->flow);
    } else if (!p->is_answer && !fins) return 0;
    p->fins = fins >> 1 | (p->is_closing ? 0 : (fins & 1) << 1);
    __u32 ip = at + ETH_HLEN, tcp = ip + (p->is_v6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr));
    __u16 macs[6], turned[6], before, after;
    bpf_skb_load_bytes(skb, at, macs, sizeof macs);
    __builtin_memcpy(turned, macs + 3, 6);
    __builtin_memcpy(turned + 3, macs, 6);
    bpf_skb_store_bytes(skb, at, turned, sizeof turned, 0);
    p->mac = (__u64)macs[3] << 32 | (__u32)macs[4] << 16 | macs[5];
    p->flow = reversed(&p->flow, where);
    if (p->is_v6) bpf_skb_store_bytes(skb, ip + offsetof(struct ipv6hdr, saddr), p->flow.source, 32, 0);
    else {
        bpf_skb_store_bytes(skb, ip + offsetof(struct iphdr, saddr), p->flow.source + 3, 4, 0);
        bpf_skb_store_bytes(skb, ip + offsetof(struct iphdr, daddr), p->flow.destination + 3, 4, 0);
    }
    bpf_skb_store_bytes(skb, tcp, &p->flow.source_port, 4, 0);
    bpf_skb_load_bytes(skb, tcp + 12, &before, 2);
    after = (before & bpf_htons(0xff00)) | bpf_htons(p->is_opening ? TCP_SYN | TCP_ACK : p->fins & 1 ? TCP_FIN | TCP_ACK : TCP_ACK);
    bpf_l4_csum_replace(skb, tcp + 16, before, after, 2);
    bpf_skb_store_bytes(skb, tcp + 12, &after, 2, 0);
    ask(skb, at, p, q->generation, now, 1);
    return 1;
}

/* Whether it is worth asking: no answer comes for a flow that leaves with a VLAN tag, for example. */
static __always_inline int asks(struct packet *p, struct settings *s, __u64 now) {
    struct way *way = bpf_map_lookup_elem(&ways, &p->flow);
    if (way && way->device) return 1;
    if (!way && !may_take_room(p, now)) return 0;
    if (!way || way->generation != s->generation || now > way->until_ns) {
        struct way unanswered = {.generation = s->generation, .tries = 1, .until_ns = now + s->lease_ms * 500000ull};
        bpf_map_update_elem(&ways, &p->flow, &unanswered, BPF_ANY);
        return 1;
    }
    if (way->tries >= TRIES) return 0;
    way->tries++;
    return 1;
}

/* The key of a packet that came from a physical network, where the switch translates destinations. */
static __always_inline struct flow came_from(struct packet *p) {
    struct flow from = {.source_port = p->flow.source_port, .protocol = p->flow.protocol};
    __builtin_memcpy(from.source, p->flow.source, 16);
    return from;
}

/* An endpoint may open so many connections past the switch as the agent can introduce. */
static __always_inline int may_open(struct port *port, __u64 now) {
    if (now - port->since_ns > OPENINGS_NS) {
        port->since_ns = now;
        port->opened = 0;
    }
    return port->opened++ < OPENINGS;
}

/* A device has one limit for the packets of all its connections, and the agent raises it for endpoints whose bulk stays
   in this host. Notes where a large packet goes. Returns whether it is too large for a tunnel. */
static __always_inline int is_too_large(struct __sk_buff *skb, struct packet *p, __u32 device, __u64 now) {
    if (skb->len < BULK || p->is_v6) return 0;
    struct way *way = bpf_map_lookup_elem(&ways, &p->flow);
    if (!way || !way->device) return 0;
    int leaves = way->is_remote | way->is_near;
    struct bulk first = {.near_ns = leaves ? 0 : now, .away_ns = leaves ? now : 0};
    struct bulk *bulk = bpf_map_lookup_elem(&bulks, &device);
    if (!bulk) bpf_map_update_elem(&bulks, &device, &first, BPF_NOEXIST);
    else if (leaves) bulk->away_ns = now;
    else bulk->near_ns = now;
    return way->is_remote && skb->len > TUNNELLED_MAX;
}

/* Counts an endpoint's packet of `bytes` that goes past the switch, and changes it as the switch would. */
static __always_inline void send_past(struct __sk_buff *skb, __u32 ip, struct packet *p, struct way *way, struct port *port, __u32 bytes) {
    count(SENT);
    __sync_fetch_and_add(&port->sent_packets, skb->gso_segs ?: 1);
    __sync_fetch_and_add(&port->sent_bytes, bytes);
    rewrite(skb, ip, p, way);
    if (port->is_marked) mark_dscp(skb, ip, p, port->dscp);
}

/* Writes the tunnel's headers and the inner Ethernet header into the room that was made for them. */
static __always_inline void write_outer(struct __sk_buff *skb, struct packet *p, struct way *way) {
    __u8 headers[OUTER + ETH_HLEN];
    __builtin_memcpy(headers, way->headers, sizeof headers);
    struct iphdr *ip = (void *)(headers + ETH_HLEN);
    __u16 length = skb->len - ETH_HLEN;
    ip->tot_len = bpf_htons(length);
    ip->tos = (ip->tos & 0xfc) | (p->tos & 3); /* RFC 6040 */
    ip->check = 0;
    __u32 sum = bpf_csum_diff(0, 0, (void *)ip, sizeof *ip, 0);
    sum = (sum & 0xffff) + (sum >> 16);
    ip->check = ~((sum & 0xffff) + (sum >> 16));
    *(__u16 *)(headers + 38) = bpf_htons(length - sizeof *ip);
    bpf_skb_store_bytes(skb, 0, headers, sizeof headers, 0);
}

static __always_inline void refuse(struct flow *flow) {
    struct way *way = bpf_map_lookup_elem(&ways, flow);
    if (way) way->is_refused = 1;
}

/* Leaves a flow to the switch from now on, and the opening of connections like it (see way_like_last): the answer to a
   SYN that went past the switch could not go through it. */
static __always_inline void leave_to_switch(struct flow *flow) {
    struct flow like = *flow;
    refuse(&like);
    like.source_port = 0;
    refuse(&like);
    like.source_port = flow->source_port;
    like.destination_port = 0;
    refuse(&like);
}

/* All that an endpoint sends. */
SEC("tc") int from_endpoint(struct __sk_buff *skb) {
    struct packet p = {};
    struct settings *s = current_settings();
    __u32 me = skb->ifindex;
    struct port *port = bpf_map_lookup_elem(&ports, &me);
    if (!s || !port) return TC_ACT_SHOT;
    __u64 now = bpf_ktime_get_ns();
    __u32 to_switch = port->other;
    if (!has_headers(skb, 0)) return TC_ACT_SHOT;
    int is_learnable = parse(skb, 0, me, &p);
    if ((!is_learnable || p.is_opening) && !is_within_share(skb, now, 1)) return TC_ACT_SHOT;
    if (!is_learnable) return bpf_redirect(to_switch, 0);
    if (skb->mark == BACK) skb->mark = 0;
    else if (is_too_large(skb, &p, me, now)) { /* it comes again, as several */
        skb->mark = me;
        return bpf_redirect(s->cutter, 0);
    }
    struct way *way = !p.is_opening ? way_of(skb, &p, &p.flow, s, now, 0)
        : may_open(port, now) ? way_like_last(skb, &p, s, port->vni, now, 0) : 0;
    int is_copied = way && is_shown(&p, way, s, port->vni, now);
    if (way && (!is_copied || can_be_copied(skb, &p))) {
        if (is_copied) copy(skb, 0, &p, s, now, to_switch);
        __u32 device = way->device, bytes = skb->len;
        if (!way->is_remote) {
            int is_near = way->is_near;
            send_past(skb, ETH_HLEN, &p, way, port, bytes);
            count_received(device, skb->gso_segs ?: 1, bytes);
            bpf_skb_store_bytes(skb, 0, way->headers + OUTER, ETH_HLEN, 0);
            return deliver(skb, device, is_near);
        }
        /* The room is made first: the switch has to get an unchanged packet if the kernel refuses. */
        if (!bpf_skb_adjust_room(skb, OUTER, BPF_ADJ_ROOM_MAC, INTO_VXLAN)) {
            send_past(skb, OUTER + ETH_HLEN, &p, way, port, bytes);
            write_outer(skb, &p, way);
            return bpf_redirect(device, 0);
        }
        leave_to_switch(&p.flow);
    }
    if (is_too_early(&p, s, port->vni, now)) return TC_ACT_SHOT; /* it is sent again */
    if (!p.is_opening && !is_within_share(skb, now, 1)) return TC_ACT_SHOT;
    count(SLOW);
    enter_switch(&p);
    int is_asked = port->learns && s->learns && !p.is_closing && asks(&p, s, now);
    if (is_asked || !p.is_v6) ask(skb, 0, &p, is_asked ? s->generation : 0, now, 0);
    else if ((bpf_ntohl(p.id) & LABELLED) == LABELLED) { /* a label that a numbered packet would have */
        __u32 first = p.id ^ bpf_htonl(0x10000);
        bpf_skb_store_bytes(skb, ETH_HLEN, &first, 4, 0);
    }
    return bpf_redirect(to_switch, 0);
}

/* All that Open vSwitch has for an endpoint. */
SEC("tc") int to_endpoint(struct __sk_buff *skb) {
    struct packet p = {};
    struct settings *s = current_settings();
    __u32 me = skb->ifindex;
    struct port *port = bpf_map_lookup_elem(&ports, &me);
    if (!s || !port) return TC_ACT_SHOT;
    __u32 device = port->other, vni = port->vni, mtu = port->mtu;
    int is_near = port->is_near, learns = port->learns;
    if (!has_headers(skb, 0)) return TC_ACT_SHOT;
    expect_answer(skb, device);
    if (!parse(skb, 0, vni | WIRE, &p)) return deliver(skb, device, is_near);
    __u64 now = bpf_ktime_get_ns();
    struct way *way = empty_way();
    if (!way) return TC_ACT_SHOT;
    way->device = device;
    way->is_near = is_near;
    way->mtu = 65535; /* the sender's host sees to the MTU */
    bpf_skb_load_bytes(skb, 0, way->headers + OUTER, ETH_HLEN);
    /* Packets from other hosts have numbers of their own: they are no answers to questions here. */
    struct flow *came = bpf_map_lookup_elem(&untranslated, &p.flow) ?: &p.flow;
    struct question *q = bpf_map_lookup_elem(&arrivals, came);
    if (!q || !is_same_packet(q, &p) || q->id != p.id) {
        q = question_of(&p, now);
        if (q && !(q->flow.at & WIRE)) way->mtu = mtu_from(q, &p, vni, mtu);
        if (!q) {
            struct flow from = came_from(&p);
            q = bpf_map_lookup_elem(&arrivals, &from);
            if (q && (!is_same_packet(q, &p) || q->id != p.id)) q = 0;
            way->mtu = mtu;
        }
    }
    if (q && learns && way->mtu) learn(q, &p, s, now, way, 0);
    if (q && q->is_copy) return turns_back(skb, 0, q, &p, device, now) ? bpf_redirect(me, 0) : TC_ACT_STOLEN;
    leave_switch(&p, device);
    return deliver(skb, device, is_near);
}

struct outer { __u32 vni, source, destination; __u16 source_port, destination_port; __u8 tos; };

/* Whether this may be a VXLAN packet in IPv4; then `o` has its headers. */
static __always_inline int is_vxlan(struct __sk_buff *skb, struct outer *o) {
    if (skb->protocol != bpf_htons(ETH_P_IP) || !has_headers(skb, OUTER)) return 0;
    void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
    struct iphdr *ip = data + ETH_HLEN;
    if (data + OUTER > end || ip->protocol != IPPROTO_UDP || ip->ihl != 5 || ip->frag_off & bpf_htons(0x3fff)) return 0;
    o->source = ip->saddr;
    o->destination = ip->daddr;
    o->source_port = bpf_ntohs(*(__u16 *)(data + 34));
    o->destination_port = *(__u16 *)(data + 36);
    o->vni = bpf_ntohl(*(__u32 *)(data + 46)) >> 8;
    o->tos = ip->tos;
    return *(__u32 *)(data + 42) == bpf_htonl(0x08000000);
}

/* What leaves to a physical network. */
static __always_inline int to_uplink(struct __sk_buff *skb, struct settings *s) {
    struct packet p = {};
    __u32 me = skb->ifindex;
    struct port *wire = bpf_map_lookup_elem(&ports, &me);
    if (!wire || !wire->learns || !has_headers(skb, 0) || !parse(skb, 0, me, &p)) return TC_ACT_UNSPEC;
    __u64 now = bpf_ktime_get_ns();
    struct question *q = question_of(&p, now);
    struct way *way = empty_way();
    leave_switch(&p, me);
    if (!q || !way) return TC_ACT_UNSPEC;
    way->device = me;
    way->is_near = 1;
    __u32 from = q->flow.at;
    struct port *sender = bpf_map_lookup_elem(&ports, &from);
    way->mtu = mtu_from(q, &p, sender && sender->is_on_wire ? sender->vni : 0, wire->mtu);
    bpf_skb_load_bytes(skb, 0, way->headers + OUTER, ETH_HLEN);
    if (way->mtu) learn(q, &p, s, now, way, 1);
    return q->is_copy ? TC_ACT_STOLEN : TC_ACT_UNSPEC;
}

/* What leaves this host, and was Open vSwitch's. Tunnels have the other host's UDP port. */
SEC("tc") int to_wire(struct __sk_buff *skb) {
    struct packet p = {};
    struct outer o;
    struct settings *s = current_settings();
    if (!s || skb->ingress_ifindex) return TC_ACT_UNSPEC; /* it went past the switch */
    if (skb->ifindex != s->underlay || !is_vxlan(skb, &o) || o.source != s->address) return to_uplink(skb, s);
    if (!parse(skb, OUTER, 0, &p)) return TC_ACT_UNSPEC;
    __u64 now = bpf_ktime_get_ns();
    struct question *q = question_of(&p, now);
    if (!q) { /* the sender's network is unknown; in another one, the SYN-ACK ends the way itself */
        leave_switch(&p, o.vni | WIRE);
        return TC_ACT_UNSPEC;
    }
    __u32 from = q->flow.at;
    struct port *port = bpf_map_lookup_elem(&ports, &from);
    __u32 *mtu = bpf_map_lookup_elem(&mtus, &o.vni);
    if (!port || !mtu) return TC_ACT_UNSPEC;
    struct way *way = empty_way();
    if (!way) return TC_ACT_UNSPEC;
    way->device = skb->ifindex;
    way->is_remote = 1;
    way->mtu = mtu_from(q, &p, o.vni, *mtu);
    if (way->mtu) {
        bpf_skb_load_bytes(skb, 0, way->headers, sizeof way->headers);
        *(__u16 *)(way->headers + 34) = bpf_htons(o.source_port | PAST_SWITCH);
        *(__u16 *)(way->headers + 40) = 0; /* no checksum: the inner packet has one */
        learn(q, &p, s, now, way, 0);
    }
    if (q->is_copy) {
        if (!turns_back(skb, OUTER, q, &p, port->vni | WIRE, now)) return TC_ACT_STOLEN;
        struct { __u16 to[3], from[3]; } macs, turned_macs;
        struct { __u32 from, to; } ips, turned_ips;
        struct { __u16 port, length, check, rest[2]; __u32 vni; } __attribute__((packed)) rest;
        bpf_skb_load_bytes(skb, 0, &macs, sizeof macs);
        __builtin_memcpy(turned_macs.to, macs.from, 6);
        __builtin_memcpy(turned_macs.from, macs.to, 6);
        bpf_skb_store_bytes(skb, 0, &turned_macs, sizeof macs, 0);
        bpf_skb_load_bytes(skb, 26, &ips, sizeof ips);
        turned_ips.from = ips.to;
        turned_ips.to = ips.from;
        bpf_skb_store_bytes(skb, 26, &turned_ips, sizeof ips, 0);
        bpf_skb_load_bytes(skb, 36, &rest, sizeof rest);
        rest.port = s->vxlan_port;
        rest.check = 0;
        rest.vni = bpf_htonl(port->vni << 8);
        bpf_skb_store_bytes(skb, 36, &rest, sizeof rest, 0);
        skb->mark = BACK;
        return bpf_redirect(s->underlay, BPF_F_INGRESS);
    }
    leave_switch(&p, port->vni | WIRE);
    if (way->is_translated) { /* and its answers will be, the other way round */
        struct flow said = reversed(&q->flow, port->vni | WIRE), came = reversed(&p.flow, port->vni | WIRE);
        bpf_map_update_elem(&untranslated, &said, &came, BPF_ANY);
    }
    return TC_ACT_UNSPEC;
}

/* Whether a packet to this host goes past the switch, by its headers, which are a copy: from another host's tunnel
   (`o` has its outer ones), or from a physical network (`o` is 0). */
static __always_inline int goes_past(struct __sk_buff *skb, struct settings *s, struct outer *o) {
    struct packet p = {};
    __u8 aligned[2 + ETH_HLEN + sizeof(struct ipv6hdr) + 20] __attribute__((aligned(8))) = {}, *headers = aligned + 2;
    __u32 at = o ? OUTER : 0;
    __u64 now = bpf_ktime_get_ns();
    if (bpf_skb_load_bytes(skb, at, headers, 54)) return 0; /* with all of IPv4 and TCP */
    bpf_skb_load_bytes(skb, at + 54, headers + 54, 20);
    if (!read(skb, at, headers, aligned + sizeof aligned, o ? o->vni | WIRE : skb->ifindex, &p)) return 0;
    struct way *way = bpf_map_lookup_elem(&ways, &p.flow);
    if (!suits(way, &p, now)) return 0;
    if (o) /* the switch would take it for a connection of its own */
        return is_too_early(&p, s, o->vni, now) || (p.is_closing && bpf_map_lookup_elem(&openings, &p.flow));
    return !(p.is_opening | p.is_answer | p.is_closing) && way->generation == s->generation && now <= way->ask_ns;
}

/* For a packet socket: how much of a packet Open vSwitch gets, all or nothing. */
SEC("socket") int for_switch(struct __sk_buff *skb) {
    struct outer o = {};
    struct { __u32 source, destination; __u16 source_port, destination_port, length, check; __u32 flags, vni; } head;
    struct settings *s = current_settings();
    __u32 me = skb->ifindex;
    __u16 type;
    __u8 version;
    skb->cb[0] = skb->cb[1] = 0;
    if (!s || skb->mark == BACK || bpf_skb_load_bytes(skb, 12, &type, 2)) return -1;
    int is_tunnel = me == s->underlay && type == bpf_htons(ETH_P_IP) && !bpf_skb_load_bytes(skb, 14, &version, 1)
        && version == 0x45 && !bpf_skb_load_bytes(skb, 26, &head, sizeof head) && head.destination == s->address
        && head.destination_port == s->vxlan_port && head.flags == bpf_htonl(0x08000000);
    if (is_tunnel) {
        o.vni = bpf_ntohl(head.vni) >> 8;
        if (bpf_ntohs(head.source_port) < PAST_SWITCH && !goes_past(skb, s, &o)) return -1;
    } else if (!bpf_map_lookup_elem(&ports, &me) || !goes_past(skb, s, 0)) return -1;
    skb->cb[0] = LEFT_OUT;
    skb->cb[1] = PAST;
    return 0;
}

/* What comes from a physical network. */
static __always_inline int from_uplink(struct __sk_buff *skb, struct settings *s, int is_left_out) {
    struct packet p = {};
    __u32 me = skb->ifindex;
    if (!bpf_map_lookup_elem(&ports, &me) || !has_headers(skb, 0)) return TC_ACT_UNSPEC;
    int is_learnable = parse(skb, 0, me, &p);
    __u64 now = bpf_ktime_get_ns();
    if (!is_left_out) {
        enter_switch(&p);
        if (!is_learnable || !s->learns) return TC_ACT_UNSPEC;
        struct flow from = came_from(&p);
        struct question q = {};
        note(&q, &p, s->generation, now, 0);
        bpf_map_update_elem(&arrivals, &from, &q, BPF_ANY);
        return TC_ACT_UNSPEC;
    }
    struct way *way = is_learnable ? way_of(skb, &p, &p.flow, s, now, 0) : 0;
    if (!way || p.is_copied) { /* it has just ended */
        skb->mark = me;
        return bpf_redirect(s->cutter, 0);
    }
    count(RECEIVED);
    __u32 device = way->device;
    int is_near = way->is_near;
    count_received(device, skb->gso_segs ?: 1, skb->len);
    rewrite(skb, ETH_HLEN, &p, way);
    bpf_skb_store_bytes(skb, 0, way->headers + OUTER, ETH_HLEN, 0);
    return deliver(skb, device, is_near);
}

/* What comes from other hosts. */
SEC("tc") int from_wire(struct __sk_buff *skb) {
    struct packet p = {};
    struct outer o;
    struct settings *s = current_settings();
    int is_left_out = skb->cb[0] == LEFT_OUT && skb->cb[1] == PAST && skb->mark != BACK;
    if (!s) return TC_ACT_UNSPEC;
    if (skb->mark == BACK) skb->mark = 0;
    if (skb->ifindex != s->underlay || !is_vxlan(skb, &o) || o.destination != s->address || o.destination_port != s->vxlan_port)
        return from_uplink(skb, s, is_left_out);
    int is_learnable = parse(skb, OUTER, o.vni | WIRE, &p);
    __u64 now = bpf_ktime_get_ns();
    if (!is_left_out) { /* Open vSwitch has a copy of it */
        struct question *own = is_learnable ? question_of(&p, now) : 0;
        if (!is_learnable || (own && own->is_copy && own->flow.at == p.flow.at)) return TC_ACT_UNSPEC;
        enter_switch(&p);
        if (!s->learns) return TC_ACT_UNSPEC;
        struct question q = {};
        note(&q, &p, s->generation, now, 0);
        *(__u32 *)q.rest = o.source;
        bpf_map_update_elem(&arrivals, &p.flow, &q, BPF_ANY);
        return TC_ACT_UNSPEC;
    }
    struct way *way = !is_learnable ? 0
        : p.is_opening ? way_like_last(skb, &p, s, o.vni, now, o.source) : way_of(skb, &p, &p.flow, s, now, o.source);
    __u16 slow = bpf_htons(o.source_port & 0xbfff); /* below PAST_SWITCH */
    int is_copied = way && is_shown(&p, way, s, o.vni, now);
    if (is_copied && !can_be_copied(skb, &p)) way = 0;
    else if (is_copied) {
        bpf_skb_store_bytes(skb, 34, &slow, 2, BPF_F_RECOMPUTE_CSUM);
        skb->mark = s->underlay;
        copy(skb, OUTER, &p, s, now, s->cutter);
        skb->mark = 0;
    }
    __u64 inside = BPF_F_ADJ_ROOM_FIXED_GSO | (p.is_v6 ? DECAP_L3_IPV6 : 0);
    if (way && bpf_skb_adjust_room(skb, -OUTER, BPF_ADJ_ROOM_MAC, inside) == 0) {
        count(RECEIVED);
        __u32 device = way->device;
        int is_near = way->is_near;
        count_received(device, skb->gso_segs ?: 1, skb->len);
        bpf_skb_store_bytes(skb, 0, way->headers + OUTER, ETH_HLEN, 0);
        rewrite(skb, ETH_HLEN, &p, way);
        if ((o.tos & 3) == 3) bpf_skb_ecn_set_ce(skb);
        return deliver(skb, device, is_near);
    }
    count(CUT);
    bpf_skb_store_bytes(skb, 34, &slow, 2, 0);
    skb->mark = s->underlay;
    return bpf_redirect(s->cutter, 0);
}

/* The SYN of a connection that opened past the switch, from the agent. Its mark says where it came in. */
SEC("tc") int introduce(struct __sk_buff *skb) {
    struct packet p = {};
    struct settings *s = current_settings();
    __u32 at = skb->mark;
    if (!s || !has_headers(skb, OUTER)) return TC_ACT_SHOT;
    __u64 now = bpf_ktime_get_ns();
    int is_read = at & WIRE ? parse(skb, OUTER, at, &p) : parse(skb, 0, at, &p);
    struct opening *opening = is_read ? bpf_map_lookup_elem(&openings, &p.flow) : 0;
    struct way *way = is_read ? bpf_map_lookup_elem(&ways, &p.flow) : 0;
    __u32 device = at & WIRE && way ? way->device : at;
    struct port *port = bpf_map_lookup_elem(&ports, &device);
    if (!opening || !port || !port->vni) return TC_ACT_SHOT; /* closed meanwhile, or not plugged in yet */
    opening->introductions++;
    __u32 generation = port->learns ? s->generation : 0;
    if (at & WIRE) {
        __u16 none = 0; /* the outer checksum, because the number changes what it sums up */
        bpf_skb_store_bytes(skb, 40, &none, 2, 0);
        ask(skb, OUTER, &p, generation, now, 1);
        skb->mark = BACK;
        return bpf_redirect(s->underlay, BPF_F_INGRESS);
    }
    ask(skb, 0, &p, generation, now, 1);
    skb->mark = 0;
    return bpf_redirect(port->other, 0);
}

/* Behind the cutter, a veth pair without offloads: what was too large for Open vSwitch is in frames now. The mark says
   where it comes in again. */
SEC("tc") int from_cutter(struct __sk_buff *skb) {
    __u32 wire = skb->mark;
    skb->mark = BACK;
    return bpf_redirect(wire, BPF_F_INGRESS);
}
