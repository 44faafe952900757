# Three nodes, Prometheus with the alerts, Grafana with the dashboard.
#
#   podman compose -f deploy/compose.yml up -d --build      (or docker compose)
#   quorate status                                          (node 1 is on 127.0.0.1:7070)
#
# Ports are published on loopback only, and traffic is unencrypted (QUORATE_ALLOW_INSECURE). compose.auth.yml adds tokens, and TLS
# between the nodes. To encrypt the clients' traffic too, use that file, and replace QUORATE_ALLOW_INSECURE as shown here for
# node 1 (the certificates include the service names):
#
#   QUORATE_TLS_CERT: /certs/node-1.pem
#   QUORATE_TLS_KEY: /certs/node-1.key
#   QUORATE_TLS_CA: /certs/ca.pem
#
# The health check cannot use TLS, so replace its test with:
#
#   [CMD, quorate, status, --endpoint, "https://localhost:7070", --ca-file, /certs/ca.pem, --token-file, /etc/quorate/root-token]
x-node: &node
  image: ${QUORATE_IMAGE:-localhost/quorate}
  # Only node-1 builds the image, because three builds of one tag conflict.
  pull_policy: never
  command: [quorate, serve]
  user: "65532:65532"
  restart: unless-stopped
  stop_grace_period: 15s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 65536}
  healthcheck:
    # The image has no HTTP client, and /readyz needs no token.
    test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/7070 && printf 'GET /readyz HTTP/1.0\\r\\nHost: localhost\\r\\n\\r\\n' >&3 && head -n 1 <&3 | grep ' 200 '"]
    interval: 5s
    timeout: 3s
    start_period: 1m

# The nodes advertise the ports that are published on the host, so that Sentinel clients there can reach the master. For Sentinel
# clients in other containers, set QUORATE_ADVERTISE_RESP to node-1:7270 and so on.
x-environment: &environment
  QUORATE_ALLOWED_HOSTS: node-1,node-2,node-3
  QUORATE_HTTP: "0.0.0.0:7070"
  QUORATE_PEER: "0.0.0.0:7170"
  QUORATE_RESP: "0.0.0.0:7270"
  QUORATE_RESP_CLUSTER: none
  QUORATE_CLUSTER_NAME: quorate-compose
  QUORATE_SEEDS: node-1:7170,node-2:7170,node-3:7170
  QUORATE_BOOTSTRAP_EXPECT: "3"
  QUORATE_ALLOW_INSECURE: "yes"
  QUORATE_MEMORY_MAX: 1GiB
  QUORATE_LOG_FORMAT: json

services:
  node-1:
    <<: *node
    build: {context: .., dockerfile: deploy/Containerfile}
    environment:
      <<: *environment
      QUORATE_ID: "1"
      QUORATE_ADVERTISE_HTTP: 127.0.0.1:7070
      QUORATE_ADVERTISE_PEER: node-1:7170
      QUORATE_ADVERTISE_RESP: 127.0.0.1:7270
    ports: ["127.0.0.1:7070:7070", "127.0.0.1:7270:7270"]
    volumes: ["node-1:/data"]
  node-2:
    <<: *node
    environment:
      <<: *environment
      QUORATE_ID: "2"
      QUORATE_ADVERTISE_HTTP: 127.0.0.1:7071
      QUORATE_ADVERTISE_PEER: node-2:7170
      QUORATE_ADVERTISE_RESP: 127.0.0.1:7271
    ports: ["127.0.0.1:7071:7070", "127.0.0.1:7271:7270"]
    volumes: ["node-2:/data"]
  node-3:
    <<: *node
    environment:
      <<: *environment
      QUORATE_ID: "3"
      QUORATE_ADVERTISE_HTTP: 127.0.0.1:7072
      QUORATE_ADVERTISE_PEER: node-3:7170
      QUORATE_ADVERTISE_RESP: 127.0.0.1:7272
    ports: ["127.0.0.1:7072:7070", "127.0.0.1:7272:7270"]
    volumes: ["node-3:/data"]

  prometheus:
    image: docker.io/prom/prometheus:v3.5.0
    restart: unless-stopped
    volumes:
      - ./prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: docker.io/grafana/grafana:12.0.0
    restart: unless-stopped
    # Anonymous users have read-only access. Changes require the administrator's password.
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true", GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer}
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]

volumes: {node-1: {}, node-2: {}, node-3: {}, prometheus: {}, grafana: {}}
