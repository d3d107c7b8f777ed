services:
  traefik:
    image: traefik
    restart: unless-stopped
    command:
      - --entrypoints.web.address=:80
      - --providers.docker.exposedbydefault=false
      - --providers.docker.network=proxy
      #new - --providers.http.endpoint=http://127.0.0.1:8099
      #new - --providers.http.pollinterval=1s
      #new - --providers.precedence=file,http,docker
    #new labels: [plait.traefik=8099]
    ports: ["80:80"]
    volumes: [/var/run/docker.sock:/var/run/docker.sock:ro]
    networks: [proxy]
  blog:
    image: nginx
    init: true
    restart: unless-stopped
    labels:
      - traefik.enable=true
      - traefik.http.routers.blog.rule=Host(`blog.example.com`)
      - traefik.http.services.blog.loadbalancer.server.port=80
    networks: [proxy]
networks:
  proxy: {external: true}
