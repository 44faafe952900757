// Client for the HTTP API of the node that served this page. A call returns a response or throws a `Problem`. Nothing
// is retried here: whether a retry is safe depends on the outcome, which the caller displays.

import { authorization, tokenGeneration } from './token.js';

// Callers give the server less time (`timeout=6s`), so that its own error arrives first.
const TIMEOUT_MS = 8000;
const WRITES = ['PUT', 'POST', 'PATCH', 'DELETE'];
// The server accepts the path of the empty key only with a header that confirms the key.
const EMPTY_KEY_PATH = /^\/v1\/(kv|raw)\/[^/?]+\/(\?|$)/;

/**
 * A failed call, as RFC 9457 problem details. `status` is 0 if no response arrived. `generation` identifies the token
 * that a rejected call was sent with.
 */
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

/** Sends a request and returns `{ status, headers, body }`. `read` decodes the response body. */
export async function call(method, path, { headers = {}, body, read = readJson, timeoutMs = TIMEOUT_MS } = {}) {
  const generation = tokenGeneration();
  const key = EMPTY_KEY_PATH.test(path) ? { 'X-Quorate-Key': '' } : {};
  const response = await send(method, path, {
    method, body, headers: { ...authorization(), ...key, ...headers }, signal: AbortSignal.timeout(timeoutMs),
    cache: 'no-store', credentials: 'omit', redirect: 'error',
  });
  if (!response.ok) throw Object.assign(await responseProblem(response), { generation });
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

/** Yields the text of a streaming response as it arrives. */
export async function* openText(path, signal) {
  const generation = tokenGeneration();
  const options = { headers: authorization(), signal, cache: 'no-store', credentials: 'omit', redirect: 'error' };
  const response = await send('GET', path, options);
  if (!response.ok) throw Object.assign(await responseProblem(response), { generation });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) yield chunk.value;
}

/** Reads a response body as bytes. */
export async function readBytes(response) {
  return new Uint8Array(await response.arrayBuffer());
}

/** The body of a `GET`. */
export async function get(path, options) {
  return (await call('GET', path, options)).body;
}

/** Sends JSON and returns the response body. */
export async function sendJson(method, path, value) {
  const headers = { 'Content-Type': 'application/json' };
  // Long enough for the server's own timeout on group changes.
  return (await call(method, path, { headers, body: JSON.stringify(value), timeoutMs: 35_000 })).body;
}
