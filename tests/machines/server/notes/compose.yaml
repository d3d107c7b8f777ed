services:
  app:
    build: .
    restart: unless-stopped
    depends_on: [redis]
    networks: [default, proxy]
    labels:
      - traefik.enable=true
      - traefik.http.routers.notes.rule=Host(`notes.example.com`)
      - traefik.http.services.notes.loadbalancer.server.port=8000
    healthcheck:
      test: [CMD, curl, -fsS, "http://127.0.0.1:8000/"]
      interval: 3s
      start_period: 60s
  migrate:
    image: redis:7
    command: [redis-cli, -h, redis, incr, migrations]
    profiles: [jobs]
    labels: [plait.migration=true]
  redis:
    image: redis:7
    command: [redis-server, --protected-mode, "no", --appendonly, "yes", --appendfsync, always]
    restart: unless-stopped
    volumes: [data:/data]
networks:
  proxy: {external: true}
volumes:
  data: {}
