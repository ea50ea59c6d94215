# A six-node cluster without a configuration file. A starts the cluster. The others join through any node that the DNS
# name `overlay` resolves to.
#
#   packaging/image && docker build -t overlay target/image
#   echo "OVERLAY_KEY=$(openssl rand -hex 32)" > packaging/container/.env
#   docker compose -f packaging/container/compose.yaml up --detach
#   overlay --leader 127.0.0.1:60051 status
#
# The cluster key authenticates members. A node uses OVERLAY_KEY only if it has no stored key. After `overlay cluster key
# rotate`, put the new key in .env so that new nodes can join.
name: overlay

x-node: &node
  image: overlay
  pull_policy: never
  command: [node, --join, "overlay:60051", --log-to-stderr]
  networks:
    default:
      aliases: [overlay]
  # A node that starts before there is a cluster to join exits and is restarted.
  restart: unless-stopped
  # Allow running queries to finish on shutdown.
  stop_grace_period: 30s

x-key: &key
  OVERLAY_KEY: ${OVERLAY_KEY:?generate a key as shown at the top of this file}

services:
  a:
    <<: *node
    # Accept clients from outside the Compose network, without TLS. That network is private to this machine, and the
    # port is published only on its loopback interface.
    command: [node, --plaintext, --clients-insecure, --log-to-stderr]
    environment: { <<: *key, NODE_ID: A, ADVERTISE_ADDR: "a:60051" }
    ports: ["127.0.0.1:60051:60051"]
    volumes: ["data_a:/data"]
  b:
    <<: *node
    environment: { <<: *key, NODE_ID: B, ADVERTISE_ADDR: "b:60051" }
    volumes: ["data_b:/data"]
  c:
    <<: *node
    environment: { <<: *key, NODE_ID: C, ADVERTISE_ADDR: "c:60051" }
    volumes: ["data_c:/data"]
  d:
    <<: *node
    environment: { <<: *key, NODE_ID: D, ADVERTISE_ADDR: "d:60051" }
    volumes: ["data_d:/data"]
  e:
    <<: *node
    environment: { <<: *key, NODE_ID: E, ADVERTISE_ADDR: "e:60051" }
    volumes: ["data_e:/data"]
  f:
    <<: *node
    environment: { <<: *key, NODE_ID: F, ADVERTISE_ADDR: "f:60051" }
    volumes: ["data_f:/data"]

volumes: { data_a: , data_b: , data_c: , data_d: , data_e: , data_f: }
