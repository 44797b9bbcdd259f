# Three nodes on one machine, for trying out a cluster. Their APIs are on 127.0.0.1:8081, 8082 and 8083. Clients need
# an access token, which the last command prints:
#
#   docker compose -f deploy/compose/compose.yaml up -d --wait
#   docker compose -f deploy/compose/compose.yaml exec node-1 millrace cluster status
#   docker compose -f deploy/compose/compose.yaml exec node-1 millrace token issue admin
#
# The image is compiled from source unless MILLRACE_IMAGE names one that is loaded already. Volumes created by release
# 1a52e65 or earlier belong to another user: see CHANGELOG.md.
#
# Records are kept on a volume that the nodes share. To keep them in a bucket, set MILLRACE_STORE
# (s3://bucket/prefix?region=...), AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY before the first start.
#
# Nodes connect to each other without TLS, on this project's network. If anything else can reach that network, create
# certificates with deploy/cluster-certificates.sh and set MILLRACE_CLUSTER_TLS_CA, _CERT and _KEY.

x-node: &node
  image: ${MILLRACE_IMAGE:-millrace:local}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # A stopping node first finishes the requests that it has accepted, and hands off its channels.
  stop_grace_period: 60s
  healthcheck:
    test: [CMD, millrace, health]
    interval: 5s
    timeout: 6s
    start_period: 60s
    retries: 3

x-environment: &environment
  MILLRACE_CLUSTER: compose
  MILLRACE_PEERS: 1=node-1:9080,2=node-2:9080,3=node-3:9080
  MILLRACE_CLUSTER_ADDR: 0.0.0.0:9080
  MILLRACE_FORWARD_ADDR: 0.0.0.0:9081
  MILLRACE_CLUSTER_PLAIN: "true"
  MILLRACE_HTTP_ADDR: 0.0.0.0:8080
  MILLRACE_AUTH: tokens
  MILLRACE_DATA_DIR: /data
  MILLRACE_STORE: ${MILLRACE_STORE:-file:///streams}
  AWS_ACCESS_KEY_ID: ${AWS_ACCESS_KEY_ID:-}
  AWS_SECRET_ACCESS_KEY: ${AWS_SECRET_ACCESS_KEY:-}

services:
  node-1:
    <<: *node
    # Builds the image for all three.
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
    environment:
      <<: *environment
      MILLRACE_NODE_ID: "1"
      MILLRACE_ZONE: zone-1
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["data-1:/data", "streams:/streams"]

  node-2:
    <<: *node
    environment:
      <<: *environment
      MILLRACE_NODE_ID: "2"
      MILLRACE_ZONE: zone-2
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["data-2:/data", "streams:/streams"]

  node-3:
    <<: *node
    environment:
      <<: *environment
      MILLRACE_NODE_ID: "3"
      MILLRACE_ZONE: zone-3
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["data-3:/data", "streams:/streams"]

volumes:
  data-1: {}
  data-2: {}
  data-3: {}
  streams: {}
