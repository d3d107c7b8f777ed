from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GetBgpRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetBgpResponse(_message.Message):
    __slots__ = ("bgp",)
    BGP_FIELD_NUMBER: _ClassVar[int]
    bgp: Global
    def __init__(self, bgp: _Optional[_Union[Global, _Mapping]] = ...) -> None: ...

class Global(_message.Message):
    __slots__ = ("asn", "router_id")
    ASN_FIELD_NUMBER: _ClassVar[int]
    ROUTER_ID_FIELD_NUMBER: _ClassVar[int]
    asn: int
    router_id: str
    def __init__(self, asn: _Optional[int] = ..., router_id: _Optional[str] = ...) -> None: ...

class Family(_message.Message):
    __slots__ = ("afi", "safi")
    AFI_FIELD_NUMBER: _ClassVar[int]
    SAFI_FIELD_NUMBER: _ClassVar[int]
    afi: int
    safi: int
    def __init__(self, afi: _Optional[int] = ..., safi: _Optional[int] = ...) -> None: ...

class Path(_message.Message):
    __slots__ = ("nlri", "pattrs", "best", "is_withdraw", "family", "neighbor_ip")
    NLRI_FIELD_NUMBER: _ClassVar[int]
    PATTRS_FIELD_NUMBER: _ClassVar[int]
    BEST_FIELD_NUMBER: _ClassVar[int]
    IS_WITHDRAW_FIELD_NUMBER: _ClassVar[int]
    FAMILY_FIELD_NUMBER: _ClassVar[int]
    NEIGHBOR_IP_FIELD_NUMBER: _ClassVar[int]
    nlri: bytes
    pattrs: _containers.RepeatedScalarFieldContainer[bytes]
    best: bool
    is_withdraw: bool
    family: Family
    neighbor_ip: str
    def __init__(self, nlri: _Optional[bytes] = ..., pattrs: _Optional[_Iterable[bytes]] = ..., best: bool = ..., is_withdraw: bool = ..., family: _Optional[_Union[Family, _Mapping]] = ..., neighbor_ip: _Optional[str] = ...) -> None: ...

class AddPathStreamRequest(_message.Message):
    __slots__ = ("table_type", "paths")
    TABLE_TYPE_FIELD_NUMBER: _ClassVar[int]
    PATHS_FIELD_NUMBER: _ClassVar[int]
    table_type: int
    paths: _containers.RepeatedCompositeFieldContainer[Path]
    def __init__(self, table_type: _Optional[int] = ..., paths: _Optional[_Iterable[_Union[Path, _Mapping]]] = ...) -> None: ...

class ListPathRequest(_message.Message):
    __slots__ = ("table_type", "name", "family")
    TABLE_TYPE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    FAMILY_FIELD_NUMBER: _ClassVar[int]
    table_type: int
    name: str
    family: Family
    def __init__(self, table_type: _Optional[int] = ..., name: _Optional[str] = ..., family: _Optional[_Union[Family, _Mapping]] = ...) -> None: ...

class ListPathResponse(_message.Message):
    __slots__ = ("destination",)
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    destination: Destination
    def __init__(self, destination: _Optional[_Union[Destination, _Mapping]] = ...) -> None: ...

class Destination(_message.Message):
    __slots__ = ("paths",)
    PATHS_FIELD_NUMBER: _ClassVar[int]
    paths: _containers.RepeatedCompositeFieldContainer[Path]
    def __init__(self, paths: _Optional[_Iterable[_Union[Path, _Mapping]]] = ...) -> None: ...

class WatchEventRequest(_message.Message):
    __slots__ = ("peer", "table")
    class Peer(_message.Message):
        __slots__ = ()
        def __init__(self) -> None: ...
    class Filter(_message.Message):
        __slots__ = ("type", "init")
        TYPE_FIELD_NUMBER: _ClassVar[int]
        INIT_FIELD_NUMBER: _ClassVar[int]
        type: int
        init: bool
        def __init__(self, type: _Optional[int] = ..., init: bool = ...) -> None: ...
    class Table(_message.Message):
        __slots__ = ("filters",)
        FILTERS_FIELD_NUMBER: _ClassVar[int]
        filters: _containers.RepeatedCompositeFieldContainer[WatchEventRequest.Filter]
        def __init__(self, filters: _Optional[_Iterable[_Union[WatchEventRequest.Filter, _Mapping]]] = ...) -> None: ...
    PEER_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    peer: WatchEventRequest.Peer
    table: WatchEventRequest.Table
    def __init__(self, peer: _Optional[_Union[WatchEventRequest.Peer, _Mapping]] = ..., table: _Optional[_Union[WatchEventRequest.Table, _Mapping]] = ...) -> None: ...

class WatchEventResponse(_message.Message):
    __slots__ = ("peer", "table")
    class PeerEvent(_message.Message):
        __slots__ = ("type", "peer")
        TYPE_FIELD_NUMBER: _ClassVar[int]
        PEER_FIELD_NUMBER: _ClassVar[int]
        type: int
        peer: Peer
        def __init__(self, type: _Optional[int] = ..., peer: _Optional[_Union[Peer, _Mapping]] = ...) -> None: ...
    class TableEvent(_message.Message):
        __slots__ = ("paths",)
        PATHS_FIELD_NUMBER: _ClassVar[int]
        paths: _containers.RepeatedCompositeFieldContainer[Path]
        def __init__(self, paths: _Optional[_Iterable[_Union[Path, _Mapping]]] = ...) -> None: ...
    PEER_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    peer: WatchEventResponse.PeerEvent
    table: WatchEventResponse.TableEvent
    def __init__(self, peer: _Optional[_Union[WatchEventResponse.PeerEvent, _Mapping]] = ..., table: _Optional[_Union[WatchEventResponse.TableEvent, _Mapping]] = ...) -> None: ...

class ListPeerRequest(_message.Message):
    __slots__ = ("address", "enable_advertised")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ENABLE_ADVERTISED_FIELD_NUMBER: _ClassVar[int]
    address: str
    enable_advertised: bool
    def __init__(self, address: _Optional[str] = ..., enable_advertised: bool = ...) -> None: ...

class ListPeerResponse(_message.Message):
    __slots__ = ("peer",)
    PEER_FIELD_NUMBER: _ClassVar[int]
    peer: Peer
    def __init__(self, peer: _Optional[_Union[Peer, _Mapping]] = ...) -> None: ...

class Peer(_message.Message):
    __slots__ = ("conf", "state", "afi_safis")
    CONF_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    AFI_SAFIS_FIELD_NUMBER: _ClassVar[int]
    conf: PeerConf
    state: PeerState
    afi_safis: _containers.RepeatedCompositeFieldContainer[AfiSafi]
    def __init__(self, conf: _Optional[_Union[PeerConf, _Mapping]] = ..., state: _Optional[_Union[PeerState, _Mapping]] = ..., afi_safis: _Optional[_Iterable[_Union[AfiSafi, _Mapping]]] = ...) -> None: ...

class PeerConf(_message.Message):
    __slots__ = ("neighbor_address", "peer_asn")
    NEIGHBOR_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_ASN_FIELD_NUMBER: _ClassVar[int]
    neighbor_address: str
    peer_asn: int
    def __init__(self, neighbor_address: _Optional[str] = ..., peer_asn: _Optional[int] = ...) -> None: ...

class Messages(_message.Message):
    __slots__ = ("received",)
    class Counts(_message.Message):
        __slots__ = ("update",)
        UPDATE_FIELD_NUMBER: _ClassVar[int]
        update: int
        def __init__(self, update: _Optional[int] = ...) -> None: ...
    RECEIVED_FIELD_NUMBER: _ClassVar[int]
    received: Messages.Counts
    def __init__(self, received: _Optional[_Union[Messages.Counts, _Mapping]] = ...) -> None: ...

class PeerState(_message.Message):
    __slots__ = ("messages", "neighbor_address", "peer_asn", "session_state", "admin_state")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    NEIGHBOR_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_ASN_FIELD_NUMBER: _ClassVar[int]
    SESSION_STATE_FIELD_NUMBER: _ClassVar[int]
    ADMIN_STATE_FIELD_NUMBER: _ClassVar[int]
    messages: Messages
    neighbor_address: str
    peer_asn: int
    session_state: int
    admin_state: int
    def __init__(self, messages: _Optional[_Union[Messages, _Mapping]] = ..., neighbor_address: _Optional[str] = ..., peer_asn: _Optional[int] = ..., session_state: _Optional[int] = ..., admin_state: _Optional[int] = ...) -> None: ...

class AfiSafi(_message.Message):
    __slots__ = ("state",)
    STATE_FIELD_NUMBER: _ClassVar[int]
    state: AfiSafiState
    def __init__(self, state: _Optional[_Union[AfiSafiState, _Mapping]] = ...) -> None: ...

class AfiSafiState(_message.Message):
    __slots__ = ("family", "received", "accepted", "advertised")
    FAMILY_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    ADVERTISED_FIELD_NUMBER: _ClassVar[int]
    family: Family
    received: int
    accepted: int
    advertised: int
    def __init__(self, family: _Optional[_Union[Family, _Mapping]] = ..., received: _Optional[int] = ..., accepted: _Optional[int] = ..., advertised: _Optional[int] = ...) -> None: ...

class Any(_message.Message):
    __slots__ = ("type_url", "value")
    TYPE_URL_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    type_url: str
    value: bytes
    def __init__(self, type_url: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...

class EthernetSegmentIdentifier(_message.Message):
    __slots__ = ("type", "value")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    type: int
    value: bytes
    def __init__(self, type: _Optional[int] = ..., value: _Optional[bytes] = ...) -> None: ...

class EVPNMACIPAdvertisementRoute(_message.Message):
    __slots__ = ("rd", "esi", "ethernet_tag", "mac_address", "ip_address", "labels")
    RD_FIELD_NUMBER: _ClassVar[int]
    ESI_FIELD_NUMBER: _ClassVar[int]
    ETHERNET_TAG_FIELD_NUMBER: _ClassVar[int]
    MAC_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    IP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    rd: bytes
    esi: EthernetSegmentIdentifier
    ethernet_tag: int
    mac_address: str
    ip_address: str
    labels: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, rd: _Optional[bytes] = ..., esi: _Optional[_Union[EthernetSegmentIdentifier, _Mapping]] = ..., ethernet_tag: _Optional[int] = ..., mac_address: _Optional[str] = ..., ip_address: _Optional[str] = ..., labels: _Optional[_Iterable[int]] = ...) -> None: ...

class EVPNInclusiveMulticastEthernetTagRoute(_message.Message):
    __slots__ = ("rd", "ethernet_tag", "ip_address")
    RD_FIELD_NUMBER: _ClassVar[int]
    ETHERNET_TAG_FIELD_NUMBER: _ClassVar[int]
    IP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    rd: bytes
    ethernet_tag: int
    ip_address: str
    def __init__(self, rd: _Optional[bytes] = ..., ethernet_tag: _Optional[int] = ..., ip_address: _Optional[str] = ...) -> None: ...

class EVPNIPPrefixRoute(_message.Message):
    __slots__ = ("rd", "esi", "ethernet_tag", "ip_prefix", "ip_prefix_len", "gw_address", "label")
    RD_FIELD_NUMBER: _ClassVar[int]
    ESI_FIELD_NUMBER: _ClassVar[int]
    ETHERNET_TAG_FIELD_NUMBER: _ClassVar[int]
    IP_PREFIX_FIELD_NUMBER: _ClassVar[int]
    IP_PREFIX_LEN_FIELD_NUMBER: _ClassVar[int]
    GW_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    rd: bytes
    esi: EthernetSegmentIdentifier
    ethernet_tag: int
    ip_prefix: str
    ip_prefix_len: int
    gw_address: str
    label: int
    def __init__(self, rd: _Optional[bytes] = ..., esi: _Optional[_Union[EthernetSegmentIdentifier, _Mapping]] = ..., ethernet_tag: _Optional[int] = ..., ip_prefix: _Optional[str] = ..., ip_prefix_len: _Optional[int] = ..., gw_address: _Optional[str] = ..., label: _Optional[int] = ...) -> None: ...

class RouteTargetMembershipNLRI(_message.Message):
    __slots__ = ("asn", "rt")
    ASN_FIELD_NUMBER: _ClassVar[int]
    RT_FIELD_NUMBER: _ClassVar[int]
    asn: int
    rt: bytes
    def __init__(self, asn: _Optional[int] = ..., rt: _Optional[bytes] = ...) -> None: ...

class RouteDistinguisherIPAddress(_message.Message):
    __slots__ = ("admin", "assigned")
    ADMIN_FIELD_NUMBER: _ClassVar[int]
    ASSIGNED_FIELD_NUMBER: _ClassVar[int]
    admin: str
    assigned: int
    def __init__(self, admin: _Optional[str] = ..., assigned: _Optional[int] = ...) -> None: ...

class RouteDistinguisherASN(_message.Message):
    __slots__ = ("admin", "assigned")
    ADMIN_FIELD_NUMBER: _ClassVar[int]
    ASSIGNED_FIELD_NUMBER: _ClassVar[int]
    admin: int
    assigned: int
    def __init__(self, admin: _Optional[int] = ..., assigned: _Optional[int] = ...) -> None: ...

class OriginAttribute(_message.Message):
    __slots__ = ("origin",)
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    origin: int
    def __init__(self, origin: _Optional[int] = ...) -> None: ...

class AsPathAttribute(_message.Message):
    __slots__ = ("segments",)
    class Segment(_message.Message):
        __slots__ = ("numbers",)
        NUMBERS_FIELD_NUMBER: _ClassVar[int]
        numbers: _containers.RepeatedScalarFieldContainer[int]
        def __init__(self, numbers: _Optional[_Iterable[int]] = ...) -> None: ...
    SEGMENTS_FIELD_NUMBER: _ClassVar[int]
    segments: _containers.RepeatedCompositeFieldContainer[AsPathAttribute.Segment]
    def __init__(self, segments: _Optional[_Iterable[_Union[AsPathAttribute.Segment, _Mapping]]] = ...) -> None: ...

class OriginatorIdAttribute(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class NextHopAttribute(_message.Message):
    __slots__ = ("next_hop",)
    NEXT_HOP_FIELD_NUMBER: _ClassVar[int]
    next_hop: str
    def __init__(self, next_hop: _Optional[str] = ...) -> None: ...

class MpReachNLRIAttribute(_message.Message):
    __slots__ = ("family", "next_hops", "nlris")
    FAMILY_FIELD_NUMBER: _ClassVar[int]
    NEXT_HOPS_FIELD_NUMBER: _ClassVar[int]
    NLRIS_FIELD_NUMBER: _ClassVar[int]
    family: Family
    next_hops: _containers.RepeatedScalarFieldContainer[str]
    nlris: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, family: _Optional[_Union[Family, _Mapping]] = ..., next_hops: _Optional[_Iterable[str]] = ..., nlris: _Optional[_Iterable[bytes]] = ...) -> None: ...

class PmsiTunnelAttribute(_message.Message):
    __slots__ = ("flags", "type", "label", "id")
    FLAGS_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    flags: int
    type: int
    label: int
    id: bytes
    def __init__(self, flags: _Optional[int] = ..., type: _Optional[int] = ..., label: _Optional[int] = ..., id: _Optional[bytes] = ...) -> None: ...

class UnknownAttribute(_message.Message):
    __slots__ = ("flags", "type", "value")
    FLAGS_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    flags: int
    type: int
    value: bytes
    def __init__(self, flags: _Optional[int] = ..., type: _Optional[int] = ..., value: _Optional[bytes] = ...) -> None: ...

class ExtendedCommunitiesAttribute(_message.Message):
    __slots__ = ("communities",)
    COMMUNITIES_FIELD_NUMBER: _ClassVar[int]
    communities: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, communities: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ASSpecificExtended(_message.Message):
    __slots__ = ("is_transitive", "sub_type", "asn", "local_admin")
    IS_TRANSITIVE_FIELD_NUMBER: _ClassVar[int]
    SUB_TYPE_FIELD_NUMBER: _ClassVar[int]
    ASN_FIELD_NUMBER: _ClassVar[int]
    LOCAL_ADMIN_FIELD_NUMBER: _ClassVar[int]
    is_transitive: bool
    sub_type: int
    asn: int
    local_admin: int
    def __init__(self, is_transitive: bool = ..., sub_type: _Optional[int] = ..., asn: _Optional[int] = ..., local_admin: _Optional[int] = ...) -> None: ...

class IPv4AddressSpecificExtended(_message.Message):
    __slots__ = ("is_transitive", "sub_type", "address", "local_admin")
    IS_TRANSITIVE_FIELD_NUMBER: _ClassVar[int]
    SUB_TYPE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LOCAL_ADMIN_FIELD_NUMBER: _ClassVar[int]
    is_transitive: bool
    sub_type: int
    address: str
    local_admin: int
    def __init__(self, is_transitive: bool = ..., sub_type: _Optional[int] = ..., address: _Optional[str] = ..., local_admin: _Optional[int] = ...) -> None: ...

class EncapExtended(_message.Message):
    __slots__ = ("tunnel_type",)
    TUNNEL_TYPE_FIELD_NUMBER: _ClassVar[int]
    tunnel_type: int
    def __init__(self, tunnel_type: _Optional[int] = ...) -> None: ...

class MacMobilityExtended(_message.Message):
    __slots__ = ("is_sticky", "sequence_num")
    IS_STICKY_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_NUM_FIELD_NUMBER: _ClassVar[int]
    is_sticky: bool
    sequence_num: int
    def __init__(self, is_sticky: bool = ..., sequence_num: _Optional[int] = ...) -> None: ...

class RouterMacExtended(_message.Message):
    __slots__ = ("mac",)
    MAC_FIELD_NUMBER: _ClassVar[int]
    mac: str
    def __init__(self, mac: _Optional[str] = ...) -> None: ...

class NLRIOneof(_message.Message):
    __slots__ = ("EVPNMACIPAdvertisementRoute", "EVPNInclusiveMulticastEthernetTagRoute", "EVPNIPPrefixRoute", "RouteTargetMembershipNLRI")
    EVPNMACIPADVERTISEMENTROUTE_FIELD_NUMBER: _ClassVar[int]
    EVPNINCLUSIVEMULTICASTETHERNETTAGROUTE_FIELD_NUMBER: _ClassVar[int]
    EVPNIPPREFIXROUTE_FIELD_NUMBER: _ClassVar[int]
    ROUTETARGETMEMBERSHIPNLRI_FIELD_NUMBER: _ClassVar[int]
    EVPNMACIPAdvertisementRoute: bytes
    EVPNInclusiveMulticastEthernetTagRoute: bytes
    EVPNIPPrefixRoute: bytes
    RouteTargetMembershipNLRI: bytes
    def __init__(self, EVPNMACIPAdvertisementRoute: _Optional[bytes] = ..., EVPNInclusiveMulticastEthernetTagRoute: _Optional[bytes] = ..., EVPNIPPrefixRoute: _Optional[bytes] = ..., RouteTargetMembershipNLRI: _Optional[bytes] = ...) -> None: ...

class AttributeOneof(_message.Message):
    __slots__ = ("UnknownAttribute", "OriginAttribute", "AsPathAttribute", "NextHopAttribute", "OriginatorIdAttribute", "MpReachNLRIAttribute", "ExtendedCommunitiesAttribute", "PmsiTunnelAttribute")
    UNKNOWNATTRIBUTE_FIELD_NUMBER: _ClassVar[int]
    ORIGINATTRIBUTE_FIELD_NUMBER: _ClassVar[int]
    ASPATHATTRIBUTE_FIELD_NUMBER: _ClassVar[int]
    NEXTHOPATTRIBUTE_FIELD_NUMBER: _ClassVar[int]
    ORIGINATORIDATTRIBUTE_FIELD_NUMBER: _ClassVar[int]
    MPREACHNLRIATTRIBUTE_FIELD_NUMBER: _ClassVar[int]
    EXTENDEDCOMMUNITIESATTRIBUTE_FIELD_NUMBER: _ClassVar[int]
    PMSITUNNELATTRIBUTE_FIELD_NUMBER: _ClassVar[int]
    UnknownAttribute: bytes
    OriginAttribute: bytes
    AsPathAttribute: bytes
    NextHopAttribute: bytes
    OriginatorIdAttribute: bytes
    MpReachNLRIAttribute: bytes
    ExtendedCommunitiesAttribute: bytes
    PmsiTunnelAttribute: bytes
    def __init__(self, UnknownAttribute: _Optional[bytes] = ..., OriginAttribute: _Optional[bytes] = ..., AsPathAttribute: _Optional[bytes] = ..., NextHopAttribute: _Optional[bytes] = ..., OriginatorIdAttribute: _Optional[bytes] = ..., MpReachNLRIAttribute: _Optional[bytes] = ..., ExtendedCommunitiesAttribute: _Optional[bytes] = ..., PmsiTunnelAttribute: _Optional[bytes] = ...) -> None: ...

class ExtendedCommunityOneof(_message.Message):
    __slots__ = ("TwoOctetAsSpecificExtended", "IPv4AddressSpecificExtended", "FourOctetAsSpecificExtended", "EncapExtended", "MacMobilityExtended", "RouterMacExtended")
    TWOOCTETASSPECIFICEXTENDED_FIELD_NUMBER: _ClassVar[int]
    IPV4ADDRESSSPECIFICEXTENDED_FIELD_NUMBER: _ClassVar[int]
    FOUROCTETASSPECIFICEXTENDED_FIELD_NUMBER: _ClassVar[int]
    ENCAPEXTENDED_FIELD_NUMBER: _ClassVar[int]
    MACMOBILITYEXTENDED_FIELD_NUMBER: _ClassVar[int]
    ROUTERMACEXTENDED_FIELD_NUMBER: _ClassVar[int]
    TwoOctetAsSpecificExtended: bytes
    IPv4AddressSpecificExtended: bytes
    FourOctetAsSpecificExtended: bytes
    EncapExtended: bytes
    MacMobilityExtended: bytes
    RouterMacExtended: bytes
    def __init__(self, TwoOctetAsSpecificExtended: _Optional[bytes] = ..., IPv4AddressSpecificExtended: _Optional[bytes] = ..., FourOctetAsSpecificExtended: _Optional[bytes] = ..., EncapExtended: _Optional[bytes] = ..., MacMobilityExtended: _Optional[bytes] = ..., RouterMacExtended: _Optional[bytes] = ...) -> None: ...

class RouteDistinguisherOneof(_message.Message):
    __slots__ = ("RouteDistinguisherTwoOctetASN", "RouteDistinguisherIPAddress", "RouteDistinguisherFourOctetASN")
    ROUTEDISTINGUISHERTWOOCTETASN_FIELD_NUMBER: _ClassVar[int]
    ROUTEDISTINGUISHERIPADDRESS_FIELD_NUMBER: _ClassVar[int]
    ROUTEDISTINGUISHERFOUROCTETASN_FIELD_NUMBER: _ClassVar[int]
    RouteDistinguisherTwoOctetASN: bytes
    RouteDistinguisherIPAddress: bytes
    RouteDistinguisherFourOctetASN: bytes
    def __init__(self, RouteDistinguisherTwoOctetASN: _Optional[bytes] = ..., RouteDistinguisherIPAddress: _Optional[bytes] = ..., RouteDistinguisherFourOctetASN: _Optional[bytes] = ...) -> None: ...

class RouteTargetOneof(_message.Message):
    __slots__ = ("TwoOctetAsSpecificExtended", "IPv4AddressSpecificExtended", "FourOctetAsSpecificExtended")
    TWOOCTETASSPECIFICEXTENDED_FIELD_NUMBER: _ClassVar[int]
    IPV4ADDRESSSPECIFICEXTENDED_FIELD_NUMBER: _ClassVar[int]
    FOUROCTETASSPECIFICEXTENDED_FIELD_NUMBER: _ClassVar[int]
    TwoOctetAsSpecificExtended: bytes
    IPv4AddressSpecificExtended: bytes
    FourOctetAsSpecificExtended: bytes
    def __init__(self, TwoOctetAsSpecificExtended: _Optional[bytes] = ..., IPv4AddressSpecificExtended: _Optional[bytes] = ..., FourOctetAsSpecificExtended: _Optional[bytes] = ...) -> None: ...
