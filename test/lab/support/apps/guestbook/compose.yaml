# Written for docker compose: nothing here is specific to shoal.
x-app: &app
  build: ./app
  environment:
    DATABASE_URL: postgres://postgres:${DB_PASSWORD}@db/postgres

services:
  proxy:
    build:
      dockerfile_inline: FROM localhost/debian:1
      context: ./site
    command: [nginx, -c, /etc/nginx.conf]
    stop_signal: SIGQUIT
    ports: ["8080:80"]
    volumes:
      - ./nginx.conf:/etc/nginx.conf:ro
      - ./site:/srv:ro
    depends_on: [app]
  app:
    <<: *app
    command: [bun, /app/server.ts]
    depends_on:
      migrate: {condition: service_completed_successfully}
    deploy: {replicas: 2}
  migrate:
    <<: *app
    command: [sh, -c, 'psql "$$DATABASE_URL" -v ON_ERROR_STOP=1 -f /app/schema.sql']
    depends_on:
      db: {condition: service_healthy}
  db:
    build:
      dockerfile_inline: FROM localhost/debian:1
      context: ./site
    user: postgres
    stop_signal: SIGINT
    environment: {PGDATA: /data/pg, PGHOST: /tmp, DB_PASSWORD: "${DB_PASSWORD}"}
    command: [/start-db.sh]
    volumes:
      - ./start-db.sh:/start-db.sh:ro
      - ./data:/data
    healthcheck: {test: [CMD, pg_isready], interval: 2s, start_period: 120s}
