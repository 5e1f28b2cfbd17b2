version: "3.8"
services:
  postgres:
    image: localhost/postgres:1
    user: postgres
    command: [sh, -c, "DB_PASSWORD=$$(cat /run/secrets/db-password) exec sh /start-db.sh"]
    environment: {PGDATA: /data/pg}
    stop_signal: SIGINT
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1], interval: 1s, start_period: 120s}
    volumes: ["data:/data"]
    secrets: [db-password]
    configs: [{source: start, target: /start-db.sh}]
    networks: {backend: {aliases: [database]}}
    deploy:
      endpoint_mode: dnsrr
      # A test kills the agent of h3, and a failover would leave the data behind.
      placement: {constraints: [node.hostname != h3]}
networks:
  backend: {external: true}
volumes:
  data:
secrets:
  db-password: {external: true}
configs:
  start: {file: ./start-db.sh}
