// Uses the types that test_generated_clients.py has generated. The argument is the URL of a node.

import createClient from 'openapi-fetch';
import type { paths } from './schema.mjs';

declare const process: { argv: string[] };

function expect<T>(actual: T, expected: T) {
  const [left, right] = [JSON.stringify(actual), JSON.stringify(expected)];
  if (left !== right) throw new Error(`expected ${right}, got ${left}`);
}

const client = createClient<paths>({ baseUrl: process.argv[2] });
const KV = '/v1/kv/{ns}/{key}';
const path = { ns: 'default', key: 'typescript/a b' };

const written = await client.PUT(KV, { params: { path }, body: { value: { name: 'Ann' }, ttl_ms: 60_000 } });
const entry = await client.GET(KV, { params: { path } });
expect([entry.data?.key, entry.data?.value, entry.data?.version], [path.key, { name: 'Ann' }, written.data?.version]);

const swap = { params: { path, header: { 'If-Match': `"${entry.data?.version}"` } }, body: { value: 2 } };
const swapped = await client.PUT(KV, swap);
const refused = await client.PUT(KV, swap);
expect([refused.error?.type, refused.error?.current_version], ['/problems/version-mismatch', swapped.data?.version]);

const done = await client.POST('/v1/txn', {
  body: {
    compare: [{ key: path.key, version: swapped.data?.version }],
    then: [{ op: 'set', key: 'typescript', value: 3 }, { op: 'get', key: path.key }],
  },
});
expect([done.data?.succeeded, done.data?.results.map((result) => result.status)], [true, [201, 200]]);

expect((await client.DELETE(KV, { params: { path } })).data?.deleted, true);
expect((await client.GET(KV, { params: { path } })).error?.type, '/problems/miss');
expect((await client.GET('/v1/cluster/groups/{group}/voters', { params: { path: { group: 1 } } })).data?.voters, [1]);
