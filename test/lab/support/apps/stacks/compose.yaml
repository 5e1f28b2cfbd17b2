# For Docker Compose: `tool` joins the project's own network and a cluster network.
services:
  tool:
    image: localhost/app:1
    command: [sleep, "3600"]
    stop_signal: SIGKILL
    networks: [default, public]
  cache:
    image: localhost/redis:1
    command: [redis-server, --protected-mode, "no"]
networks:
  public: {external: true}
