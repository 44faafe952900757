# Enables authentication for the three nodes of compose.yml (docs/operations/security.md):
#
#   (umask 077; head -c 32 /dev/urandom | base64 > deploy/root-token)
#   sudo chown 65532 deploy/root-token           (rootless Podman: podman unshare chown 65532 deploy/root-token)
#   podman compose -f deploy/compose.yml -f deploy/compose.auth.yml up -d
#
# Metrics need no token: Prometheus scrapes them over the internal container network.
x-auth: &auth
  environment:
    QUORATE_AUTH: "yes"
    QUORATE_ROOT_TOKEN_FILE: /etc/quorate/root-token
    QUORATE_METRICS_OPEN: "yes"
  volumes: ["./root-token:/etc/quorate/root-token:ro"]

services:
  node-1: *auth
  node-2: *auth
  node-3: *auth
