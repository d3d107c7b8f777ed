networks:
  db:
    vni: 4098
    transport: geneve
    subnets:
    - "10.2.0.0/24"
    - prefix: "10.4.0.0/24"
      name: spare
  lan:
    vni: 4103
    mtu: 1380
    qos:
      ingress: "5mbit"
    subnets:
    - "10.8.0.0/24"
  office:
    vni: 4099
    subnets:
    - "10.3.0.0/24"
  outside:
    vni: 4096
    physical: out
    subnets:
    - prefix: "203.0.113.0/24"
      pool: "203.0.113.100-203.0.113.199"
    - prefix: "2001:db8:ffff::/64"
      pool: "2001:db8:ffff::100-2001:db8:ffff::1ff"
  web:
    vni: 4097
    subnets:
    - "10.1.0.0/24"
    - fd00:1::/64
routers:
  branch:
    vni: 4101
    interfaces:
    - network: office
      subnet: "10.3.0.0/24"
      mac: "02:e0:50:f5:28:62"
    peers:
    - edge
    gateway:
      network: outside
      via-hosts:
      - h1
      - h2
      addresses:
      - "203.0.113.100"
      - "2001:db8:ffff::100"
      mac: "02:eb:a7:49:0d:99"
  edge:
    vni: 4100
    interfaces:
    - network: web
      subnet: "10.1.0.0/24"
      mac: "02:9c:8e:7d:74:3a"
    - network: db
      subnet: "10.2.0.0/24"
      mac: "02:a6:aa:eb:17:62"
    - network: db
      subnet: "10.4.0.0/24"
      mac: "02:4c:2a:d6:b5:86"
    - network: web
      subnet: fd00:1::/64
      mac: "02:bc:3e:15:fa:f1"
    peers:
    - branch
    gateway: outside
    routes:
    - prefix: "10.9.0.0/16"
      next-hops:
      - "10.2.0.9"
addresses:
  office:
  - "192.0.2.0/25"
  - "2001:db8:1::/48"
groups:
  clients:
    rules:
    - name: mail
      direction: egress
      action: deny
      protocol: tcp
      port: "25"
      cidr: "0.0.0.0/0"
  mosh:
    rules:
    - name: mosh
      protocol: udp
      port: "60000-61000"
  open:
    rules:
    - {}
    - name: out
      direction: egress
    - name: world
  servers:
    rules:
    - name: sql
      protocol: tcp
      port: "5432"
      group: clients
    - name: ssh
      protocol: tcp
      port: "22"
      addresses: office
      log: true
  wide:
    rules:
    - {}
    - name: all
    - name: mosh
      protocol: udp
      port: "60000-61000"
    - name: out
      direction: egress
    - name: ping
      family: 4
      protocol: icmp
      icmp-type: "8"
ports:
  db-1:
    network: db
    addresses:
    - "10.2.0.2"
    - "10.2.0.77"
    mac: "02:a7:ff:9d:9d:0f"
    host: h1
    device: v-db-1
    groups:
    - servers
  desk:
    network: office
    addresses:
    - "10.3.0.2"
    mac: "02:3c:46:77:e4:e4"
    host: h2
    device: v-desk
  firewall-in:
    network: web
    addresses:
    - "10.1.0.6"
    - fd00:1::6
    mac: "02:23:e5:cf:35:fe"
  firewall-out:
    network: web
    addresses:
    - "10.1.0.7"
    - fd00:1::7
    mac: "02:87:1f:e2:8b:b7"
  patient:
    network: lan
    addresses:
    - "10.8.0.3"
    mac: "02:4c:b7:2a:3a:e1"
  plain:
    network: lan
    addresses:
    - "10.8.0.2"
    title: Plain
    mac: "02:c3:77:20:46:70"
    groups:
    - wide
  scan-in:
    network: web
    addresses:
    - "10.1.0.8"
    - fd00:1::8
    mac: "02:88:bc:2f:e1:cc"
  scan-out:
    network: web
    addresses:
    - "10.1.0.9"
    - fd00:1::9
    mac: "02:ff:56:26:44:1a"
  spare:
    network: web
    addresses:
    - "10.1.0.4"
    - fd00:1::4
    mac: "02:16:44:42:b5:ef"
  web-1:
    network: web
    addresses:
    - "10.1.0.2"
    - fd00:1::2
    mac: "02:c0:12:b2:89:98"
    host: h1
    device: v-web-1
    groups:
    - clients
    qos:
      egress: "10mbit"
    metadata:
      instance: "7d2f6c1e-0b7a-4c55-9f2e-3a1d5b8c9e01"
  web-2:
    network: web
    addresses:
    - "10.1.0.3"
    - fd00:1::3
    mac: "02:43:ec:6c:47:76"
    host: h2
    device: v-web-2
    groups:
    - clients
connections:
- connect:
  - port:desk
  - port:web-2
services:
  dns:
    network: lan
    addresses:
    - "10.8.0.4"
    ports:
    - "53:5353/udp"
    backends:
    - plain
  shop:
    network: web
    addresses:
    - "10.1.0.5"
    - fd00:1::5
    aliases:
    - store
    ports:
    - "80:8080/tcp"
    health: tcp
    backends:
    - web-1
    - web-2
functions:
  firewall:
    members:
    - firewall-in:firewall-out
  scan:
    members:
    - scan-in:scan-out
chains:
  inspect:
    from:
    - clients
    to:
    - servers
    ports:
    - "443/tcp"
    through:
    - firewall
    position: 10
  media:
    from:
    - servers
    to:
    - clients
    ports:
    - "5000-5010/udp"
    through:
    - scan
    position: 20
floating:
  shop:
    network: outside
    address: "203.0.113.103"
    mac: "02:f2:eb:ec:49:83"
    port: web-1
    inside: "10.1.0.2"
published:
- number: "8080:80/tcp"
  port: db-1
  network: outside
  name: http
  inside:
  - "10.2.0.2"
- number: "8443:443/tcp"
  port: web-2
  network: outside
  name: tls
  inside:
  - "10.1.0.3"
  - fd00:1::3
mirrors:
  watch:
    ports:
    - web-1
    to: web-2
    vni: 4102
