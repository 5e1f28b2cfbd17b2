# The application of scripts/lab/demo.ts, which also writes .env and the two password files.
x-database: &database
  PGHOST: db
  PGUSER: postgres
  PGDATABASE: ${DATABASE:-postgres}

services:
  web:
    image: localhost/guestbook:1
    command: [bun, /app/server.ts]
    environment:
      <<: *database
      GREETING: ${GREETING}
    configs: [{source: server, target: /app/server.ts}]
    secrets: [db_password]
    depends_on:
      migrate: {condition: service_completed_successfully}
      cache: {condition: service_started}
    deploy:
      replicas: 2
      resources:
        reservations: {cpus: "0.1", memory: 64M}
        limits: {memory: 256M}
      restart_policy: {delay: 1s}
      update_config: {parallelism: 2, order: start-first, monitor: 1s}
      labels:
        shoal.ingress.host: ${DOMAIN}
        shoal.ingress.port: 3000
  db:
    image: localhost/postgres:1
    command: [sh, /start-db.sh]
    user: postgres
    stop_signal: SIGINT
    environment: {PGDATA: /data/pg, PGHOST: /tmp}
    configs: [{source: start_db, target: /start-db.sh}]
    secrets: [{source: db_password, uid: "999", mode: 0400}]
    volumes: ["data:/data"]
    deploy:
      resources:
        reservations: {cpus: "0.25", memory: 256M}
      labels:
        shoal.stateful: "true"
        shoal.backup.repository: ${BACKUP_REPOSITORY}
        shoal.backup.password-secret: backup_password
        shoal.backup.image: localhost/restic:1
        shoal.backup.schedule: "0 3 * * *"
        shoal.backup.keep: last=5,daily=7
        shoal.backup.stop: "true"
  cache:
    image: localhost/redis:1
    command: [redis-server, --save, "", --protected-mode, "no", --hz, "1"]
    healthcheck: {test: [CMD, sh, -c, "echo PING | nc 127.0.0.1 6379 | grep PONG"], interval: 10s}
    deploy:
      resources:
        reservations: {memory: 32M}
  migrate:
    image: localhost/postgres:1
    command: [sh, /sql.sh, "CREATE TABLE IF NOT EXISTS entries (id serial PRIMARY KEY, text text NOT NULL)"]
    environment: &job {PGHOST: db, PGUSER: postgres}
    configs: [{source: sql, target: /sql.sh}]
    secrets: [db_password]
    deploy:
      mode: replicated-job
  digest:
    image: localhost/postgres:1
    command: [sh, /sql.sh, "INSERT INTO entries (text) SELECT 'digest of ' || count(*) FROM entries"]
    environment: *job
    configs: [{source: sql, target: /sql.sh}]
    secrets: [db_password]
    deploy:
      mode: replicated-job
      restart_policy: {condition: on-failure, max_attempts: 2}
      labels:
        shoal.schedule: "30 4 * * *"
        shoal.schedule.timezone: Europe/Berlin

volumes:
  data:
secrets:
  db_password: {file: ./db-password}
  backup_password: {file: ./backup-password}
configs:
  server: {file: ./server.ts}
  start_db: {file: ./start-db.sh}
  sql: {file: ./sql.sh}
