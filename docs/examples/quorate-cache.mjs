// Stampede protection, invalidation by tag and fenced writes with node-redis. `client` is from `createClient`.
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

const LEASE_MS = 10_000; // Must exceed the slowest load. After this time, another caller loads the value.
const POLL_MS = 20;

// The check and the write are atomic. The token is compared as text, because Lua's numbers are floats.
const FENCED_SET = `
local lock = redis.call('GET', KEYS[1])
if not lock or string.match(lock, '"fence":(%d+)') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[2], ARGV[2])
return 1`;

const call = (client, ...command) => client.sendCommand(command.map(String));

// Returns the cached JSON value. On a miss, one caller in the whole cluster runs `load`, and the others wait.
export async function getOrLoad(client, key, load, ttlMs, tags = []) {
  let cached, fill;
  for (;;) {
    // Polls, because WAIT would block the shared connection, and with it the caller that is loading.
    [cached, fill] = await call(client, 'CACHE.GET', key, 'FILL', LEASE_MS);
    if (cached !== null) return JSON.parse(cached);
    if (fill === 0) return null; // Another client has recorded with CACHE.ABSENT that there is no such value.
    if (fill !== null) break;
    await sleep(POLL_MS);
  }
  try {
    const value = (await load()) ?? null;
    // Stores nothing if the key was written or deleted, or one of the tags was invalidated, during the load.
    const tagArguments = tags.length ? ['TAGS', tags.length, ...tags] : [];
    await call(client, 'CACHE.SET', key, JSON.stringify(value), 'PX', ttlMs, 'FILL', fill, ...tagArguments);
    return value;
  } catch (error) {
    await call(client, 'DEL', key); // Revokes the fill lease, so that the next caller need not wait for it to expire.
    throw error;
  }
}

// Removes every value that has one of these tags.
export const invalidate = (client, ...tags) => call(client, 'CACHE.INVALIDATE', 'TAG', ...tags);

// Returns the lock, or null if it has another owner.
export async function acquire(client, name, ttlMs) {
  const owner = randomUUID();
  const fence = await call(client, 'LOCK.ACQUIRE', name, owner, ttlMs);
  return fence === null ? null : { name, owner, fence };
}

export const release = (client, lock) => call(client, 'LOCK.RELEASE', lock.name, lock.owner);

// Sets the key and returns true, unless the lock has expired or has a new owner.
export async function fencedSet(client, lock, key, value) {
  return (await call(client, 'EVAL', FENCED_SET, 2, `lock:${lock.name}`, key, lock.fence, value)) === 1;
}
