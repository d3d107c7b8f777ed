"""An adoption names each container that depends on the ports in `docker ps`."""

import msgspec
import pytest

from plait.docker.adoption import shown_ports
from plait.docker.adoption.facts import Cluster, Server
from plait.docker.adoption.project_planner import ProjectPlanner
from plait.model.checks import Invalid
from plait.model.engines.docker import NetworkDefinition
from plait.net.docker.containers import Container
from plait.net.docker.networks import PresentNetwork

ENABLED = {"traefik.enable": "true"}


def container(name, labels=None, *, image="nginx", status="running", network="proxy", **more) -> Container:
    shown = {
        "Name": f"/{name}",
        "Id": name,
        "State": {"Status": status, "Running": status == "running"},
        "Config": {"Image": image, "Labels": labels, "ExposedPorts": {"81/tcp": {}}},
        "HostConfig": {},
        "NetworkSettings": {
            "Networks": {network: {"NetworkID": "2", "EndpointID": "", "MacAddress": ""}},
            "Ports": {"81/tcp": None},
        },
    }
    return msgspec.convert(shown | more, Container)


def findings(*containers: Container, **settings):
    server = Server(host="h1", networks={}, containers=containers)
    return list(shown_ports.findings(server, NetworkDefinition(name="proxy", **settings)))


@pytest.mark.parametrize(
    ("labels", "proxy", "obstacles"),
    [
        (ENABLED, {}, [True]),
        (ENABLED, {"network": "host"}, [True]),
        (ENABLED, {"status": "exited"}, [False]),
        (ENABLED, {"network": "other"}, []),
        (ENABLED, {"image": "traefik/whoami"}, []),
        (ENABLED, {"labels": {"plait.traefik": "8099"}}, []),
        ({"traefik.http.routers.app.rule": "Host(`a`)"}, {"labels": {"plait.traefik": "8099"}}, [True]),
        (ENABLED | {"traefik.http.services.a.loadbalancer.server.port": "80"}, {}, []),
        ({"traefik.enable": "false"}, {}, []),
        ({}, {}, [False]),
        (ENABLED, {"Args": ["--providers.docker.constraints=Label(`zone`,`public`)"]}, []),
        ({}, {"Args": ["--providers.docker.exposedByDefault=false"]}, []),
    ],
)
def test_only_a_labelled_route_that_would_end_is_an_obstacle(labels, proxy, obstacles) -> None:
    containers = container("app", labels), container("edge", **{"image": "traefik:v3"} | proxy)
    found = findings(*containers)
    assert [isinstance(finding, Invalid) for finding in found] == obstacles
    assert all("traefik.http.services.app.loadbalancer.server.port=81" in str(each) for each in found)
    assert findings(*containers, is_internal=True) == []


def test_a_move_only_warns_of_a_route_that_would_end() -> None:
    state = {"Status": "running", "Running": True, "StartedAt": ""}
    more = {"Id": "1", "State": state, "HostConfig": {"NetworkMode": "proxy"}}
    containers = container("app", ENABLED, **more), container("edge", image="traefik:v3", **more)
    bridge = NetworkDefinition(name="proxy")
    server = Server(host="h1", networks={"proxy": PresentNetwork("2", bridge)}, containers=containers)
    (planner := ProjectPlanner(server, Cluster())).provide("shop", {"proxy": bridge})
    assert planner.plan.obstacles == []
    assert any("would lose its routes" in warning for warning in planner.plan.warnings)


def test_random_ports_and_other_users_of_docker_s_socket_are_named() -> None:
    random_port, reader = findings(
        container("test-db", HostConfig={"PublishAllPorts": True}),
        container("fixed", HostConfig={"PortBindings": {"81/tcp": [{"HostPort": "8081"}]}}),
        container("portainer", network="other", Mounts=[{"Source": "/run/docker.sock"}]),
    )
    assert "'test-db'" in random_port
    assert "'portainer'" in reader
