// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0
// Tunnel packets between the datapath's VXLAN device and WireGuard, past the host's IP stack; see docs/design/fast-path.md.
//
//   the switch --> VXLAN device [wrap] --> WireGuard          WireGuard [divert] --> VXLAN device [unwrap] --> the switch
//
// A redirect to a device's ingress drops the tunnel's key, so the header comes off only at the VXLAN device.
//
// Rule 1: only TCP packets without SYN take the shortcut, and only small ones without ECN arrive by it. No program can
//         unwrap a merged packet, and a stream's full segments are merged less often if they are diverted.
// Rule 2: a packet goes only to a device in the map `devices`, from which the kernel removes a device that it deletes.
//         So no other device can inherit WireGuard's index, and get a plain packet.
// Rule 3: a batch keeps its order. The IP stack gets its packets only after `divert` has seen a whole batch, so the rest
//         of a batch follows the first of them.
// Rule 4: `divert` stands aside if its packets no longer reach `unwrap`.
// Rule 5: the shortcut closes unless the agent renews it, because an earlier version may follow a killed agent.
#include <linux/bpf.h>
#include <linux/errno.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/tcp.h>
#include <linux/udp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define ECN 0x03 /* both bits: congestion */
#define ECT_0 0x02
#define FRAGMENT bpf_htons(0x3fff)
#define DONT_FRAGMENT bpf_htons(0x4000)
#define HAS_VNI bpf_htonl(1 << 27)
#define LONGEST_WAIT_NS 20000000 /* two ticks of the slowest clock */
#define DYNAMIC_PORTS 0xc000
#define SMALL_BYTES 1200
#define LONG_AGO 1
#define WRAPPING (BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 | BPF_F_ADJ_ROOM_ENCAP_L4_UDP \
    | BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN) | BPF_F_ADJ_ROOM_ENCAP_L2_ETH)

/* All that precedes the inner IP header. Source: RFC 7348, section 5. */
struct outer {
    struct iphdr ip;
    struct udphdr udp;
    __u32 flags, vni;
    struct ethhdr inner;
} __attribute__((packed));
#define ADDED (sizeof(struct outer) - ETH_HLEN)

/* In the host's byte order: this host's address and the mask of the mesh, and VXLAN's UDP port. */
struct settings { __u64 until_ns; __u32 address, mask, port, rest; };

#define MAP(name, kind, v, n) \
    struct { __uint(type, kind); __uint(key_size, 4); __uint(value_size, sizeof(v)); __uint(max_entries, n); } name SEC(".maps")
enum { WIREGUARD, VXLAN };
MAP(devices, BPF_MAP_TYPE_DEVMAP, __u32, 2);
MAP(settings, BPF_MAP_TYPE_ARRAY, struct settings, 1);
MAP(diverted_ns, BPF_MAP_TYPE_PERCPU_ARRAY, __u64, 1); /* of the first packet since `unwrap` last ran, or 0 */

static __always_inline void *entry(void *map, __u32 index) {
    return bpf_map_lookup_elem(map, &index);
}

/* Returns the bytes of all headers of the frame at `eth`, or 0 if it must pass the IP stack. */
static __always_inline __u32 plain_tcp_headers(struct __sk_buff *skb, struct ethhdr *eth) {
    void *end = (void *)(long)skb->data_end;
    struct iphdr *ip = (void *)(eth + 1);
    struct ipv6hdr *ip6 = (void *)(eth + 1);
    if (skb->vlan_present || (void *)(ip6 + 1) > end) return 0; /* IPv4 with TCP is as long */
    if (eth->h_proto == bpf_htons(ETH_P_IP)) {
        struct tcphdr *tcp = (void *)(ip + 1);
        if (ip->ihl != 5 || ip->protocol != IPPROTO_TCP || ip->frag_off & FRAGMENT || tcp->syn) return 0;
        return ETH_HLEN + sizeof *ip + tcp->doff * 4;
    }
    struct tcphdr *tcp = (void *)(ip6 + 1);
    if (eth->h_proto != bpf_htons(ETH_P_IPV6) || (void *)(tcp + 1) > end) return 0;
    if (ip6->nexthdr != IPPROTO_TCP || tcp->syn) return 0;
    return ETH_HLEN + sizeof *ip6 + tcp->doff * 4;
}

/* It also takes large packets, because the receiver merges a flow's packets in order only if all have one UDP source port. */
SEC("tc") int wrap(struct __sk_buff *skb) {
    struct ethhdr *eth = (void *)(long)skb->data;
    __u32 headers = plain_tcp_headers(skb, eth);
    if (!headers) return TC_ACT_UNSPEC;
    __u8 *ip = (void *)(eth + 1), ecn = (eth->h_proto == bpf_htons(ETH_P_IP) ? ip[1] : ip[1] >> 4) & ECN;
    struct outer o __attribute__((aligned(8))) = {.flags = HAS_VNI, .inner = *eth};
    struct settings *s = entry(&settings, 0);
    __u32 *wireguard = entry(&devices, WIREGUARD), mtu = 0;
    struct bpf_tunnel_key key = {};
    if (!s || !wireguard || bpf_ktime_get_coarse_ns() > s->until_ns) return TC_ACT_UNSPEC;
    if (bpf_skb_get_tunnel_key(skb, &key, sizeof key, 0)) return TC_ACT_UNSPEC;
    __u32 source = key.remote_ipv4, destination = key.local_ipv4; /* the key names them as the receiver would */
    if ((source && source != s->address) || (destination ^ s->address) & s->mask || destination == s->address)
        return TC_ACT_UNSPEC;
    bpf_check_mtu(skb, *wireguard, &mtu, 0, 0); /* it lets all large packets pass, but tells the MTU */
    if ((skb->gso_size ? headers + skb->gso_size : skb->len) + ADDED > mtu) return TC_ACT_UNSPEC;

    __u8 tos = (key.tunnel_tos & ~ECN) | (ecn == ECN ? ECT_0 : ecn); /* as INET_ECN_encapsulate */
    o.ip = (struct iphdr){.version = 4, .ihl = 5, .tos = tos, .tot_len = bpf_htons(skb->len + ADDED),
                          .frag_off = DONT_FRAGMENT, .ttl = key.tunnel_ttl, .protocol = IPPROTO_UDP,
                          .saddr = bpf_htonl(s->address), .daddr = bpf_htonl(destination)};
    __u32 sum = bpf_csum_diff(0, 0, (void *)&o, sizeof o.ip, 0);
    sum = (sum & 0xffff) + (sum >> 16);
    o.ip.check = ~(sum + (sum >> 16));
    o.udp = (struct udphdr){.source = bpf_htons(bpf_get_hash_recalc(skb) | DYNAMIC_PORTS), .dest = bpf_htons(s->port),
                            .len = bpf_htons(skb->len + ADDED - sizeof o.ip)};
    o.vni = bpf_htonl(key.tunnel_id << 8);
    if (bpf_skb_adjust_room(skb, sizeof o, BPF_ADJ_ROOM_MAC, WRAPPING)) return TC_ACT_UNSPEC;
    if (bpf_skb_store_bytes(skb, ETH_HLEN, &o, sizeof o, 0)) return TC_ACT_SHOT;
    /* WireGuard answers by ICMP if it lacks the peer, and the kernel would then read the tunnel's key as a route. */
    bpf_skb_change_type(skb, PACKET_OTHERHOST);
    return bpf_redirect(*wireguard, 0);
}

/* WireGuard has authenticated the packet and its source, and has checked its length. */
static __always_inline int may_divert(struct __sk_buff *skb, struct outer *o, struct settings *s) {
    return !skb->gso_size && skb->len < SMALL_BYTES && plain_tcp_headers(skb, &o->inner) && skb->protocol == bpf_htons(ETH_P_IP)
        && o->ip.ihl == 5 && o->ip.protocol == IPPROTO_UDP && !(o->ip.tos & ECN) && !(o->ip.frag_off & FRAGMENT)
        && o->ip.daddr == bpf_htonl(s->address) && o->udp.dest == bpf_htons(s->port)
        && bpf_ntohs(o->udp.len) + sizeof o->ip == skb->len && o->flags == HAS_VNI && !(o->vni & bpf_htonl(0xff));
}

SEC("tc") int divert(struct __sk_buff *skb) {
    struct outer *o = (void *)(long)skb->data;
    struct settings *s = entry(&settings, 0);
    __u32 *vxlan = entry(&devices, VXLAN);
    __u64 *since_ns = entry(&diverted_ns, 0);
    if (!s || !vxlan || !since_ns) return TC_ACT_UNSPEC;
    if (!may_divert(skb, o, s)) {
        *since_ns = LONG_AGO; /* rule 3 */
        return TC_ACT_UNSPEC;
    }
    __u64 now = bpf_ktime_get_coarse_ns();
    if (!*since_ns) *since_ns = now;
    if (now - *since_ns > LONGEST_WAIT_NS || now > s->until_ns) return TC_ACT_UNSPEC; /* rules 4 and 5 */

    struct ethhdr inner = o->inner; /* from it the kernel takes the protocol that the packet has after `unwrap` */
    if (bpf_skb_change_head(skb, ETH_HLEN, 0)) return TC_ACT_UNSPEC;
    if (bpf_skb_store_bytes(skb, 0, &inner, ETH_HLEN, 0)) return TC_ACT_SHOT;
    return bpf_redirect(*vxlan, BPF_F_INGRESS);
}

/* Only the packets of `divert` have no key. The key of an IPv6 tunnel gives another error. */
SEC("tc") int unwrap(struct __sk_buff *skb) {
    struct bpf_tunnel_key key = {};
    __u64 *since_ns = entry(&diverted_ns, 0);
    if (since_ns) *since_ns = 0;
    if (bpf_skb_get_tunnel_key(skb, &key, sizeof key, 0) != -EINVAL) return TC_ACT_UNSPEC;
    struct outer *o = (void *)(long)skb->data + ETH_HLEN;
    if ((void *)(o + 1) > (void *)(long)skb->data_end) return TC_ACT_SHOT;
    key.tunnel_id = bpf_ntohl(o->vni) >> 8;
    key.tunnel_tos = o->ip.tos;
    key.tunnel_ttl = o->ip.ttl;
    key.local_ipv4 = bpf_ntohl(o->ip.saddr); /* the key names them as the sender would */
    key.remote_ipv4 = bpf_ntohl(o->ip.daddr);
    if (bpf_skb_adjust_room(skb, -(int)sizeof *o, BPF_ADJ_ROOM_MAC, BPF_F_ADJ_ROOM_NO_CSUM_RESET)) return TC_ACT_SHOT;
    return bpf_skb_set_tunnel_key(skb, &key, sizeof key, BPF_F_ZERO_CSUM_TX) ? TC_ACT_SHOT : TC_ACT_UNSPEC;
}

/* The digest of the source, by which a test finds that the compiled programs are older. */
const char digest[] SEC("source_digest") = SOURCE;
char _license[] SEC("license") = "Dual BSD/GPL";
