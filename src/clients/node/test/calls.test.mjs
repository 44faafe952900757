// Failover and outcomes of the HTTP client, against servers whose responses each test scripts.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import test from "node:test";
import { inspect, promisify } from "node:util";
import { Client } from "quorate";

const CLUSTER_TIME_MS = 1_000_000;
const COUNTED = { status: 200, body: { value: 1 } };
/** Longer than any test, so that only the tests of hedging hedge. */
const NEVER_MS = 600_000;

const silent = () => {};
const lost = (response) => response.destroy();
const problem = (status, type, fields) => ({ status, type: `/problems/${type}`, outcome: "not_applied", ...fields });
const refusal = (status, type, headers) => ({ status, headers, body: problem(status, type) });
const results = (...list) => ({ status: 200, body: { results: list } });

/** Starts a server that takes one step of the script for each request other than a probe, and repeats the last. */
async function serve(t, ...script) {
  const node = { requests: [], connections: 0 };
  const server = createServer((request, response) => {
    response.setHeader("X-Quorate-Cluster-Time-Ms", CLUSTER_TIME_MS);
    if (request.url === "/readyz") return response.end("ok");

    const step = script[node.requests.push(request) - 1] ?? script.at(-1);
    if (typeof step === "function") step(response);
    else response.writeHead(step.status, step.headers).end(JSON.stringify(step.body));
  });

  server.keepAliveTimeout = NEVER_MS;
  await once(server.on("connection", () => node.connections++).listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return Object.assign(node, { url: `127.0.0.1:${server.address().port}` });
}

function connect(t, nodes, options) {
  const client = new Client({ endpoints: nodes.map(({ url }) => url), hedgeDelayMs: NEVER_MS, ...options });
  t.after(() => client.close());
  return client;
}

const identity = ({ url, headers }) => [url, headers["idempotency-key"], headers["x-quorate-valid-until-ms"]];

test("a hedge repeats the request at another node, and later calls avoid the silent one", async (t) => {
  const [paused, healthy] = [await serve(t, silent), await serve(t, COUNTED)];
  const client = connect(t, [paused, healthy], { hedgeDelayMs: 300 });
  assert.deepEqual([await client.increment("n"), await client.increment("n")], [1n, 1n]);

  assert.deepEqual([paused.requests.length, healthy.requests.length, healthy.connections], [1, 2, 1]);
  assert.deepEqual(identity(healthy.requests[0]), identity(paused.requests[0]));
  assert.notEqual(identity(healthy.requests[1])[1], identity(healthy.requests[0])[1]);
});

test("a write is not_applied only if every attempt is, or if a stored response settles it", async (t) => {
  const full = refusal(507, "quota-exceeded");
  const cases = [
    [[refusal(503, "no-leader"), full], "not_applied"],
    [[{ status: 413 }], "not_applied"],
    [[lost, full], "unknown"],
    [[{ status: 502 }, full], "unknown"],
    [[{ status: 200, body: {} }, full], "unknown"],
    [[lost, refusal(422, "not-a-number", { "X-Quorate-Stored": "true" })], "not_applied"],
  ];

  for (const [script, outcome] of cases) {
    const node = await serve(t, ...script);
    await assert.rejects(connect(t, [node]).increment("n"), { name: "ProblemError", outcome });
    assert.equal(node.requests.length, script.length);
  }
});

test("a call without a response fails as a timeout, an abort or a connection error", async (t) => {
  const client = connect(t, [await serve(t, silent)]);
  await assert.rejects(client.increment("n", { timeoutMs: 1000 }), { name: "TimeoutError", outcome: "unknown" });

  const controller = new AbortController();
  const aborting = connect(t, [await serve(t, () => controller.abort())]);
  const aborted = aborting.increment("n", { signal: controller.signal });
  await assert.rejects(aborted, { name: "AbortError", outcome: "unknown" });

  const unreachable = connect(t, [{ url: "127.0.0.1:1" }], { timeoutMs: 200 });
  await assert.rejects(unreachable.increment("n"), { name: "ConnectionError", outcome: "not_applied" });
});

test("Retry-After delays one endpoint after a 503, and all after a 429", async (t) => {
  const [later, healthy] = [{ "Retry-After": "60" }, await serve(t, COUNTED)];
  assert.equal(await connect(t, [await serve(t, refusal(503, "no-leader", later)), healthy]).increment("n"), 1n);

  const limited = connect(t, [await serve(t, refusal(429, "rate-limited", later)), healthy]);
  await assert.rejects(limited.increment("n"), { type: "rate-limited", retryAfterMs: 60_000 });
  assert.equal(healthy.requests.length, 1);
});

test("a write that had expired before it was sent starts again with a new key and time", async (t) => {
  const node = await serve(t, refusal(410, "request-expired", { "X-Quorate-Cluster-Time-Ms": 9_000_000 }), COUNTED);
  assert.equal(await connect(t, [node]).increment("n"), 1n);

  const [[, firstKey, firstTime], [, secondKey, secondTime]] = node.requests.map(identity);
  assert.notEqual(secondKey, firstKey);
  assert.ok(firstTime <= CLUSTER_TIME_MS + 7001 && secondTime > 9_000_000, `${firstTime} and ${secondTime}`);
});

test("a batch keeps settled results, and reports the outcome of each write over all attempts", async (t) => {
  const [full, busy] = [problem(507, "quota-exceeded"), problem(503, "no-leader")];
  const first = results({ status: 200, value: 7, stored: true }, problem(504, "timeout", { outcome: "unknown" }), busy);
  const node = await serve(t, first, results(busy, full, full));

  const batch = await connect(t, [node]).batch(["a", "b", "c"].map((key) => ({ op: "increment", key })));
  assert.deepEqual(batch.map(({ value, error }) => value ?? error.outcome), [7n, "unknown", "not_applied"]);
  assert.equal(node.requests.length, 2);
});

test("a change of voters is not repeated after a lost response, but an invalidation is", async (t) => {
  const admin = await serve(t, lost);
  await assert.rejects(connect(t, [admin]).addVoter(1, 4), { outcome: "unknown" });
  assert.equal(admin.requests.length, 1);

  await connect(t, [await serve(t, lost, { status: 200, body: { invalidated: true } })]).invalidate("tag");
});

test("a watch resumes from its cursor, and discards half an event", async (t) => {
  const event = (id) => `event: delete\nid: c${id}\ndata: {"key":"k","version":${id}}\n\n`;
  const broken = await serve(t, (response) => response.end(event(1) + event(2).slice(0, -1)));
  const healthy = await serve(t, (response) => response.write(event(2)));

  const versions = [];
  for await (const { version } of await connect(t, [broken, healthy]).watch()) if (versions.push(version) === 2) break;
  assert.deepEqual(versions, [1n, 2n]);
  assert.equal(healthy.requests[0].headers["last-event-id"], "c1");
});

test("the token is sent, but never shown", async (t) => {
  const node = await serve(t, { status: 400, body: { detail: "Bearer hunter2" } });
  const client = connect(t, [node], { token: "hunter2" });
  const error = await client.get("a").catch((error) => error);

  assert.deepEqual([node.requests[0].headers.authorization, error.status], ["Bearer hunter2", 400]);
  assert.doesNotMatch(inspect([client, error], { depth: null, showHidden: true }) + JSON.stringify(client), /hunter2/);
});

test("a CommonJS program loads no Redis library, and exits without closing its client", async (t) => {
  const node = await serve(t, COUNTED);
  const script = `
    const { Client } = require("quorate");
    new Client({ endpoints: "${node.url}" }).increment("n").then((count) => setImmediate(() => {
      const libraries = Object.keys(require.cache).filter((path) => /node_modules.(@|io)?redis/.test(path));
      console.log(count, libraries, process.getActiveResourcesInfo().filter((type) => /TCP|Timeout/.test(type)));
    }));`;

  const options = { cwd: new URL(".", import.meta.url), timeout: 30_000 };
  const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=commonjs", "-e", script], options);
  assert.equal(stdout, "1n [] []\n");
});
