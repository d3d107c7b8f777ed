# The shop's database and queue. compose.yaml includes this file.
x-timing: &timing
  interval: 2s
  timeout: 5s
  retries: 5
  start_period: 60s

services:
  db:
    image: postgres:15
    restart: unless-stopped
    networks: [back]
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD:-example}
    volumes:
      - orders:/var/lib/postgresql/data
      - ./init:/docker-entrypoint-initdb.d
    healthcheck:
      <<: *timing
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, shop]

  cache:
    image: redis:7 # The image has a VOLUME at /data.
    restart: unless-stopped
    networks: [back]
    healthcheck:
      <<: *timing
      test: [CMD, redis-cli, ping]

networks:
  back:
    internal: true

volumes:
  orders: {}
