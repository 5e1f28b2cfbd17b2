# One volume per slot. A task records an overlap if another container still has its volume, and takes a second to stop.
version: "3.8"
services:
  worker:
    image: localhost/lab:1
    command:
      - sh
      - -c
      - |
        if [ -e /data/busy ]; then touch /data/overlap; fi
        touch /data/busy
        echo "$$SLOT" >> /data/starts
        trap 'sleep 1; rm /data/busy; exit 0' TERM
        httpd -f -p 80 -h /www & wait
    environment: {SLOT: "{{.Task.Slot}}"}
    volumes: ["data:/data"]
    deploy:
      replicas: 3
      endpoint_mode: dnsrr
      labels: {team: queue}
      update_config: {parallelism: 2, delay: 1s}
      restart_policy: {delay: 1s}
      resources: {reservations: {memory: 8M}}
networks:
  default:
    attachable: true
    ipam: {config: [{subnet: 10.77.1.0/24}]}
volumes:
  data: {name: "queue-{{.Task.Slot}}"}
