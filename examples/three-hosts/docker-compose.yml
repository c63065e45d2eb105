# One of three hosts. Use this directory unchanged on each of them; docs/containers.md has the steps.
# Replace the images my-web and my-scheduler, the web container's port and the scheduler's command with your own.

services:
  cohort:
    image: cohort
    restart: always
    # The node needs the host's name and address, and limits need the real addresses of clients.
    network_mode: host
    stop_grace_period: 30s
    volumes:
      # Mount the directory. A container does not see a mounted file change when an editor replaces it.
      - ./config:/etc/cohort:ro
      - data:/data
      - socket:/run/cohort

  # Runs on every host. Clients reach it through cohort, on port 8080.
  web:
    image: my-web
    restart: always
    ports: ["127.0.0.1:8000:8000"] # on loopback only, so that clients cannot bypass the limit

  # Starts on every host, but only the container that holds the lock "scheduler" runs the command.
  scheduler:
    image: my-scheduler
    restart: always
    entrypoint: ["/opt/cohort/cohort", "lock", "scheduler", "--"]
    command: ["/usr/local/bin/scheduler"]
    environment:
      COHORT_APP_SOCKET: /run/cohort/app.sock
    group_add: ["7401"] # the group cohort-apps of the cohort image, which may use the socket
    stop_grace_period: 15s # longer than --stop-grace of cohort lock, which is 10 s by default
    volumes:
      - binary:/opt/cohort:ro
      - socket:/run/cohort:ro
    depends_on:
      binary:
        condition: service_completed_successfully

  # Copies the static binary from the cohort image into a volume, so that your image needs no change.
  binary:
    image: cohort
    user: root
    network_mode: none
    entrypoint: ["install", "/usr/local/bin/cohort", "/opt/cohort/"]
    healthcheck:
      disable: true
    volumes:
      - binary:/opt/cohort

volumes:
  binary:
  data:
  socket:
