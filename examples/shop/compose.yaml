# A small shop, Plait's reference application. It runs on Docker's bridge as it is: see README.md.
name: shop

include: [storage.yaml]

x-app: &app
  build: app
  init: true
  restart: unless-stopped
  networks: [front, back]
  environment:
    DATABASE_URL: postgresql://shop:${DB_PASSWORD:-example}@db/shop
    REDIS_URL: redis://cache
    PAYMENT_URL: ${PAYMENT_URL:-http://example.com/}
  depends_on:
    db: {condition: service_healthy}
    cache: {condition: service_healthy}

x-timing: &timing
  interval: 2s
  timeout: 5s
  retries: 5
  start_period: 60s

services:
  web:
    image: nginx:stable
    restart: unless-stopped
    networks: [front]
    ports: ["8080:80"]
    labels:
      plait.http: ${SHOP_HOST:-shop.example.com}
      plait.no-data: /var/log/nginx # Logs need no copy when the service moves to another host.
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf
      - logs:/var/log/nginx
    depends_on:
      stamp: {condition: service_completed_successfully}
      api: {condition: service_healthy}
    healthcheck:
      <<: *timing
      test: [CMD, curl, -fsS, "http://127.0.0.1/"]

  stamp:
    image: nginx:stable
    command: [sh, -c, date >> /logs/deployments.log]
    network_mode: none
    volumes: ["logs:/logs"]

  api:
    <<: *app
    command: [python3, /app/api.py]
    healthcheck:
      <<: *timing
      test: [CMD, curl, -fsS, "http://127.0.0.1:8000/api/health"]

  worker:
    <<: *app
    command: [python3, /app/worker.py]

  migrate:
    <<: *app
    command: [python3, /app/migrate.py]
    restart: "no"
    networks: [back]
    profiles: [jobs]
    labels:
      plait.migration: "true" # Each deployment runs it first.

networks:
  front: {}

volumes:
  logs: {}
