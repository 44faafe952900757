// Tests docs/examples/quorate-cache.mjs. The arguments are the Redis ports of the nodes.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { createClient } from 'redis';
import { acquire, fencedSet, getOrLoad, invalidate, release } from './quorate-cache.mjs';

const CALLERS = 30, TTL_MS = 600_000;
const connect = (port) => createClient({ url: `redis://127.0.0.1:${port}/2` }).connect();
const clients = await Promise.all(process.argv.slice(2).map(connect));
const [client, other] = clients;
after(() => Promise.all(clients.map((each) => each.close())));

test('concurrent callers load once', async () => {
  let loads = 0;
  const load = async () => {
    loads += 1;
    await sleep(300); // A slow database.
    return { name: 'Ann' };
  };
  const call = (_, number) => getOrLoad(clients[number % clients.length], 'user', load, TTL_MS);
  assert.deepEqual(await Promise.all(Array.from({ length: CALLERS }, call)), Array(CALLERS).fill({ name: 'Ann' }));
  assert.equal(loads, 1);
});

test('a failed load gives up its lease', async () => {
  await assert.rejects(getOrLoad(client, 'failing', () => Promise.reject(new Error('down')), TTL_MS), /down/);
  assert.ok((await client.sendCommand(['CACHE.GET', 'failing', 'FILL', '1000']))[1]);
});

test('invalidation removes only tagged values', async () => {
  const read = (value) => Promise.all(['a', 'b'].map((tag) => getOrLoad(client, `page:${tag}`, () => value, TTL_MS, [tag])));
  await read('old');
  await invalidate(other, 'a');
  assert.deepEqual(await read('new'), ['new', 'old']);
});

test('a value that is invalidated during its load is not cached', async () => {
  await getOrLoad(client, 'racing', () => invalidate(other, 'c'), TTL_MS, ['c']);
  assert.equal(await client.exists('racing'), 0);
});

test('a stale owner cannot write', async () => {
  const stale = await acquire(client, 'job', TTL_MS);
  assert.equal(await acquire(other, 'job', TTL_MS), null);
  assert.equal(await fencedSet(client, stale, 'report', 'first'), true);
  await client.pExpire('lock:job', 1); // The owner pauses until its lock expires.
  let current;
  while (!(current = await acquire(other, 'job', TTL_MS))) await sleep(10);
  assert.ok(current.fence > stale.fence);
  assert.equal(await fencedSet(other, current, 'report', 'second'), true);
  assert.equal(await fencedSet(client, stale, 'report', 'late'), false);
  await release(client, current);
  assert.equal(await fencedSet(client, current, 'report', 'released'), false);
  assert.equal(await client.get('report'), 'second');
});
