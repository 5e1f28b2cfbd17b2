# Traefik with its default poll interval, routing to task addresses.
version: "3.8"
services:
  traefik:
    image: localhost/traefik:1
    command:
      - traefik
      - --global.checknewversion=false
      - --global.sendanonymoususage=false
      - --providers.swarm
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.network=public
      - --entrypoints.web.address=:80
    ports: ["8000:80"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    networks: [public]
    deploy:
      placement: {constraints: [node.role == manager]}
networks:
  public: {external: true}
