# A cluster without a configuration file. Every container runs the same command, and finds the others through the DNS
# name of the service.
#
#   packaging/image && docker build -t overlay target/image
#   cd packaging/container
#   echo "OVERLAY_KEY=$(openssl rand -hex 32)" > .env
#   docker compose up --detach --scale overlay=6
#   overlay --leader "$(docker compose port overlay 60051)" status
#
# The cluster key authenticates members. A node uses OVERLAY_KEY only if it has no stored key. After `overlay cluster key
# rotate`, put the new key in .env so that new nodes can join.
name: overlay

services:
  overlay:
    image: overlay
    pull_policy: never
    # Accept clients from outside the Compose network, without TLS. That network is private to this machine, and the
    # ports are published only on its loopback interface.
    command: [node, --join, "overlay:60051", --plaintext, --clients-insecure, --log-to-stderr]
    environment:
      OVERLAY_KEY: ${OVERLAY_KEY:?generate a key as shown at the top of this file}
    ports: ["127.0.0.1::60051"]
    # Each container has its own anonymous volume, which `docker compose stop` keeps and `down` abandons.
    volumes: [/data]
    deploy:
      replicas: 6
    # A node that was removed with `overlay cluster leave` refuses to start again.
    restart: unless-stopped
    # Allow running queries to finish on shutdown.
    stop_grace_period: 30s
