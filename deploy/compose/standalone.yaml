# One node, with its API on 127.0.0.1:8080. Clients need an access token, which the second command prints:
#
#   docker compose -f deploy/compose/standalone.yaml up -d --wait
#   docker compose -f deploy/compose/standalone.yaml exec millrace millrace token issue admin
#
# The image is compiled from source unless MILLRACE_IMAGE names one that is loaded already.
#
# Records are kept on the volume. To keep them in a bucket, set MILLRACE_STORE (s3://bucket/prefix?region=...),
# AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY before the first start. The volume then still holds the metadata.

name: millrace

services:
  millrace:
    image: ${MILLRACE_IMAGE:-millrace:local}
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # A stopping node first finishes the requests that it has accepted.
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, millrace, health]
      interval: 5s
      timeout: 6s
      start_period: 60s
      retries: 3
    environment:
      MILLRACE_HTTP_ADDR: 0.0.0.0:8080
      MILLRACE_AUTH: tokens
      MILLRACE_DATA_DIR: /data
      MILLRACE_STORE: ${MILLRACE_STORE:-}
      AWS_ACCESS_KEY_ID: ${AWS_ACCESS_KEY_ID:-}
      AWS_SECRET_ACCESS_KEY: ${AWS_SECRET_ACCESS_KEY:-}
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["data:/data"]

volumes:
  data: {}
