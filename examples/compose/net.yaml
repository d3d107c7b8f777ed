# The network of compose.yaml: plait apply -f net.yaml
networks:
  shop-front:
    subnets: [10.80.1.0/24]
  shop-back:
    subnets: [10.80.2.0/24]

routers:
  shop:
    interfaces: [shop-front, shop-back]

# Containers join these security groups with the label plait.groups.
# A rule with a name is edited in place. To delete one, remove it here and apply again.
groups:
  shop-web:
    rules:
      - {name: http, protocol: tcp, port: 8080}
  shop-data:
    rules:
      - {name: from-web, protocol: tcp, port: 9000, group: shop-web}

# A service is a load balancer. Containers become its backends with the label plait.service.
services:
  shop:
    network: shop-front
    addresses: [10.80.1.80]
    ports: ["80:8080"]
    health: "http:/"
