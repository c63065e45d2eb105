# The images of docker-compose.yml. For production, "make image" builds a minimal image, from which you can copy the
# binary into your own.
ARG SCHEDULER_IMAGE=debian:bookworm-slim

FROM golang:1.27-bookworm AS build
# Empty by default. Set them if your network requires it: docker build --build-arg GOPROXY=... .
ARG GOPROXY
ARG GONOSUMDB
ARG VERSION=container
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -ldflags "-s -w -X main.version=${VERSION}" -o /cohort ./cmd/cohort
RUN bash packaging/notices.sh "$(go env GOARCH)" >THIRD-PARTY-NOTICES

# Your scheduler's image, with the static cohort binary and its licenses added.
FROM ${SCHEDULER_IMAGE} AS scheduler
COPY --from=build /cohort /usr/local/bin/cohort
COPY --from=build /src/LICENSE /src/THIRD-PARTY-NOTICES /usr/share/doc/cohort/

# A node: cohort with a shell and the example daemon, memcached.
FROM debian:bookworm-slim
ARG DEBIAN_FRONTEND=noninteractive
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates memcached \
 && rm -rf /var/lib/apt/lists/* \
 && groupadd --system --gid 7401 cohort-apps \
 && useradd --system --uid 7400 --groups cohort-apps --home-dir /data cohort \
 && install -d -m 2755 -o cohort -g cohort-apps /run/cohort \
 && mkdir /data /secret && chown cohort /data /secret && chmod 700 /data /secret
COPY --from=build /cohort /usr/local/bin/cohort
COPY --from=build /src/LICENSE /src/THIRD-PARTY-NOTICES /usr/share/doc/cohort/
USER cohort
WORKDIR /data
VOLUME /data
# The default data directory, used by the node and by commands that query it.
ENV COHORT_DATA=/data
EXPOSE 7400/tcp 7400/udp 8080
# The node is healthy if it responds. Exit codes 4 (unavailable) and 5 (degraded) describe the whole cluster and count
# as healthy, because an orchestrator would otherwise replace every surviving node.
HEALTHCHECK --interval=5s --timeout=3s --start-period=20s --retries=3 CMD cohort status; case $? in 0|4|5) ;; *) exit 1 ;; esac
ENTRYPOINT ["cohort"]
CMD ["run", "/etc/cohort/cohort.ini"]
