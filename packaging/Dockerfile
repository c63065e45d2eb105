# The minimal image: the static binary, licenses, CA certificates, /tmp and one user. It has no shell, so it can run no daemons or hooks.
# "make image" prepares the build context. No step runs a program, so any host can build it for any architecture.
FROM golang:1.27-bookworm AS certificates

FROM scratch
COPY --from=certificates /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY root /
COPY --chown=7400:7401 state /
USER 7400:7401
WORKDIR /data
VOLUME /data
# The default data directory, used by the node and by commands that query it.
ENV COHORT_DATA=/data PATH=/usr/local/bin
EXPOSE 7400/tcp 7400/udp 8080
# The node is healthy if it responds. Unlike "cohort status", this command does not fail because of other nodes.
HEALTHCHECK --interval=5s --timeout=3s --start-period=20s --retries=3 CMD ["cohort", "members"]
ENTRYPOINT ["cohort"]
CMD ["run", "/etc/cohort/cohort.ini"]
