# A three-node cluster on one host. It proxies to the service "web" under a shared rate limit, and runs one of three
# schedulers. Its lord (elected leader) also runs memcached. README.md has commands to try.
#
# To run your own programs, change the image and the command at the two places that are marked "Replace", and run
# "docker compose up -d --build". Every node reads examples/compose/cohort.ini.
# For production, see examples/three-hosts.
#
# Nodes n1, n2 and n3 publish these ports. To change one, set a variable such as HTTP_N1.
#
#   HTTP_N...       8081, 8082, 8083      the web service
#   DASHBOARD_N...  7401, 7402, 7403      the dashboard, on 127.0.0.1 only; the token is the same on every node
#   MEMCACHED_N...  11211, 11212, 11213   the lord's memcached, on 127.0.0.1 only because it has no authentication

# Starts beside every node, but only the container that holds the lock "scheduler" runs the command.
x-scheduler: &scheduler
  # Replace the image and the command. The build adds the cohort binary to the image.
  build:
    context: .
    target: scheduler
    args:
      SCHEDULER_IMAGE: debian:bookworm-slim
  command: ["sh", "-c", "while :; do echo the scheduler is running; sleep 5; done"]
  entrypoint: ["cohort", "lock", "scheduler", "--"]
  restart: unless-stopped
  environment:
    COHORT_APP_SOCKET: /run/cohort/app.sock
  group_add: ["7401"] # the group cohort-apps of the nodes, which may use the socket
  stop_grace_period: 15s # longer than --stop-grace of cohort lock, which is 10 s by default

x-node: &node
  image: cohort-demo # built only by the "secret" service, because concurrent builds of one image conflict
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 90s # requests get 10 s, then legions 30 s, then the other daemons 30 s
  depends_on:
    secret:
      condition: service_completed_successfully

services:
  web:
    # Replace the image and the command, and delete pull_policy. The nodes connect to port 8000.
    image: cohort-demo
    command: ["run", "/web.ini"]
    pull_policy: never # cohort-demo is in no registry
    volumes: ["./examples/compose/web.ini:/web.ini:ro"] # only the stand-in needs this
    restart: unless-stopped
    depends_on: [secret] # which builds cohort-demo

  # Generates the cluster secret and the dashboard's token if they are missing, in a volume that only the nodes share.
  secret:
    image: cohort-demo
    build: .
    pull_policy: never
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
    environment: {VALOR: 300}
    ports: ["${HTTP_N1:-8081}:8080", "127.0.0.1:${MEMCACHED_N1:-11211}:11211", "127.0.0.1:${DASHBOARD_N1:-7401}:7401"]
    volumes:
      - ./examples/compose:/etc/cohort:ro
      - secret:/secret:ro
      - n1:/data
      - socket1:/run/cohort

  scheduler1:
    <<: *scheduler
    volumes: ["socket1:/run/cohort:ro"]
    depends_on: [n1]

  n2:
    <<: *node
    hostname: n2
    environment: {VALOR: 200}
    ports: ["${HTTP_N2:-8082}:8080", "127.0.0.1:${MEMCACHED_N2:-11212}:11211", "127.0.0.1:${DASHBOARD_N2:-7402}:7401"]
    volumes:
      - ./examples/compose:/etc/cohort:ro
      - secret:/secret:ro
      - n2:/data
      - socket2:/run/cohort

  scheduler2:
    <<: *scheduler
    volumes: ["socket2:/run/cohort:ro"]
    depends_on: [n2]

  n3:
    <<: *node
    hostname: n3
    environment: {VALOR: 100}
    ports: ["${HTTP_N3:-8083}:8080", "127.0.0.1:${MEMCACHED_N3:-11213}:11211", "127.0.0.1:${DASHBOARD_N3:-7403}:7401"]
    volumes:
      - ./examples/compose:/etc/cohort:ro
      - secret:/secret:ro
      - n3:/data
      - socket3:/run/cohort

  scheduler3:
    <<: *scheduler
    volumes: ["socket3:/run/cohort:ro"]
    depends_on: [n3]

volumes:
  secret:
  n1:
  n2:
  n3:
  socket1:
  socket2:
  socket3:
