"""GoBGP's configuration. The slow lab of the border shows its effect."""

from plait.features.border.daemon import BgpNeighbour, configuration


def test_gobgp_exports_only_the_routes_of_its_own_host():
    neighbours = [BgpNeighbour(address=f"192.0.2.{last}", asn=last, local_asn=65000) for last in (21, 22)]
    written = configuration("192.0.2.1", neighbours)
    applied = written["global"]["apply-policy"]["config"]
    policies = {policy["name"]: policy["statements"] for policy in written["policy-definitions"]}
    (statement,) = (statement for name in applied["export-policy-list"] for statement in policies[name])
    assert applied["default-export-policy"] == "reject-route"
    assert statement["conditions"] == {"bgp-conditions": {"route-type": "local"}}
    assert statement["actions"] == {"route-disposition": "accept-route"}
