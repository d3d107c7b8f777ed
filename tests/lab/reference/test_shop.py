"""The reference application works across two hosts as it does on Docker's bridge."""

import secrets

import pytest
from tests.lab.reference.judge import Observed, observe, observe_the_bridge
from tests.lab.reference.shop import HOST_NAME, PAYMENT_NAME, TOGETHER, Servers, Shop

from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.model.security.domains import is_public


@pytest.fixture(scope="package")
def on_the_bridge(servers: Servers) -> Observed:
    """Its scope is wider than that of `shop`, so it has ended before that one starts."""
    with Shop(servers, TOGETHER, driver="bridge").running() as shop:
        return observe_the_bridge(shop)


def test_the_shop_works_on_docker_s_bridge(on_the_bridge: Observed) -> None:
    assert on_the_bridge["order"] == ("tea", "paid", FAR_V4)
    assert on_the_bridge["api reaches db in shop_back"]
    assert on_the_bridge[f"worker resolves {PAYMENT_NAME}"] == "the provider"
    assert not on_the_bridge["web reaches db in shop_back"]
    assert not on_the_bridge["db reaches the provider in the internet"]


def test_the_shop_does_the_same_across_two_hosts(on_the_bridge: Observed, shop: Shop) -> None:
    assert observe(shop) == on_the_bridge


def test_an_order_of_many_full_packets_arrives_whole(shop: Shop) -> None:
    item = secrets.token_hex(250_000)
    assert shop.buy(item)["item"] == item


def test_a_visitor_buys_by_https_at_the_host_name(lab: Lab, servers: Servers, shop: Shop) -> None:
    assert servers.browser.soon(HOST_NAME, lab.host("h1").address) == "Welcome to the shop.\n"
    order = shop.buy("coffee", port=443)
    assert (order["state"], order["client"]) == ("paid", FAR_V4)


def test_all_is_well_on_hosts_with_public_addresses(lab: Lab, servers: Servers, shop: Shop) -> None:
    assert all(is_public(host.address) for host in lab.hosts.values())
    servers.wait_until_well()
    assert "all is well" in servers.plait("status")


def test_a_container_s_name_means_its_ports_in_both_networks(servers: Servers, shop: Shop) -> None:
    assert "passes" in servers.plait("why", "shop-web-1", "shop/api:8000")
    assert "passes" in servers.plait("why", "shop-api-1", "shop/db:5432")


def test_orders_outlive_a_new_container_of_the_database(shop: Shop) -> None:
    before = shop.buy("milk")
    shop.compose(shop.hosts["db"], "up", "--wait", "--no-deps", "--force-recreate", "db")
    after = shop.buy("sugar")
    assert (after["id"], after["state"]) == (before["id"] + 1, "paid")
