# A small shop, Plait's reference application. It runs on Docker's bridge as it is: see README.md.
name: shop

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
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on:
      api: {condition: service_healthy}
    healthcheck:
      <<: *timing
      test: [CMD, curl, -fsS, "http://127.0.0.1/"]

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

  db:
    image: postgres:15
    restart: unless-stopped
    networks: [back]
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD:-example}
    volumes:
      - orders:/var/lib/postgresql/data
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro
    healthcheck:
      <<: *timing
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, shop]

  cache:
    image: redis:7
    restart: unless-stopped
    networks: [back]
    healthcheck:
      <<: *timing
      test: [CMD, redis-cli, ping]

networks:
  front: {}
  back:
    internal: true

volumes:
  orders: {}
