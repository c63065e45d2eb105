# A three-node cluster with a shared rate limit. The lord (elected leader) runs memcached.
#
#   docker-compose up -d --build         (or: docker compose up -d --build)
#   for i in $(seq 4); do for p in 8081 8082 8083; do curl -s -o /dev/null -w '%{http_code} ' localhost:$p; done; done; echo
#   docker-compose exec n2 cohort limit top --data /data       10 requests were allowed, and 2 got status 429
#   docker-compose exec n2 cohort status --watch --data /data
#   docker-compose kill n1               kill the lord; memcached moves to another node
#
# The dashboard of n1, n2 and n3 is on 127.0.0.1, ports 7401, 7402 and 7403. To log in, open the link that this prints:
#
#   docker-compose exec n2 sed 's|admin:|http://127.0.0.1:7402/#token=|' /secret/tokens
#
# The token is the same on every node. Set DASHBOARD_N1, DASHBOARD_N2 or DASHBOARD_N3 to use other ports.
#
# Ports 11211, 11212 and 11213 all reach the lord's memcached, through n1, n2 and n3. They are published on 127.0.0.1
# only, because memcached has no authentication. Set MEMCACHED_N1, MEMCACHED_N2 or MEMCACHED_N3 to change them.
#
# Set HTTP_N1, HTTP_N2 or HTTP_N3 to use other ports. Every node reads examples/compose/cohort.ini, and per-node
# settings are below. This file is a demonstration on one host. For production, see examples/three-hosts.

x-node: &node
  image: cohort-demo # built only by the "secret" service, because concurrent builds of one image conflict
  restart: unless-stopped
  stop_grace_period: 30s
  depends_on:
    secret:
      condition: service_completed_successfully

services:
  # Generates the cluster secret and the dashboard's token if they are missing, in a volume that only the nodes share.
  secret:
    image: cohort-demo
    build: .
    entrypoint:
      - sh
      - -ec
      - |
        umask 077
        [ -s /secret/cluster ] || { cohort secret > /secret/new; mv /secret/new /secret/cluster; }
        [ -s /secret/tokens ] || { { printf admin:; cohort secret; } > /secret/new; mv /secret/new /secret/tokens; }
    healthcheck:
      disable: true
    volumes:
      - secret:/secret

  n1:
    <<: *node
    hostname: n1
    command: ["run", "/etc/cohort/cohort.ini", "--legion", "legion1 300"]
    ports: ["${HTTP_N1:-8081}:8080", "127.0.0.1:${MEMCACHED_N1:-11211}:11211", "127.0.0.1:${DASHBOARD_N1:-7401}:7401"]
    volumes:
      - ./examples/compose:/etc/cohort:ro
      - secret:/secret:ro
      - n1:/data

  n2:
    <<: *node
    hostname: n2
    command: ["run", "/etc/cohort/cohort.ini", "--legion", "legion1 200"]
    ports: ["${HTTP_N2:-8082}:8080", "127.0.0.1:${MEMCACHED_N2:-11212}:11211", "127.0.0.1:${DASHBOARD_N2:-7402}:7401"]
    volumes:
      - ./examples/compose:/etc/cohort:ro
      - secret:/secret:ro
      - n2:/data

  n3:
    <<: *node
    hostname: n3
    command: ["run", "/etc/cohort/cohort.ini", "--legion", "legion1 100"]
    ports: ["${HTTP_N3:-8083}:8080", "127.0.0.1:${MEMCACHED_N3:-11213}:11211", "127.0.0.1:${DASHBOARD_N3:-7403}:7401"]
    volumes:
      - ./examples/compose:/etc/cohort:ro
      - secret:/secret:ro
      - n3:/data

volumes:
  secret:
  n1:
  n2:
  n3:
