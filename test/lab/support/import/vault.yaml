# The image holds only a web server, which serves the secret and the config.
version: "3.8"
services:
  files:
    image: localhost/bare:1
    command: [/httpd, -f, -p, "80", -h, /run/secrets]
    stop_signal: SIGKILL
    ports: [{target: 80, published: 8101, mode: host}]
    secrets: [key]
    configs: [{source: motd, target: /run/secrets/motd}]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.zone == b]}
secrets:
  key: {file: ./key.bin}
configs:
  motd: {file: ./motd.bin}
