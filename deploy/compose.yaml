# Three members on one machine, for development: docker compose -f deploy/compose.yaml up --wait
#
# They have neither TLS nor authentication, so their ports are published on loopback only. Each member has a port of its own, which is
# the same on the host and in the containers' network: 127.0.0.1:22379 is m2:22379.
name: kontiki

x-member: &member
  # The image of `make dist`, after `docker load`.
  image: ${KONTIKI_IMAGE:-kontiki:3.7.4-kontiki.0.6.0}
  environment:
    ETCD_DATA_DIR: /var/lib/etcd/data
    ETCD_INITIAL_CLUSTER: m1=http://m1:2380,m2=http://m2:22380,m3=http://m3:32380
  read_only: true
  restart: unless-stopped
  # Covers the longest stop.
  stop_grace_period: 90s

# The checks use /readyz, which needs no password if you turn authentication on.
x-healthcheck: &healthcheck
  interval: 5s
  timeout: 15s
  start_period: 5m

services:
  m1:
    <<: *member
    command:
      - etcd
      - --name=m1
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://m1:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://m1:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["m1:/var/lib/etcd"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, busybox, wget, -Y, "off", -qO-, "http://127.0.0.1:2379/readyz"]

  m2:
    <<: *member
    command:
      - etcd
      - --name=m2
      - --listen-client-urls=http://0.0.0.0:22379
      - --advertise-client-urls=http://m2:22379
      - --listen-peer-urls=http://0.0.0.0:22380
      - --initial-advertise-peer-urls=http://m2:22380
    ports: ["127.0.0.1:22379:22379"]
    volumes: ["m2:/var/lib/etcd"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, busybox, wget, -Y, "off", -qO-, "http://127.0.0.1:22379/readyz"]

  m3:
    <<: *member
    command:
      - etcd
      - --name=m3
      - --listen-client-urls=http://0.0.0.0:32379
      - --advertise-client-urls=http://m3:32379
      - --listen-peer-urls=http://0.0.0.0:32380
      - --initial-advertise-peer-urls=http://m3:32380
    ports: ["127.0.0.1:32379:32379"]
    volumes: ["m3:/var/lib/etcd"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, busybox, wget, -Y, "off", -qO-, "http://127.0.0.1:32379/readyz"]

volumes:
  m1:
  m2:
  m3:
