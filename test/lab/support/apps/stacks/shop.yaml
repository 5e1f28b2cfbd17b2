# Written for Docker Swarm: nothing here is specific to shoal.
# First: docker network create -d overlay --attachable public
version: "3.8"
services:
  nginx:
    image: localhost/nginx:1
    command: [nginx, -c, /etc/nginx.conf]
    stop_signal: SIGQUIT
    configs: [{source: nginx, target: /etc/nginx.conf}]
    ports: ["8081:80"]
    deploy:
      replicas: 3
  app:
    image: localhost/app:1
    command: [bun, /app.ts]
    environment: {VERSION: "${VERSION:-1}"}
    configs: [{source: app, target: /app.ts}]
    secrets: [db_password]
    ports: ["3000:3000"]
    networks: [public, default]
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:3000/health"], interval: 2s, start_period: 60s}
    deploy:
      replicas: 3
      update_config: {order: "${ORDER:-start-first}", failure_action: rollback}
      labels:
        traefik.enable: "true"
        traefik.http.routers.app.rule: PathPrefix(`/`)
        traefik.http.services.app.loadbalancer.server.port: "3000"
  db:
    image: localhost/postgres:1
    command:
      - sh
      - -ec
      - |
        if [ ! -s $$PGDATA/PG_VERSION ]; then
          initdb --pwfile=/run/secrets/db_password --auth-local=trust --auth-host=scram-sha-256 --no-locale
          echo 'host all all all scram-sha-256' >> $$PGDATA/pg_hba.conf
        fi
        exec postgres -c 'listen_addresses=*' -c unix_socket_directories=/tmp -c shared_buffers=16MB -c jit=off
    user: postgres
    stop_signal: SIGINT
    environment: {PGDATA: /data/pg, PGHOST: /tmp}
    secrets: [{source: db_password, uid: "999", mode: 0400}]
    volumes: ["db:/data"]
    healthcheck: {test: [CMD, pg_isready], interval: 3s, start_period: 120s}
    deploy:
      placement: {constraints: [node.hostname == h2]}
  redis:
    image: localhost/redis:1
    command: [redis-server, --dir, /data, --appendonly, "yes", --protected-mode, "no"]
    volumes: ["redis:/data"]
    deploy:
      placement: {constraints: [node.hostname == h2]}
  etcd:
    image: localhost/etcd:1
    command: [etcd]
    hostname: "etcd-{{.Node.Hostname}}"
    environment:
      ETCD_NAME: "{{.Node.Hostname}}"
      ETCD_DATA_DIR: /data/etcd
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd-{{.Node.Hostname}}:2379"
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd-{{.Node.Hostname}}:2380"
      ETCD_INITIAL_CLUSTER: h1=http://etcd-h1:2380,h2=http://etcd-h2:2380,h3=http://etcd-h3:2380
    volumes: ["etcd:/data"]
    deploy:
      mode: global
      endpoint_mode: dnsrr
networks:
  public: {external: true}
volumes: {db: {}, redis: {}, etcd: {}}
secrets:
  db_password: {file: db-password.txt}
configs:
  app: {file: app.ts}
  nginx: {file: nginx.conf}
