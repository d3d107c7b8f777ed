// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0
// The fast path beside the kernel's datapath, for busy TCP connections; see docs/design/fast-path.md.
//
//   device [from_port, from_tunnel] --known--> another device of the switch
//                  \--not known--> the datapath --> [to_port, to_tunnel] learns --> that device
//
// The datapath forwards a packet before its processor takes the next one, so one variable for each processor holds the
// question. A packet that returns from an upcall has no ingress device, and teaches nothing.
//
// Rule 1: a way is what the switch did to a packet. It lasts for one lease, within that packet's generation, and only for
//         packets of the same DSCP that are no larger than one that has passed.
// Rule 2: only a stream that the agent has admitted gets a way. The agent has then pinned its entries in the tracker.
// Rule 3: SYN, FIN and RST pass the switch. A SYN, a FIN, or learning another path ends the admission.
// Rule 4: the RST of an admitted stream passes the switch as an ACK, because the tracker would judge it by old numbers.
// Rule 5: no packet enters the switch while the agent replaces its entries, because it could get another backend.
#define STREAMS 8192
#define WAYS (STREAMS * 3 / 2) /* an LRU map evicts before it is full */
#define PORTS 4096
#include "ways.bpf.h"

#define BUSY_PACKETS 64 /* within each of two periods in a row, so that a burst costs the agent nothing */
#define PERIOD_BITS 31  /* 2.1 s in nanoseconds */
#define METER_BITS 13
#define GOLDEN 0x9e3779b97f4a7c15ull /* 2 ** 64, divided by the golden ratio */
#define DISGUISED 0xa500 /* in the urgent pointer, with the true flags */

/* One direction of a busy connection. Only these programs write it, and only the agent removes it. This and the next
   structure are the same in all versions: by them the next agent unpins the entries of one that was killed. */
struct stream {
    __u64 entered_ns, left_ns; /* when a packet last entered the switch; when one last left it by a path that may learn */
    __u64 remote;              /* from where that one came; see `enter` */
    struct flow back;          /* the other direction, as it enters */
    __u32 epoch;               /* grows when an admission ends */
    __u32 generation;
    __u8 is_reset, has_data; /* of the last packet that entered the switch */
    __u16 meter;
};

/* Only the agent writes it. */
struct admission {
    __u64 since_ns, held_until_ns;
    __u32 epoch, generation;
    __u16 zones[4];
};

struct tunnel { __u32 source, destination, vni; } __attribute__((packed, aligned(2)));

/* The packet that this processor's datapath has. `device`: where it entered, or 0 if it is to teach nothing. */
struct passing {
    struct question q;
    __u64 remote; /* see `enter` */
    __u32 device, outputs;
};

/* Flows with the same hash share it, and are then taken for busy a little early. None of them has a stream if the
   agent has removed as many as were `created`, which spares short connections all lookups by their flow. */
struct meter { __u32 created, period, packets, was_busy; };

MAP(streams, BPF_MAP_TYPE_HASH, struct flow, struct stream, STREAMS);
MAP(admissions, BPF_MAP_TYPE_HASH, struct flow, struct admission, STREAMS);
MAP(passing, BPF_MAP_TYPE_PERCPU_ARRAY, __u32, struct passing, 1);
MAP(meters, BPF_MAP_TYPE_ARRAY, __u32, struct meter, 1 << METER_BITS);
MAP(removed, BPF_MAP_TYPE_ARRAY, __u32, __u32, 1 << METER_BITS); /* only the agent writes it */

static __always_inline struct passing *now_passing(void) {
    __u32 zero = 0;
    return bpf_map_lookup_elem(&passing, &zero);
}

/* The tunnel into which a way leads, which has its addresses where an outer IPv4 header has them. */
static __always_inline struct tunnel *tunnel_of(struct way *way) {
    return (void *)(way->headers + ETH_HLEN + offsetof(struct iphdr, saddr));
}

/* The tunnel from which its packets come; see `enter`. */
static __always_inline __u64 *origin_of(struct way *way) {
    return (void *)way->headers;
}

/* `has_headers` asks for the length of IPv6's, and would copy each IPv4 packet whose data is in pages, as TCP's is. */
static __always_inline int parse_tcp(struct __sk_buff *skb, __u32 at, struct packet *p) {
    void *v4_end = (void *)(long)skb->data + ETH_HLEN + sizeof(struct iphdr) + 20;
    int is_readable = skb->protocol == bpf_htons(ETH_P_IP) && v4_end <= (void *)(long)skb->data_end;
    return (is_readable || has_headers(skb, 0)) && parse(skb, 0, at, p) && p->flow.protocol == IPPROTO_TCP;
}

static __always_inline __u32 tcp_offset(struct packet *p) {
    return ETH_HLEN + (p->is_v6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr));
}

static __always_inline int is_plain(struct packet *p) {
    return (p->tcp_flags & (TCP_FIN | TCP_SYN | TCP_RST | TCP_ACK)) == TCP_ACK;
}

/* A TCP header from its byte 12 on. */
struct tcp_end { __u8 length, flags; __u16 window, check, urgent; } __attribute__((aligned(4)));

static __always_inline struct tcp_end tcp_end_of(struct __sk_buff *skb, struct packet *p) {
    struct tcp_end end = {};
    bpf_skb_load_bytes(skb, tcp_offset(p) + 12, &end, sizeof end);
    return end;
}

static __always_inline void set_flags(struct __sk_buff *skb, struct packet *p, __u8 flags, __u16 urgent) {
    struct tcp_end old = tcp_end_of(skb, p), new = old;
    new.flags = flags;
    new.urgent = bpf_htons(urgent);
    bpf_skb_store_bytes(skb, tcp_offset(p) + 12, &new, sizeof new, 0);
    bpf_l4_csum_replace(skb, tcp_offset(p) + 16, 0, bpf_csum_diff((void *)&old, sizeof old, (void *)&new, sizeof new, 0), 0);
}

/* The true flags, if the packet may be a disguised RST. This needs no state, so it also works after an upcall. A sender that
   forges the disguise gets only a RST from it. */
static __always_inline __u8 disguised_flags(struct __sk_buff *skb) {
    __u32 ip_bytes = skb->protocol == bpf_htons(ETH_P_IP) ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
    struct tcp_end *end = (void *)(long)skb->data + ETH_HLEN + ip_bytes + 12; /* the datapath has made it readable */
    if ((void *)(end + 1) > (void *)(long)skb->data_end || end->flags != TCP_ACK) return 0;
    return (bpf_ntohs(end->urgent) & ~TCP_ACK) == (DISGUISED | TCP_RST) ? bpf_ntohs(end->urgent) : 0;
}

/* Equal addresses and ports in two places never have the same hash. */
static __always_inline __u64 hash_of(struct flow *flow) {
    __u64 addresses = (__u64)flow->source[3] << 32 | flow->destination[3];
    return (addresses * GOLDEN + ((__u64)flow->at << 32 | ports_of(flow))) * GOLDEN;
}

static __always_inline __u32 meter_of(__u64 hash) {
    return hash >> (64 - METER_BITS);
}

/* Counts a packet of a flow that has no stream. */
static __always_inline int is_busy(struct meter *meter, struct packet *p, __u64 now) {
    __u32 period = now >> PERIOD_BITS;
    if (!is_plain(p) || meter->period != period) {
        meter->was_busy = is_plain(p) && meter->period + 1 == period && meter->packets >= BUSY_PACKETS;
        meter->packets = 0;
        meter->period = period;
    }
    return ++meter->packets % BUSY_PACKETS == 0 && meter->was_busy;
}

static __always_inline void end_ways(struct flow *flow, struct stream *stream) {
    bpf_map_delete_elem(&ways, flow);
    bpf_map_delete_elem(&ways, &stream->back);
}

static __always_inline void end_admission(struct flow *flow, struct stream *stream) {
    struct stream *back = bpf_map_lookup_elem(&streams, &stream->back);
    if (back) back->epoch++;
    stream->epoch++;
    end_ways(flow, stream);
}

static __always_inline int forward(struct __sk_buff *skb, struct packet *p, struct way *way, __u64 remote) {
    count_taken(skb, way, way->kind);
    struct port *sender = remote ? 0 : bpf_map_lookup_elem(&ports, &p->flow.at);
    if (sender) {
        __sync_fetch_and_add(&sender->sent_packets, skb->gso_segs ?: 1);
        __sync_fetch_and_add(&sender->sent_bytes, skb->len);
    }
    rewrite(skb, ETH_HLEN, p, way);
    if (way->as_dscp != way->dscp) mark_dscp(skb, ETH_HLEN, p, way->as_dscp);
    bpf_skb_store_bytes(skb, 0, way->headers + OUTER, ETH_HLEN, 0);
    if (!way->is_remote) {
        count_received(way->device, skb->gso_segs ?: 1, skb->len);
        skb->mark = 0; /* as a veth does */
        return deliver(skb, way->device, way->is_near);
    }
    struct tunnel *tunnel = tunnel_of(way);
    struct bpf_tunnel_key key = {.tunnel_id = tunnel->vni, .tunnel_ttl = 64};
    key.local_ipv4 = bpf_ntohl(tunnel->source);
    key.remote_ipv4 = bpf_ntohl(tunnel->destination);
    if (bpf_skb_set_tunnel_key(skb, &key, sizeof key, BPF_F_ZERO_CSUM_TX | BPF_F_DONT_FRAGMENT)) return TC_ACT_SHOT;
    return bpf_redirect(way->device, 0);
}

/* Forwards a packet by its way, if that is valid at the time `now`. Returns TC_ACT_UNSPEC if it is not. */
static __always_inline int repeat(struct __sk_buff *skb, struct packet *p, struct settings *s, __u64 hash, __u64 remote, __u64 now) {
    struct way *way = bpf_map_lookup_elem(&ways, &p->flow);
    if (!suits(way, p, now) || way->generation != s->generation || !s->learns) return TC_ACT_UNSPEC;
    if (way->dscp != p->tos >> 2 || (remote && remote != *origin_of(way))) return TC_ACT_UNSPEC;
    int verdict = forward(skb, p, way, remote);
    /* Another processor may have removed the way meanwhile, and given its memory to another flow. */
    return way->owner == hash ? verdict : TC_ACT_SHOT;
}

/* Notes a packet that enters the switch, for the timeout of the entries that the agent hands back. */
static __always_inline void note_last(struct __sk_buff *skb, struct packet *p, struct stream *stream, __u64 now) {
    stream->entered_ns = now;
    if (!p->is_opening) stream->is_reset = p->is_reset; /* a SYN may stay unanswered */
    /* A shorter frame may be padded. */
    stream->has_data = skb->len > ETH_ZLEN && skb->len > tcp_offset(p) + (tcp_end_of(skb, p).length >> 4) * 4;
}

/* Keeps rules 3 and 4. */
static __always_inline void follow(struct __sk_buff *skb, struct packet *p, struct stream *stream, int is_admitted) {
    if (p->tcp_flags & (TCP_SYN | TCP_FIN)) end_admission(&p->flow, stream);
    else if (p->is_reset && is_admitted) {
        end_ways(&p->flow, stream);
        set_flags(skb, p, TCP_ACK, DISGUISED | (p->tcp_flags & (TCP_RST | TCP_ACK)));
    }
}

/* Returns whether a packet's flow is busy, or may have a stream; `known` is its meter in the second case. Most packets
   end here. It parses them for itself, so that the compiler leaves out all that only `enter` needs. */
static __always_inline int may_pay(struct __sk_buff *skb, __u32 at, struct meter **known) {
    struct packet p = {};
    if (!parse_tcp(skb, at, &p)) return 0;
    __u32 place = meter_of(hash_of(&p.flow)), *removals = bpf_map_lookup_elem(&removed, &place);
    struct meter *meter = bpf_map_lookup_elem(&meters, &place);
    if (!meter || !removals) return 0;
    if (meter->created == *removals) return is_busy(meter, &p, bpf_ktime_get_coarse_ns());
    *known = meter;
    return 1;
}

/* `remote`: the source and the destination of the tunnel from which the packet comes, or 0. */
static __always_inline int enter(struct __sk_buff *skb, struct passing *asked, __u32 at, __u64 remote) {
    struct meter *meter = 0;
    if (!may_pay(skb, at, &meter)) return TC_ACT_UNSPEC;
    struct packet p = {};
    struct settings *s = current_settings();
    if (!s || !parse(skb, 0, at, &p)) return TC_ACT_UNSPEC;
    __u64 now = bpf_ktime_get_coarse_ns(), hash = hash_of(&p.flow);
    int verdict = meter && is_plain(&p) ? repeat(skb, &p, s, hash, remote, now) : TC_ACT_UNSPEC;
    if (verdict != TC_ACT_UNSPEC) return verdict;
    struct stream *stream = meter ? bpf_map_lookup_elem(&streams, &p.flow) : 0;
    if (stream) {
        struct admission *admission = bpf_map_lookup_elem(&admissions, &p.flow);
        if (admission && now < admission->held_until_ns) { /* rule 5; nobody would repeat a RST */
            if (is_plain(&p) || p.is_reset) verdict = repeat(skb, &p, s, hash, remote, 0);
            return verdict == TC_ACT_UNSPEC ? TC_ACT_SHOT : verdict;
        }
        if (remote == stream->remote) note_last(skb, &p, stream, now); /* the switch may refuse another host */
        follow(skb, &p, stream, admission && admission->epoch == stream->epoch);
    }
    if (stream ? !is_plain(&p) : meter && !is_busy(meter, &p, now)) return TC_ACT_UNSPEC;
    note(&asked->q, &p, s->learns ? s->generation : 0, now, 0);
    asked->device = skb->ifindex;
    asked->remote = remote;
    asked->outputs = 0;
    return TC_ACT_UNSPEC;
}

/* Notes in `way` where a packet leaves the switch. Returns whether later ones may go there directly. */
static __always_inline int note_output(struct __sk_buff *skb, struct way *way, __u64 remote, const int is_tunnel) {
    way->device = skb->ifindex;
    struct port *receiver = bpf_map_lookup_elem(&ports, &way->device);
    if (!receiver || !receiver->learns) return 0;
    bpf_skb_load_bytes(skb, 0, way->headers + OUTER, ETH_HLEN);
    if (is_tunnel) {
        struct bpf_tunnel_key key = {}; /* it names the addresses as the receiver would */
        if (remote || bpf_skb_get_tunnel_key(skb, &key, sizeof key, 0)) return 0;
        *tunnel_of(way) = (struct tunnel){bpf_htonl(key.remote_ipv4), bpf_htonl(key.local_ipv4), key.tunnel_id};
        way->is_remote = 1;
        return 1;
    }
    way->is_near = receiver->is_near;
    *origin_of(way) = remote;
    return 1;
}

/* Returns the stream of a flow, which is created if the map has space. */
static __always_inline struct stream *stream_of(struct flow *flow, struct flow *back, __u64 now) {
    struct stream *stream = bpf_map_lookup_elem(&streams, flow), first = {.entered_ns = now, .back = *back};
    if (stream) return stream;
    __u32 place = first.meter = meter_of(hash_of(flow));
    struct meter *meter = bpf_map_lookup_elem(&meters, &place);
    if (meter && !bpf_map_update_elem(&streams, flow, &first, BPF_NOEXIST)) __sync_fetch_and_add(&meter->created, 1);
    return bpf_map_lookup_elem(&streams, flow);
}

/* Notes a packet that has left the switch, and whose answers enter as `back`. Returns whether its stream is admitted. */
static __always_inline int note_stream(struct passing *asked, struct flow *back) {
    struct question *q = &asked->q;
    struct stream *stream = stream_of(&q->flow, back, q->at_ns);
    if (!stream) return 0;
    if (asked->outputs++ || back->at != stream->back.at || !is_same_flow(back, &stream->back)) {
        end_admission(&q->flow, stream);
        stream->back = *back;
    }
    stream->entered_ns = stream->left_ns = q->at_ns;
    stream->remote = asked->remote;
    if (!stream_of(back, &q->flow, q->at_ns) || !q->generation) return 0;
    stream->generation = q->generation;
    struct admission *admission = bpf_map_lookup_elem(&admissions, &q->flow);
    return admission && admission->epoch == stream->epoch;
}

static __always_inline void leave(struct __sk_buff *skb, const int is_tunnel) {
    struct passing *asked = now_passing();
    __u8 true_flags = disguised_flags(skb);
    if (!asked || (!asked->device && !true_flags)) return;
    struct packet p = {};
    struct settings *s = current_settings();
    if (!s || !parse_tcp(skb, skb->ifindex, &p)) return;
    if (true_flags) return set_flags(skb, &p, true_flags, 0);
    struct question *q = &asked->q;
    if (asked->device != skb->ingress_ifindex || !is_same_packet(q, &p)) return;
    struct port *sender = bpf_map_lookup_elem(&ports, &asked->device);
    struct way *way = empty_way();
    if (!sender || !sender->learns || !way || !note_output(skb, way, asked->remote, is_tunnel)) return;
    note_changes(way, q, &p);
    struct flow back = answers_to(way, sender->vni);
    if (!note_stream(asked, &back)) return;
    way->mtu = p.size;
    struct way *old = bpf_map_lookup_elem(&ways, &q->flow);
    if (old) { way->packets = old->packets; way->bytes = old->bytes; }
    if (old && old->generation == way->generation && old->mac == way->mac && old->mtu > way->mtu) way->mtu = old->mtu;
    way->dscp = q->tos >> 2;
    way->as_dscp = p.tos >> 2;
    way->kind = kind_of(q, &p, way, sender->vni);
    way->until_ns = q->at_ns + s->lease_ms * 1000000ull;
    way->owner = hash_of(&q->flow);
    bpf_map_update_elem(&ways, &q->flow, way, BPF_ANY);
    count(LEARNED);
}

SEC("tc") int from_port(struct __sk_buff *skb) {
    struct passing *asked = now_passing();
    if (!asked) return TC_ACT_UNSPEC;
    asked->device = 0;
    return enter(skb, asked, skb->ifindex, 0);
}

SEC("tc") int from_tunnel(struct __sk_buff *skb) {
    struct bpf_tunnel_key key = {};
    struct passing *asked = now_passing();
    if (!asked) return TC_ACT_UNSPEC;
    asked->device = 0;
    if (bpf_skb_get_tunnel_key(skb, &key, sizeof key, 0) || !key.remote_ipv4) return TC_ACT_UNSPEC;
    return enter(skb, asked, key.tunnel_id | WIRE, (__u64)key.remote_ipv4 << 32 | key.local_ipv4);
}

SEC("tc") int to_port(struct __sk_buff *skb) {
    leave(skb, 0);
    return TC_ACT_UNSPEC;
}

SEC("tc") int to_tunnel(struct __sk_buff *skb) {
    leave(skb, 1);
    return TC_ACT_UNSPEC;
}
