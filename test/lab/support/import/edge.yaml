# The image is in a registry that needs a login.
version: "3.8"
services:
  web:
    image: ${REGISTRY}/edge:1
    ports: [{target: 80, published: 8102, mode: host}]
    deploy: {mode: global, endpoint_mode: dnsrr}
