# Three nodes on one machine, to try out a cluster: docker compose -f ops/compose.yaml up --build
# Open to everybody on this machine, with the well-known key. For production, use the Helm chart or proffer.service.
name: proffer

x-node: &node
  image: proffer
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s

# A node that lost its volume joins the others. node-1 founds a cluster only if all three are empty.
x-environment: &environment
  PROFFER_DEV: "true"
  PROFFER_NODES: node-1:7170,node-2:7170,node-3:7170

services:
  node-1:
    <<: *node
    # Only one service builds the image, because parallel builds of one tag race.
    build: {context: .., dockerfile: ops/Dockerfile}
    environment: {<<: *environment, PROFFER_ADVERTISE: node-1}
    ports: ["127.0.0.1:7070:7070"]
    volumes: ["data-1:/data"]
  node-2:
    <<: *node
    environment: {<<: *environment, PROFFER_ADVERTISE: node-2}
    ports: ["127.0.0.1:7071:7070"]
    volumes: ["data-2:/data"]
  node-3:
    <<: *node
    environment: {<<: *environment, PROFFER_ADVERTISE: node-3}
    ports: ["127.0.0.1:7072:7070"]
    volumes: ["data-3:/data"]

volumes: {data-1: {}, data-2: {}, data-3: {}}
