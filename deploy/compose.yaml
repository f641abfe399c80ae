# Three nodes and the archiver on one machine. See docs/operations/containers.md.
name: raftify

x-node: &node
  image: localhost/raftify:${IMAGE_VARIANT:-local}
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  mem_limit: 2g
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  environment:
    RAFTIFY_SECRET: ${NODE_SECRET:?create .env with credentials.sh, as docs/operations/containers.md shows}
    RAFTIFY_SERVE_ID: hostname
    RAFTIFY_SERVE_PEERS: 1=raftify-0:7001,2=raftify-1:7001,3=raftify-2:7001
    RAFTIFY_SERVE_HTTP: 0.0.0.0:8001
    RAFTIFY_SERVE_SQL: ${RAFTIFY_SERVE_SQL:-false}
    RAFTIFY_SERVE_ON_CONNECT: ${RAFTIFY_SERVE_ON_CONNECT:-}
    RAFTIFY_SERVE_STATE_QUOTA: ${RAFTIFY_SERVE_STATE_QUOTA:-}
    RAFTIFY_ENDPOINTS: &endpoints raftify-0:7001,raftify-1:7001,raftify-2:7001
  healthcheck:
    test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8001/readyz', timeout=5)"]
    interval: 10s
    start_period: 60s

services:
  raftify-0:
    <<: *node
    build: {context: .., dockerfile: deploy/Dockerfile, target: "${IMAGE_VARIANT:-node}"} # for all services
    hostname: raftify-0
    volumes: ["data-0:/data"]
    ports: ["127.0.0.1:8001:8001"] # the status page
  raftify-1:
    <<: *node
    hostname: raftify-1
    volumes: ["data-1:/data"]
  raftify-2:
    <<: *node
    hostname: raftify-2
    volumes: ["data-2:/data"]
  archiver:
    <<: *node
    command: [archive, run, /data/archive, --keep, 7d, --http, "0.0.0.0:8001"]
    environment:
      RAFTIFY_ACCESS_TOKEN: ${ADMIN_TOKEN:?create .env with credentials.sh, as docs/operations/containers.md shows}
      RAFTIFY_ENDPOINTS: *endpoints
    tmpfs: []
    volumes: ["archive:/data", /tmp] # a base backup passes through /tmp, so it must not be in memory
    depends_on:
      raftify-0: {condition: service_healthy}

volumes:
  data-0:
  data-1:
  data-2:
  archive:
