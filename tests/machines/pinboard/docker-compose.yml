# An untidy project: nginx resolves its upstream only at its start, and nothing has a health check.
x-app: &app
  build: app
  init: true
  restart: unless-stopped
  env_file: .env
  depends_on: [db]

services:
  db:
    image: postgres:15
    restart: unless-stopped
    environment: {POSTGRES_USER: pins, POSTGRES_PASSWORD: $DB_PASSWORD}
    volumes: [pins:/var/lib/postgresql/data, "./init:/docker-entrypoint-initdb.d:ro"]
  nginx:
    image: nginx:stable
    container_name: ${APP_NAME}_nginx
    restart: unless-stopped
    ports: ["8081:80"]
    labels: {plait.http: pinboard.example.com}
    volumes: [./nginx.conf:/etc/nginx/nginx.conf]
    depends_on: [app]
  app:
    <<: *app
    command: [python3, /app/pins.py]
  worker:
    <<: *app
    user: root
    command: [sh, /worker.sh]
    volumes: ["./worker.sh:/worker.sh:ro", ./logs:/logs]

volumes:
  pins:
