// Client for the HTTP API of the node that served this page. A call returns a response or throws a `Problem`. Nothing
// is retried here: whether a retry is safe depends on the outcome, which the caller displays.

import { authorization, sessionSignal } from './token.js';

// Callers give the server less time (`timeout=6s`), so that its own error arrives first.
const TIMEOUT_MS = 8000;
const WRITES = ['PUT', 'POST', 'PATCH', 'DELETE'];
// The server accepts the path of the empty key only with a header that confirms the key.
const EMPTY_KEY_PATH = /^\/v1\/(kv|raw)\/[^/?]+\/(\?|$)/;

/** A failed call, as RFC 9457 problem details. `status` is 0 if no response arrived. */
export class Problem extends Error {
  constructor(status, body) {
    super(body.title);
    // `outcome` says whether a failed write took effect: `not_applied`, or `unknown` if it may have.
    Object.assign(this, { status, title: body.title, detail: body.detail ?? '', outcome: body.outcome ?? null });
    this.name = String(body.type ?? '').split('/').at(-1);
    this.requestId = body.request_id ?? '';
    this.retryAfterMs = body.retry_after_ms ?? null;
  }
}

/** The problem of an input that is not sent. */
export function invalid(detail) {
  return new Problem(0, { title: 'This cannot be sent', detail });
}

/** The problem of a write that is not made, because its target is not as the user saw it. */
export function conflict(detail) {
  return new Problem(412, { title: 'Precondition failed', detail, outcome: 'not_applied' });
}

/** A namespace's name as a segment of a path. Throws for the names with which the path would be another one. */
export function namespaceSegment(name) {
  if (name.trim() === '') throw invalid('The name of the namespace is blank. Enter a name or a database number.');
  if (name === '.' || name === '..') throw invalid(`No browser can address the namespace “${name}”.`);
  return encodeURIComponent(name);
}

/**
 * Sends a request and returns `{ status, headers, body }`. `read` decodes the response body. If the token changes
 * meanwhile, the call never returns, so that the next user cannot see its result.
 */
export function call(method, path, options = {}) {
  const session = sessionSignal();
  return exchange(method, path, options).finally(() => session.aborted && new Promise(() => {}));
}

async function exchange(method, path, { headers = {}, body, read = readJson, timeoutMs = TIMEOUT_MS }) {
  const key = EMPTY_KEY_PATH.test(path) ? { 'X-Quorate-Key': '' } : {};
  const response = await send(method, path, {
    method, body, headers: { ...authorization(), ...key, ...headers }, signal: AbortSignal.timeout(timeoutMs),
    cache: 'no-store', credentials: 'omit', redirect: 'error',
  });
  if (!response.ok) throw await responseProblem(response);
  try {
    return { status: response.status, headers: response.headers, body: await read(response) };
  } catch (error) {
    throw networkProblem(method, error);
  }
}

async function send(method, path, options) {
  try {
    // A proxy may serve the API and the console under a path prefix.
    return await fetch(new URL(`..${path}`, import.meta.url), options);
  } catch (error) {
    throw networkProblem(method, error);
  }
}

// If the response to a write is lost, the write may still have been applied.
function networkProblem(method, error) {
  const timedOut = error.name === 'TimeoutError';
  const title = timedOut ? 'Request timed out' : 'This node is unreachable';
  const outcome = WRITES.includes(method) ? 'unknown' : null;
  return new Problem(0, { title, detail: 'The connection to the node failed or took too long.', outcome });
}

async function responseProblem(response) {
  const body = await response.json().catch(() => ({}));
  return new Problem(response.status, { title: `The node responded with status ${response.status}`, detail: body.error, ...body });
}

// JSON reviver: keeps the source text of numbers that JavaScript would round, if the browser supports it.
export function preserveNumbers(_name, value, context) {
  const inexact = typeof value === 'number' && context && String(value) !== context.source;
  return inexact && JSON.rawJSON ? JSON.rawJSON(context.source) : value;
}

async function readJson(response) {
  return JSON.parse(await response.text(), preserveNumbers);
}

/** Yields '' once the node has accepted the request, and then the text of the streaming response as it arrives. */
export async function* openText(path, signal) {
  const options = { headers: authorization(), signal, cache: 'no-store', credentials: 'omit', redirect: 'error' };
  const response = await send('GET', path, options);
  if (!response.ok) throw await responseProblem(response);
  yield '';
  try {
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) yield chunk.value;
  } catch (error) {
    throw networkProblem('GET', error);
  }
}

/** Reads a response body as bytes. */
export async function readBytes(response) {
  return new Uint8Array(await response.arrayBuffer());
}

/** The body of a `GET`. */
export async function get(path, options) {
  return (await call('GET', path, options)).body;
}

/** The body of a `GET`, or null if the response is 404. */
export async function find(path) {
  try {
    return await get(path);
  } catch (problem) {
    if (problem.status === 404) return null;
    throw problem;
  }
}

/** Sends JSON and returns the response body. */
export async function sendJson(method, path, value) {
  const headers = { 'Content-Type': 'application/json' };
  // Long enough for the server's own timeout on group changes.
  return (await call(method, path, { headers, body: JSON.stringify(value), timeoutMs: 35_000 })).body;
}
