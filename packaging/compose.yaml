# Three members on one machine, for development: without TLS and authentication, at 127.0.0.1:2379, :22379 and :32379.
# Load the image first; see docs/start/install.md. A member whose volume is deleted joins again by itself.
name: ringd

x-member: &member
  image: ringd.invalid/ringd:0.6.0
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  mem_limit: 512m
  environment:
    ETCD_INITIAL_CLUSTER_STATE: auto
    ETCD_INITIAL_CLUSTER: one=http://one:2380,two=http://two:2380,three=http://three:2380
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  healthcheck:
    test: [CMD, ringctl, endpoint, health]
    interval: 5s
    start_period: 60s

services:
  one:
    <<: *member
    command: --name=one --advertise-client-urls=http://one:2379 --initial-advertise-peer-urls=http://one:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["one:/var/lib/ringd"]
  two:
    <<: *member
    command: --name=two --advertise-client-urls=http://two:2379 --initial-advertise-peer-urls=http://two:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["two:/var/lib/ringd"]
  three:
    <<: *member
    command: --name=three --advertise-client-urls=http://three:2379 --initial-advertise-peer-urls=http://three:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["three:/var/lib/ringd"]

volumes:
  one:
  two:
  three:
