// Client for Redis commands over HTTP. An argument is text, a number or bytes, and bytes round-trip exactly.

import { conflict, get, namespaceSegment, Problem, sendJson } from './api.js';
import { decodeBase64, encodeBase64, utf8 } from './value.js';

/** @typedef {(string | number | Uint8Array)[]} Command The name and the arguments of a command, without its key. */
/** @typedef {{ check: Command, expected: unknown, conflict: string }} Condition The reply that `check` must have. */

/** Why a write to a key that no longer exists is refused. */
export const GONE = 'The key has been deleted, or has expired.';

function encode(argument) {
  return argument instanceof Uint8Array ? utf8(argument) ?? { value_b64: encodeBase64(argument) } : String(argument);
}

/** The bytes of a string in a reply. */
export function replyBytes(reply) {
  return typeof reply === 'string' ? new TextEncoder().encode(reply) : decodeBase64(reply.value_b64);
}

/** The database number of a namespace that is given by name or by number. */
export async function database(namespace) {
  if (namespace === 'default') return 0;
  if (/^(0|[1-9]\d*)$/.test(namespace)) return Number(namespace);
  try {
    return (await get(`/v1/namespaces/${namespaceSegment(namespace)}`)).db;
  } catch (problem) {
    if (problem.status === 403) problem.detail = 'Looking up a namespace by name needs the admin permission. Enter its database number.';
    throw problem;
  }
}

/** Returns the result of a reply, or throws its error. */
export function result(reply) {
  if (reply.error === undefined) return reply.result;
  // The response has no error status, so `NOPERM` gets the one that it has in the rest of the API. An `UNKNOWN` error
  // means that the write may have been applied.
  if (reply.error.startsWith('NOPERM ')) throw new Problem(403, { title: 'Your token may not do this', detail: reply.error });
  throw new Problem(0, { title: 'The command failed', detail: reply.error, outcome: reply.error.startsWith('UNKNOWN ') ? 'unknown' : null });
}

function send(path, commands) {
  return sendJson('POST', path, commands.map((command) => command.map(encode)));
}

/** Executes read-only commands. Returns `{ result }` or `{ error }` for each. */
export async function readAll(db, commands) {
  // A request starts in database 0, and a token that may read need not have the permission for SELECT.
  if (db === 0) return send('/v1/redis/pipeline', commands).catch(withoutOutcome);

  // The server refuses a SELECT that no command follows.
  const following = commands.length ? commands : [['PING']];
  const [selected, ...replies] = await send('/v1/redis/pipeline', [['SELECT', db], ...following]).catch(withoutOutcome);
  result(selected);
  return replies.slice(0, commands.length);
}

/** Rethrows the failure of a read that was sent with `POST`, which cannot have changed anything. */
export function withoutOutcome(problem) {
  throw Object.assign(problem, { outcome: null });
}

/** Executes any command and returns its result. */
export async function execute(db, command) {
  if (db === 0) return result((await send('/v1/redis/pipeline', [command]))[0]);
  // After a failed SELECT, the command would run in database 0. A SELECT without permission aborts the transaction, but
  // one with a number that is out of range does not, so the number is tested in a separate request first.
  await readAll(db, []);
  return (await send('/v1/redis/multi-exec', [['SELECT', db], command])).map(result)[1];
}

/**
 * Atomically executes `commands` on a key if all conditions hold, and otherwise throws the `conflict` of the first that
 * does not. All data is passed as arguments, never as script text.
 * @param {number} db
 * @param {Uint8Array} key
 * @param {Condition[]} conditions
 * @param {Command[]} commands
 * @returns {Promise<void>}
 */
export async function executeIf(db, key, conditions, commands) {
  const values = [];
  const argument = (value) => `ARGV[${values.push(value)}]`;
  const call = ([name, ...rest]) => `redis.call(${[argument(name), 'KEYS[1]', ...rest.map(argument)].join(', ')})`;

  const tests = conditions.map(({ check, expected }, at) => {
    // An `expected` of null stands for a nil reply, which Lua sees as false.
    const differs = expected === null ? 'found' : `not found or tostring(found) ~= ${argument(expected)}`;
    return `local found = ${call(check)} if ${differs} then return ${at} end`;
  });

  const failed = await execute(db, ['EVAL', [...tests, ...commands.map(call)].join(' '), 1, key, ...values]);
  if (failed !== null) throw conflict(conditions[failed].conflict);
}

/**
 * Changes a collection, but never creates it, because it would lack the TTL with which it has expired. A change without
 * a `check` is one command, which replies 0 or nil if it finds nothing to change, and needs no permission for scripts.
 * @param {number} db
 * @param {Uint8Array} key
 * @param {{ check?: Command, expected?: unknown, conflict: string, commands: Command[] }} change
 * @returns {Promise<void>}
 */
export async function changeExisting(db, key, { commands, ...condition }) {
  if (condition.check) return executeIf(db, key, [{ check: ['EXISTS'], expected: 1, conflict: GONE }, condition], commands);

  const [[name, ...rest]] = commands;
  if (!await execute(db, [name, key, ...rest])) throw conflict(condition.conflict);
}
