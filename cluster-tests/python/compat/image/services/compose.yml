# Ten services, written for the images of Redis and Valkey. ../test_image.py replaces only `image`.
services:
  no-command:
    image: redis:7
    volumes: ["no-command:/data"]
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]

  requirepass:
    image: redis:7-alpine
    command: redis-server --requirepass s3cret
    volumes: ["requirepass:/data"]
    healthcheck:
      test: ["CMD", "redis-cli", "-a", "s3cret", "--raw", "incr", "ping"]

  # The engine creates the missing directory, which root then owns.
  flags:
    image: redis:8
    command: --appendonly yes --maxmemory 256mb --maxmemory-policy allkeys-lru --save 60 1 --loglevel warning
    volumes: ["./created-by-the-engine:/data"]
    healthcheck:
      test: ["CMD-SHELL", "redis-cli ping | grep PONG"]

  shell:
    image: redis:7
    environment:
      REDIS_PASSWORD: two words
      REDIS_PORT: "6380"
    command: sh -c 'redis-server --port $$REDIS_PORT --requirepass "$$REDIS_PASSWORD" --appendonly yes'
    volumes: ["shell:/data"]
    healthcheck:
      test: '[ "$$(REDISCLI_AUTH=$$REDIS_PASSWORD redis-cli -p $$REDIS_PORT ping)" = PONG ]'

  config-file:
    image: redis:7
    command: /usr/local/etc/redis/redis.conf
    volumes: ["./redis.conf:/usr/local/etc/redis/redis.conf:ro", "config-file:/data"]
    healthcheck:
      test: ["CMD-SHELL", "redis-cli -a \"$$(awk '/^requirepass/ { print $$2 }' /usr/local/etc/redis/redis.conf)\" ping | grep -q PONG"]

  acl-file:
    image: redis:7
    command: ["redis-server", "--aclfile", "/etc/redis/users.acl"]
    volumes: ["./users.acl:/etc/redis/users.acl:ro", "acl-file:/data"]
    healthcheck:
      test: ["CMD-SHELL", "redis-cli --user health --pass check ping | grep -q PONG"]

  unix-socket:
    image: redis:7
    command: redis-server --port 0 --unixsocket /data/redis.sock --unixsocketperm 770
    volumes: ["unix-socket:/data"]
    healthcheck:
      test: ["CMD", "redis-cli", "-s", "/data/redis.sock", "ping"]

  # The volume has the dump of a Redis that ran as user 1000.
  old-dump:
    image: redis:7
    command: redis-server --save 20 1
    volumes: ["old-dump:/data"]
    healthcheck:
      test: ["CMD-SHELL", "redis-cli ping | grep PONG"]

  # The volume has the append-only directory of a Redis that ran as root and was killed, and an older dump.
  old-append-only:
    image: redis:7
    command: ["/bin/sh", "-c", "exec redis-server --appendonly yes --requirepass $$PASSWORD"]
    environment: ["PASSWORD=s3cret"]
    volumes: ["old-append-only:/data"]
    healthcheck:
      test: ["CMD-SHELL", "redis-cli -a $$PASSWORD ping | grep PONG"]

  hardened-valkey:
    image: valkey/valkey:9
    command: valkey-server --save "" --appendonly no
    user: "1001:1001"
    read_only: true
    cap_drop: [ALL]
    volumes: ["hardened-valkey:/data"]
    healthcheck:
      test: ["CMD-SHELL", "valkey-cli -h localhost ping | grep -q PONG"]

volumes:
  {no-command: {}, requirepass: {}, shell: {}, config-file: {}, acl-file: {}, unix-socket: {}, old-dump: {},
   old-append-only: {}, hardened-valkey: {}}
