networks:
  db:
    vni: 4099
    transport: geneve
    subnets:
    - "10.2.0.0/24"
    - prefix: "10.4.0.0/24"
      name: spare
  lan:
    vni: 4104
    import-targets:
    - "65000:100"
    export-targets:
    - "65000:100"
    mtu: 1380
    qos:
      ingress: "5mbit"
    subnets:
    - "10.8.0.0/24"
  office:
    vni: 4100
    subnets:
    - "10.3.0.0/24"
  outside:
    vni: 4097
    physical: out
    subnets:
    - prefix: "203.0.113.0/24"
      pool: "203.0.113.100-203.0.113.199"
    - prefix: "2001:db8:ffff::/64"
      pool: "2001:db8:ffff::100-2001:db8:ffff::1ff"
  web:
    vni: 4098
    subnets:
    - "10.1.0.0/24"
    - fd00:1::/64
routers:
  branch:
    vni: 4102
    interfaces:
    - network: office
      subnet: "10.3.0.0/24"
      mac: "02:f4:01:b2:fb:b8"
    peers:
    - edge
    gateway:
      network: outside
      via-hosts:
      - h2
      addresses:
      - "203.0.113.100"
      - "2001:db8:ffff::100"
      mac: "02:07:67:80:44:30"
  edge:
    vni: 4101
    interfaces:
    - network: web
      subnet: "10.1.0.0/24"
      mac: "02:3a:80:61:61:ee"
    - network: db
      subnet: "10.2.0.0/24"
      mac: "02:3d:2d:28:94:53"
    - network: db
      subnet: "10.4.0.0/24"
      mac: "02:a3:23:80:84:62"
    - network: web
      subnet: fd00:1::/64
      mac: "02:c1:9b:68:e1:ae"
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
    containers:
    - shop/web
    rules:
    - name: api
      direction: egress
      protocol: tcp
      port: "443"
      domain: api.example.com
    - name: mail
      direction: egress
      action: deny
      protocol: tcp
      port: "25"
      cidr: "0.0.0.0/0"
  lists:
    rules:
    - name: rest
      action: deny
      priority: 5
    - name: web
      protocol: tcp
      port: "80"
    - name: web:2
      protocol: tcp
      port: "443"
  mosh:
    rules:
    - name: mosh
      protocol: udp
      port: "60000-61000"
  open:
    rules:
    - protocol: any
    - name: out
      direction: egress
      protocol: any
    - name: world
      protocol: any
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
    - protocol: any
    - name: all
      protocol: any
    - name: api
      direction: egress
      protocol: tcp
      port: "443"
      domain: "*.example.com"
    - name: mosh
      protocol: udp
      port: "60000-61000"
    - name: out
      direction: egress
      protocol: any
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
    mac: "02:41:6b:e5:3d:b3"
    host: h1
    device: v-db-1
    groups:
    - servers
  desk:
    network: office
    addresses:
    - "10.3.0.2"
    mac: "02:48:6b:1d:9d:a9"
    host: h2
    device: v-desk
  firewall-in:
    network: web
    addresses:
    - "10.1.0.6"
    - fd00:1::6
    mac: "02:0c:b6:cb:e3:ff"
  firewall-out:
    network: web
    addresses:
    - "10.1.0.7"
    - fd00:1::7
    mac: "02:c9:9a:76:42:f0"
  patient:
    network: lan
    addresses:
    - "10.8.0.3"
    mac: "02:2c:4b:36:8f:66"
  plain:
    network: lan
    addresses:
    - "10.8.0.2"
    title: Plain
    mac: "02:2f:fb:44:ca:0e"
    groups:
    - wide
  scan-in:
    network: web
    addresses:
    - "10.1.0.8"
    - fd00:1::8
    mac: "02:76:00:99:cc:ca"
  scan-out:
    network: web
    addresses:
    - "10.1.0.9"
    - fd00:1::9
    mac: "02:16:bb:b6:75:6e"
  spare:
    network: web
    addresses:
    - "10.1.0.4"
    - fd00:1::4
    mac: "02:f9:3e:74:05:67"
  web-1:
    network: web
    addresses:
    - "10.1.0.2"
    - fd00:1::2
    mac: "02:48:a2:72:37:fa"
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
    mac: "02:27:b4:56:7f:59"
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
    - "192.0.2.80"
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
    mac: "02:59:b4:7b:bd:92"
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
    vni: 4103
http:
  shop.example.com: shop
