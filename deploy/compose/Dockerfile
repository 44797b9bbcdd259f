# The Millrace image. To compile it from source, run this in the repository's root:
#   docker build -f deploy/compose/Dockerfile -t millrace:local --build-arg MILLRACE_COMMIT=$(git rev-parse --short=7 HEAD) .
# `make dist` compiles nothing here: it replaces the stage `root` with a directory.

FROM docker.io/library/rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
ENV MILLRACE_CACHE=/cache CARGO_TARGET_DIR=/cache/target
# The commit that `millrace --version` reports.
ARG MILLRACE_COMMIT
RUN dev/scripts/deps.sh build python \
 && dev/scripts/env.sh build_release \
 && dev/scripts/dist/root.sh /cache/target/release/stripped/millrace /image

FROM scratch AS root
COPY --from=build /image /

FROM scratch
LABEL org.opencontainers.image.title="Millrace" \
      org.opencontainers.image.description="Durable streams on object storage, compatible with S2" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
COPY --from=root --chown=0:0 / /
# A new volume takes its owner from the directory that it is mounted on.
COPY --from=root --chown=65532:65532 /var/empty /data
COPY --from=root --chown=65532:65532 /var/empty /streams
ENV PATH=/usr/local/bin
# Makes `dev` and a plain `server` default to 0.0.0.0:8080, where a new cluster needs a choice of `auth`.
# MILLRACE_HTTP_ADDR would override a settings file.
ENV MILLRACE_CONTAINER=1
# The user and working directory of the `s2 lite` image.
USER 65532:65532
WORKDIR /app
EXPOSE 80 8080 9080 9081
ENTRYPOINT ["/usr/local/bin/millrace"]
CMD ["server"]
