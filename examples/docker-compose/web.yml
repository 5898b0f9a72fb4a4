# Containers that register themselves. Add this file to the cluster of docker-compose.yml:
#
#   cd examples/docker-compose
#   export COMPOSE_FILE=docker-compose.yml:web.yml
#   docker compose up -d --scale web=3
#   dig +short @127.0.0.1 -p 8600 web.service.consul     # three addresses
#   docker compose up -d --scale web=1
#   dig +short @127.0.0.1 -p 8600 web.service.consul     # one
#
# It is a file of its own because it gives node4 Docker's socket, and so control of the host.
# plugins/registry-docker/README.md describes the labels.

services:
  node4:
    volumes: ["${DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock"]
    environment:
      CONSUL_UID: "0" # the socket belongs to root, and its group differs from host to host
      CONSUL_LOCAL_CONFIG: >-
        {"plugins": {"settings": {"docker": {"host": "unix:///var/run/docker.sock", "internal": true}}}}
  web:
    image: python:3.14-slim
    command: python3 -m http.server --directory /srv 8000
    stop_signal: SIGINT # as process 1, Python ignores SIGTERM
    restart: unless-stopped
    expose: ["8000"]
    labels:
      SERVICE_NAME: web
      SERVICE_TAGS: example
      SERVICE_CHECK_HTTP: /
      SERVICE_CHECK_INTERVAL: 1s
