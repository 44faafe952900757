// Failover and outcomes of the HTTP client, against servers whose responses each test scripts.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import test from "node:test";
import { rootCertificates } from "node:tls";
import { inspect, promisify } from "node:util";
import { CacheUnavailable, Client, ProblemError, QuorateError, TimeoutError } from "quorate";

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
  const node = { requests: [], connections: 0, probes: 0, timeMs: CLUSTER_TIME_MS };
  const server = createServer((request, response) => {
    response.setHeader("X-Quorate-Cluster-Time-Ms", node.timeMs);
    if (request.url === "/readyz") {
      node.probes++;
      return response.end("ok");
    }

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

test("every form of an outage is a CacheUnavailable, and no other error is", async (t) => {
  const limited = await serve(t, refusal(429, "rate-limited", { "Retry-After": "60" }));
  const failureAt = (node, timeoutMs) => connect(t, [node], { timeoutMs }).increment("n").catch((error) => error);

  const unreachable = await failureAt({ url: "127.0.0.1:1" }, 100);
  const timeout = await failureAt(await serve(t, silent), 1000);
  const transient = await failureAt(limited);
  const lock = await connect(t, [limited]).withLock("l", { waitMs: 0 }, assert.fail).catch((error) => error);
  for (const error of [unreachable, timeout, transient, lock]) {
    assert.ok(error instanceof CacheUnavailable && error instanceof QuorateError && error.outcome, inspect(error));
  }
  assert.ok(transient instanceof ProblemError && !(transient instanceof TimeoutError));

  for (const step of [refusal(403, "forbidden"), refusal(502, "origin-failed")]) {
    assert.ok(!((await failureAt(await serve(t, step))) instanceof CacheUnavailable));
  }
});

test("Retry-After delays one endpoint after a 503, and all after a 429", async (t) => {
  const [later, healthy] = [{ "Retry-After": "60" }, await serve(t, COUNTED)];
  assert.equal(await connect(t, [await serve(t, refusal(503, "no-leader", later)), healthy]).increment("n"), 1n);

  const limited = connect(t, [await serve(t, refusal(429, "rate-limited", later)), healthy]);
  await assert.rejects(limited.increment("n"), { type: "rate-limited", retryAfterMs: 60_000 });
  assert.equal(healthy.requests.length, 1);
});

/** Stops both clocks. The test moves them by changing the result. */
function controlClocks(t) {
  const clocks = { monotonic: 500_000, wall: Date.now() };
  t.mock.method(performance, "now", () => clocks.monotonic);
  t.mock.method(Date, "now", () => clocks.wall);
  return clocks;
}

const validUntil = (node) => Number(node.requests.at(-1).headers["x-quorate-valid-until-ms"]);

test("a write probes first if the estimate of the cluster time is outdated", async (t) => {
  const clocks = controlClocks(t);
  const cases = [
    [60_000, 60_000, false],
    [0, 999, false],
    [60_001, 60_000, true],
    [60_000, 60_001, true],
    [0, 1000, true],
    [0, -1000, true],
    [-1000, 0, true],
    [-60_001, -60_001, true],
  ];

  for (const [monotonicMs, wallMs, isOutdated] of cases) {
    const node = await serve(t, COUNTED);
    const client = connect(t, [node]);
    await client.increment("n");

    clocks.monotonic += monotonicMs;
    clocks.wall += wallMs;
    node.timeMs = 9_000_000;
    await client.increment("n");

    const expected = isOutdated ? [2, 9_007_000] : [1, CLUSTER_TIME_MS + monotonicMs + 7000];
    assert.deepEqual([node.probes, validUntil(node)], expected, `after ${monotonicMs} and ${wallMs} ms`);
  }
});

test("an expired write is unknown and is not started again, and its response replaces the estimate", async (t) => {
  const clocks = controlClocks(t);
  const increment = (client) => client.increment("n").catch((error) => error);
  const batch = async (client) => (await client.batch([{ op: "increment", key: "n" }]))[0].error;
  const cases = [[increment, refusal(410, "request-expired")], [batch, results(problem(410, "request-expired"))]];

  for (const [write, { status, body }] of cases) {
    // The response is so slow that only its refusal makes the client use its time.
    const slow = (response) => {
      clocks.monotonic += 2000;
      clocks.wall += 2000;
      response.writeHead(status, { "X-Quorate-Cluster-Time-Ms": 9_000_000 }).end(JSON.stringify(body));
    };
    const node = await serve(t, slow, COUNTED);
    const client = connect(t, [node]);

    const error = await write(client);
    assert.deepEqual([error.type, error.outcome, node.requests.length], ["request-expired", "unknown", 1]);
    assert.equal(await client.increment("n"), 1n);
    assert.equal(validUntil(node), 9_009_000);
  }
});

test("a client with a CA sends nothing in clear text", async (t) => {
  const [node, ca] = [await serve(t, COUNTED), rootCertificates[0]];
  const client = connect(t, [node], { ca, token: "hunter2", timeoutMs: 200 });
  await assert.rejects(client.get("a"), { name: "ConnectionError" });
  assert.deepEqual([node.requests.length, node.probes], [0, 0]);

  const endpoints = ["https://node1", "http://node2"];
  assert.throws(() => new Client({ endpoints, ca }), { name: "TypeError", message: /node2.*https/ });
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

test("a bundler gets ES modules, because an ES bundle cannot call require", async (t) => {
  const node = await serve(t, COUNTED);
  const script = `
    import { createRequire } from "node:module";
    import { Client } from "quorate";
    const count = await new Client({ endpoints: "${node.url}" }).increment("n");
    console.log(count, Object.keys(createRequire(import.meta.url).cache));`;

  const flags = ["--conditions=module", "--input-type=module", "-e", script];
  const options = { cwd: new URL(".", import.meta.url), timeout: 30_000 };
  assert.equal((await promisify(execFile)(process.execPath, flags, options)).stdout, "1n []\n");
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

/** Returns a step that records the operations of each batch, and responds with the result of `respond`. */
function batches(seen, respond) {
  return async (response) => {
    const { operations } = await json(response.req);
    seen.push(operations);
    const { status, body } = respond(operations);
    response.writeHead(status).end(JSON.stringify(body));
  };
}

const hit = ({ key }, fields) => ({ status: 200, key, value: key, version: 1, ...fields });
const hits = (operations) => results(...operations.map((operation) => hit(operation)));
const names = (count) => Array.from({ length: count }, (_, index) => `k${index}`);
const sizes = (seen) => seen.map(({ length }) => length);

test("many keys are divided by their number and by their bytes", async (t) => {
  const seen = [];
  const client = connect(t, [await serve(t, batches(seen, hits))]);
  assert.deepEqual((await client.getMany(names(2001))).map(({ value }) => value), names(2001));
  await client.setMany(names(3).map((key) => [key, "é".repeat(200_000)]));
  assert.deepEqual(await client.getMany([]), []);
  await assert.rejects(client.setMany([...names(1000).map((key) => [key, 1]), ["last", NaN]]), TypeError);
  assert.deepEqual(sizes(seen), [1000, 1000, 1, 2, 1]);
});

test("many keys are sent again in smaller batches if a request or a response is too large", async (t) => {
  const seen = [];
  const firstOnly = ([first, ...rest]) => results(hit(first), ...rest.map(() => problem(413, "too-large")));
  const node = await serve(t, batches(seen, (list) => (list.length > 2 ? { status: 413 } : firstOnly(list))));
  assert.deepEqual((await connect(t, [node]).getMany(names(4))).map(({ value }) => value), names(4));
  assert.deepEqual(sizes(seen), [4, 2, 1, 2, 1]);

  const refusing = await serve(t, batches([], (list) => results(...list.map(() => problem(413, "too-large")))));
  await assert.rejects(connect(t, [refusing]).getMany(names(3)), { type: "too-large", outcome: undefined });
});

test("a failed write of many keys is not_applied only if every write was", async (t) => {
  const full = problem(507, "quota-exceeded");
  const cases = [
    [2, [results(full, full)], "not_applied"],
    [2, [results(full, hit({}))], "unknown"],
    [2, [results(full, problem(410, "request-expired"))], "unknown"],
    [1001, [batches([], hits), refusal(403, "forbidden")], "unknown"],
  ];

  for (const [count, script, outcome] of cases) {
    await assert.rejects(connect(t, [await serve(t, ...script)]).deleteMany(names(count)), { outcome });
  }
});

test("getOrLoadMany reads its hits in a batch, and a key that another caller has refreshed on its own", async (t) => {
  const batch = results(hit({ key: "a" }), hit({ key: "b" }, { expires_in_ms: 5 }), hit({ key: "c" }));
  const fresh = results({ status: 200, lease: "fresh" });
  const node = await serve(t, batch, fresh, { status: 200, body: hit({ key: "new" }) });
  const values = await connect(t, [node]).getOrLoadMany(["a", "b", "c"], assert.fail, { refreshMs: 10 });

  assert.deepEqual([...values.values()], ["a", "new", "c"]);
  assert.deepEqual(node.requests.map(({ url }) => url.split("?")[0]), ["/v1/batch", "/v1/fills", "/v1/kv/default/b"]);
});

const granted = (operations) => results(...operations.map(() => ({ status: 200, lease: "granted", fill: 7 })));
const missed = (operations) => results(...operations.map(() => problem(404, "miss")));
const loadAll = (keys) => new Map(keys.map((key) => [key, key]));

test("batched fills are repeated after a transient failure, and each keeps its first final result", async (t) => {
  const [stored, ended] = [{ status: 200 }, problem(412, "version-mismatch")];
  const fills = [results(stored, problem(503, "no-leader")), results(ended, stored)];
  const node = await serve(t, batches([], missed), batches([], granted), ...fills, refusal(404, "miss"));
  const client = connect(t, [node]);
  assert.deepEqual(await client.getOrLoadMany(names(2), loadAll), loadAll(names(2)));

  // A fill that counted as rejected would be followed by a release.
  await client.get("k");
  assert.deepEqual(node.requests.slice(3).map(({ url }) => url.split("?")[0]), ["/v1/fills", "/v1/kv/default/k"]);
});

test("batched fills are halved after a 413", async (t) => {
  const seen = [];
  const store = (operations) => (operations.length > 2 ? { status: 413 } : results({ status: 200 }, { status: 200 }));
  const node = await serve(t, batches([], missed), batches([], granted), batches(seen, store));

  assert.deepEqual(await connect(t, [node]).getOrLoadMany(names(4), loadAll), loadAll(names(4)));
  assert.deepEqual(sizes(seen), [4, 2, 2]);
});

test("a refused batch of fills fails the load, and its leases are released", async (t) => {
  const refusals = [refusal(403, "forbidden"), results({ status: 200 }, { status: 200 })];
  const node = await serve(t, batches([], missed), batches([], granted), ...refusals);

  await assert.rejects(connect(t, [node]).getOrLoadMany(names(2), loadAll), { type: "forbidden" });
  assert.deepEqual(node.requests.slice(2).map(({ url }) => url.split("?")[0]), ["/v1/fills", "/v1/fills"]);
});

test("getOrLoadMany fails open only for the keys that are unavailable", async (t) => {
  const node = await serve(t, results(hit({ key: "a" }), problem(503, "no-leader", { retry_after_ms: NEVER_MS })));
  const client = connect(t, [node]);
  await assert.rejects(client.getOrLoadMany(["a", "b"], assert.fail), { name: "CacheUnavailable" });

  const values = await client.getOrLoadMany(["a", "b"], () => ({ b: "loaded" }), { failOpen: true });
  assert.deepEqual([[...values.values()], node.requests.length], [["a", "loaded"], 2]);
});

test("the hook reports every attempt once, and its failure does not affect the call", async (t) => {
  const nodes = [await serve(t, lost), await serve(t, silent), await serve(t, refusal(404, "miss"))];
  const reports = [];
  const onAttempt = (report) => {
    if (reports.push(report) === 1) throw new Error("thrown");
    return Promise.reject(new Error("rejected"));
  };
  assert.equal(await connect(t, nodes, { onAttempt, hedgeDelayMs: 300 }).get("k"), null);

  const [first, second, third] = nodes.map(({ url }) => `http://${url}`);
  assert.ok(reports[2].durationMs >= 300);
  assert.deepEqual(reports.map(({ durationMs, ...rest }) => rest), [
    { endpoint: first, kind: "first", result: "failed" },
    { endpoint: third, kind: "hedge", result: 404 },
    { endpoint: second, kind: "retry", result: "cancelled" },
  ]);
});

test("a token that is rotated between two attempts applies only to the next call", async (t) => {
  let current = "old";
  const rotate = (response) => ((current = "new"), lost(response));
  const node = await serve(t, rotate, refusal(401, "unauthenticated"), COUNTED);
  const token = t.mock.fn(async () => current);
  const client = connect(t, [node], { token });

  await assert.rejects(client.increment("n"), { status: 401, outcome: "unknown" });
  await client.increment("n");
  const sent = node.requests.map(({ headers }) => headers.authorization);
  assert.deepEqual([sent, token.mock.callCount()], [["Bearer old", "Bearer old", "Bearer new"], 2]);
});

test("a call sends nothing if its token function fails or hangs", async (t) => {
  const node = await serve(t, COUNTED);
  for (const token of [assert.fail, () => Promise.reject(new Error("down")), () => "secret\n", () => undefined]) {
    const error = await connect(t, [node], { token }).increment("n").catch((error) => error);
    assert.deepEqual([error.name, error.outcome], ["QuorateError", "not_applied"]);
    assert.doesNotMatch(inspect(error), /secret/);
  }

  const hanging = connect(t, [node], { token: () => new Promise(silent) });
  await assert.rejects(hanging.get("k", { timeoutMs: 1 }), TimeoutError);
  await assert.rejects(hanging.get("k", { signal: AbortSignal.abort() }), { name: "AbortError" });
  assert.equal(node.requests.length, 0);
});

test("an open watch tries again if its token function fails", async (t) => {
  const event = (id) => `event: delete\nid: c${id}\ndata: {"key":"k","version":${id}}\n\n`;
  const node = await serve(t, (response) => response.end(event(1)), (response) => response.write(event(2)));
  const tokens = ["old", undefined, "new"];

  const watch = await connect(t, [node], { token: () => tokens.shift() }).watch();
  assert.deepEqual([(await watch.next()).value.version, (await watch.next()).value.version], [1n, 2n]);
  assert.deepEqual(node.requests.map(({ headers }) => headers.authorization), ["Bearer old", "Bearer new"]);
});

const GRANTED = { status: 200, body: { fence: 7 } };
const released = (wasHeld) => ({ status: 200, body: { released: wasHeld } });
const methods = (node) => node.requests.map(({ method }) => method);

test("await using releases a lock, and then closes its client", async (t) => {
  const node = await serve(t, GRANTED, COUNTED, released(true));
  const client = connect(t, [node]);
  {
    await using scoped = client;
    await using lock = await scoped.lock("l");
    assert.deepEqual([lock.fence, await lock.increment("n")], [7n, 1n]);
  }

  assert.equal(node.requests[1].headers["x-quorate-fence"], "l=7");
  assert.deepEqual(methods(node).slice(1), ["PATCH", "DELETE"]);
  await assert.rejects(client.get("k"), { name: "AbortError" });
});

test("a block that throws releases its lock, and keeps its error", async (t) => {
  const node = await serve(t, GRANTED, released(true));
  const failure = new Error("the work has failed");
  const work = async () => {
    await using lock = await connect(t, [node]).lock("l");
    throw failure;
  };

  await assert.rejects(work, (error) => error === failure);
  assert.equal(methods(node).at(-1), "DELETE");
});

test("the end of a block reports a lost lock, beside any error of the block", async (t) => {
  const work = async (body) => {
    await using lock = await connect(t, [await serve(t, GRANTED, released(false))]).lock("l");
    body();
  };
  await assert.rejects(work(silent), { name: "LockLost", message: /gone before its release/ });

  const { name, error, suppressed } = await work(assert.fail).catch((both) => both);
  assert.deepEqual([name, error.name, suppressed.name], ["SuppressedError", "LockLost", "AssertionError"]);
});

test("a lock that is disposed of twice is released once", async (t) => {
  const node = await serve(t, GRANTED, released(true), released(false));
  {
    await using lock = await connect(t, [node]).lock("l");
    await lock[Symbol.asyncDispose]();
  }
  assert.equal(node.requests.length, 2);
});

test("the end of a client's block ends its calls at once, and waits for the release of its wait", async (t) => {
  const [attempt, release] = [Promise.withResolvers(), Promise.withResolvers()];
  const node = await serve(t, attempt.resolve, release.resolve);
  const client = connect(t, [node]);
  const wait = assert.rejects(client.lock("l"), { name: "AbortError" });
  await attempt.promise;

  const events = [];
  const disposal = client[Symbol.asyncDispose]().then(() => events.push("closed"));
  await assert.rejects(client.get("k"), { name: "AbortError" });
  const response = await release.promise;
  events.push("released");
  response.end(JSON.stringify({ released: false }));

  await Promise.all([wait, disposal]);
  assert.deepEqual([events, methods(node)], [["released", "closed"], ["PUT", "DELETE"]]);
});

test("every write of one key takes the lock of another namespace, and a batch takes none", async (t) => {
  const written = { status: 200, body: { version: 1, released: true } };
  const node = await serve(t, GRANTED, written);
  const client = connect(t, [node]);
  await using lock = await connect(t, [node], { namespace: "a b" }).lock("l");

  await client.compareAndSwap("k", 1n, 2, { lock });
  await client.touch("k", 1000, { lock });
  const fences = node.requests.map(({ headers }) => [headers["x-quorate-fence"], headers["x-quorate-fence-namespace"]]);
  assert.deepEqual(fences.slice(1), [["l=7", "a%20b"], ["l=7", "a%20b"]]);

  await assert.rejects(client.set("k", 1, { lock: { fence: 7n } }), TypeError);
  await assert.rejects(client.set("k", 1, { lock: null }), TypeError);
  await assert.rejects(client.setMany([["k", 1]], { lock }), TypeError);
  await assert.rejects(client.batch([{ op: "set", key: "k", value: 1, lock }]), TypeError);
  await assert.rejects(client.lock("l", { label: "\ud800" }), TypeError);
  assert.equal(node.requests.length, 3);
});

test("a read sends its consistency and its own timeout", async (t) => {
  const node = await serve(t, refusal(404, "miss"), results(problem(404, "miss")));
  const client = connect(t, [node]);
  const options = { consistency: "local", timeoutMs: 10_000 };
  await client.get("k", options);
  await client.getMany(["k"], options);
  await client.batch([{ op: "get", key: "k" }], options);

  await assert.rejects(client.get("k", { consistency: "stale" }), TypeError);
  const queries = node.requests.map(({ url }) => url.split("?")[1]);
  assert.deepEqual(queries, Array(3).fill("timeout=8000ms&consistency=local"));
});
