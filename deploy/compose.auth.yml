# Enables authentication for the three nodes of compose.yml (docs/operations/security.md). The peer port checks no token, so the
# nodes authenticate each other with certificates:
#
#   quorate tls init deploy/certs
#   (umask 077; head -c 32 /dev/urandom | base64 > deploy/root-token)
#   sudo chown -R 65532 deploy/certs deploy/root-token      (rootless Podman: podman unshare chown, with the same arguments)
#   podman compose -f deploy/compose.yml -f deploy/compose.auth.yml up -d
#
# Clients still connect without TLS. Metrics need no token: Prometheus scrapes them over the internal container network.
x-environment: &environment
  QUORATE_AUTH: "yes"
  QUORATE_ROOT_TOKEN_FILE: /etc/quorate/root-token
  QUORATE_METRICS_OPEN: "yes"
  QUORATE_PEER_TLS_CA: /certs/ca.pem

x-volumes: &volumes
  - ./root-token:/etc/quorate/root-token:ro
  - ./certs:/certs:ro

services:
  node-1:
    environment:
      <<: *environment
      QUORATE_PEER_TLS_CERT: /certs/node-1.pem
      QUORATE_PEER_TLS_KEY: /certs/node-1.key
    volumes: *volumes
  node-2:
    environment:
      <<: *environment
      QUORATE_PEER_TLS_CERT: /certs/node-2.pem
      QUORATE_PEER_TLS_KEY: /certs/node-2.key
    volumes: *volumes
  node-3:
    environment:
      <<: *environment
      QUORATE_PEER_TLS_CERT: /certs/node-3.pem
      QUORATE_PEER_TLS_KEY: /certs/node-3.key
    volumes: *volumes
