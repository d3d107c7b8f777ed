# The tests add only the networks' drivers. The image `lab` exposes port 80, and `bare` none.
version: "3.8"
x-server: &server
  image: lab
  command: [sh, -c, "httpd -h /etc -p 9100; httpd -f -h /etc -p 80"]
  stop_signal: SIGKILL
services:
  web:
    <<: *server
    ports: ["8080:80", {mode: host, published: 8081, target: 9100}]
    networks:
      front: {aliases: [www.shop.test, any]}
    deploy: {mode: global}
  api:
    <<: *server
    image: bare
    networks:
      front: {aliases: [any]}
      back: {}
    deploy: {replicas: 2, restart_policy: {delay: 1s}}
  db:
    <<: *server
    hostname: "db-{{.Task.Slot}}"
    networks:
      back: {aliases: [sql.shop.test]}
    deploy: {replicas: 2, endpoint_mode: dnsrr}
networks:
  front: {attachable: true}
  back: {internal: true}
