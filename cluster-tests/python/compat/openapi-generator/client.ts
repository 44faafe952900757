// Uses the client that test_openapi_generator.py has generated. The argument is the URL of a node.

import { Configuration, EntriesApi, GroupsApi, ProblemFromJSON, ResponseError } from './quorate';
import type { KeyOperation, PatchBody } from './quorate';

declare const process: { argv: string[] };

function expect<T>(actual: T, expected: T) {
  const [left, right] = [JSON.stringify(actual), JSON.stringify(expected)];
  if (left !== right) throw new Error(`expected ${right}, got ${left}`);
}

const configuration = new Configuration({ basePath: process.argv[2] });
const entries = new EntriesApi(configuration);
const ns = 'default';

async function batch(...operations: KeyOperation[]) {
  return (await entries.batch({ batchBody: { operations } })).results;
}

async function batchKeepsConditionsAndTtls() {
  const key = 'typescript/batch';
  const set = (value: string): KeyOperation => ({ op: 'set', key, value, ifAbsent: true, ttlMs: 60_000 });
  const results = await batch(set('1'), set('2'));
  expect(results.map((result) => [result.status, result.expiresInMs]), [[201, 60_000], [412, undefined]]);

  const ifVersion = results[0].version + 1000;
  const refused = await batch(
    { op: 'set', key, value: '3', ifVersion },
    { op: 'incr', key, by: 2, ifVersion },
    { op: 'append', key, value: '0', ifVersion },
    { op: 'touch', key, ttlMs: 1, ifVersion },
    { op: 'persist', key, ifVersion },
    { op: 'delete', key, ifVersion },
  );
  expect(refused.map((result) => result.status), Array(6).fill(412));
  expect((await batch({ op: 'get', key }))[0].value, '1');
}

async function transactionKeepsTheFieldsOfBothBranches() {
  const key = 'typescript/txn';
  const txnBody = {
    compare: [{ key, present: false }],
    then: [{ op: 'incr', key, init: 0, by: 5, ttlMs: 60_000 } as const],
    _else: [{ op: 'touch', key, ttlMs: 90_000 } as const],
  };

  const [created] = (await entries.txn({ txnBody })).results;
  expect([created.value, created.expiresInMs], [5, 60_000]);
  expect((await entries.txn({ txnBody })).results[0].expiresInMs, 90_000);
}

async function patchKeepsItsFields() {
  const key = 'typescript/patch';
  const patch = async (patchBody: PatchBody) => (await entries.patchEntry({ ns, key, patchBody }))!;

  const created = await patch({ op: 'incr', init: 0, by: 5, ttlMs: 60_000 });
  expect([created.value, created.expiresInMs], [5, 60_000]);

  await entries.setEntry({ ns, key, setBody: { value: 'a' } });
  expect((await patch({ op: 'append', valueB64: 'YmM=' })).len, 3);
  expect((await patch({ op: 'touch', ttlMs: 90_000 })).expiresInMs, 90_000);
  expect((await patch({ op: 'persist' })).expiresInMs, null);
}

async function putKeepsItsFields() {
  const path = { ns, key: 'typescript/a b' };
  const written = await entries.setEntry({ ...path, setBody: { value: { name: 'Ann' }, ttlMs: 60_000 } });
  const entry = await entries.getEntry(path);
  expect([entry.key, entry.value, written?.expiresInMs], [path.key, { name: 'Ann' }, 60_000]);

  const swap = { ...path, ifMatch: `"${entry.version}"`, setBody: { value: 2 } };
  const swapped = await entries.setEntry(swap);
  const refused: ResponseError = await entries.setEntry(swap).catch((error) => error);
  expect(ProblemFromJSON(await refused.response.json()).currentVersion, swapped?.version);

  const absent = await entries.setEntryRaw({ ...path, setBody: { absent: true, ttlMs: 60_000 } });
  expect(absent.raw.status, 204);
}

async function main() {
  await batchKeepsConditionsAndTtls();
  await transactionKeepsTheFieldsOfBothBranches();
  await patchKeepsItsFields();
  await putKeepsItsFields();
  expect((await new GroupsApi(configuration).listVoters({ group: 1 })).voters, [1]);
}

main();
