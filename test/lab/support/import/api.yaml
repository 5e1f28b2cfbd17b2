# Shares a network and a secret with the stack db.
version: "3.8"
services:
  client:
    image: localhost/postgres:1
    command: [sleep, "3600"]
    stop_signal: SIGKILL
    secrets: [{source: db-password, target: password, uid: "999", mode: 0400}]
    networks: [backend]
    deploy: {endpoint_mode: dnsrr}
networks:
  backend: {external: true}
secrets:
  db-password: {external: true}
