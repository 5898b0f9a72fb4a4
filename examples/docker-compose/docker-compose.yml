# Three servers and a client agent: `docker compose -f examples/docker-compose/docker-compose.yml up`
#
#   docker exec -t node1 consul members
#   docker exec -t node4 consul kv put foo "Hello foo"
#   dig @127.0.0.1 -p 8600 consul.service.consul

x-node: &node
  build:
    context: ../..
    dockerfile: examples/docker-compose/Dockerfile
  image: registry:local
  restart: unless-stopped
  healthcheck:
    test: ["CMD", "registry", "kv", "get", "-keys", "health-check/"]
    interval: 10s
    timeout: 5s
    retries: 6
    start_period: 15s

services:
  node1:
    <<: *node
    container_name: node1
    hostname: node1
    command: agent -server -bootstrap-expect=3 -node=node1 -retry-join=node2 -retry-join=node3
    volumes: ["node1:/consul/data"]
  node2:
    <<: *node
    container_name: node2
    hostname: node2
    command: agent -server -bootstrap-expect=3 -node=node2 -retry-join=node1 -retry-join=node3
    volumes: ["node2:/consul/data"]
  node3:
    <<: *node
    container_name: node3
    hostname: node3
    command: agent -server -bootstrap-expect=3 -node=node3 -retry-join=node1 -retry-join=node2
    volumes: ["node3:/consul/data"]
  node4:
    <<: *node
    container_name: node4
    hostname: node4
    command: agent -ui -client=0.0.0.0 -node=node4 -retry-join=node1 -retry-join=node2 -retry-join=node3
    ports: ["127.0.0.1:8500:8500", "127.0.0.1:8600:8600/tcp", "127.0.0.1:8600:8600/udp"]
    volumes: ["node4:/consul/data"]

volumes:
  node1:
  node2:
  node3:
  node4:
