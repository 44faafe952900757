import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import test from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { clients, unique } from "./support.mjs";

for (const name of Object.keys(clients)) {
  test(`${name}: the process exits after its client is closed, even with a hung loader`, async () => {
    const script = `
      import { Cache } from "quorate";
      import { clients, observeDuplicates, startLoad, unique } from "./support.mjs";
      let close;
      const client = await clients["${name}"]({ after: (callback) => (close = callback) });
      const { blocked } = observeDuplicates(client);
      const [cache, key] = [new Cache(client, { timeoutMs: 600_000, waitMs: 600_000 }), unique()];
      const finish = await startLoad(new Cache(client), key);
      const waiting = Promise.all([cache.getOrLoad(key, () => 0), cache.getOrLoad(key, () => 0)]);
      await blocked;
      await finish(1);
      await cache.withLock(unique(), { ttlMs: 600_000 }, () => {});
      await startLoad(cache, unique());
      console.log(String(await waiting));
      close();`;
    const options = { cwd: new URL(".", import.meta.url), timeout: 30_000 };
    const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", script], options);
    assert.equal(stdout, "1,1\n");
  });
}

test("the Express example queries once for a burst, and serves the new row after an update", async (t) => {
  const example = fileURLToPath(new URL("../examples/express.mjs", import.meta.url));
  const options = { env: { ...process.env, PORT: "0" }, stdio: ["ignore", "pipe", "inherit"] };
  const service = spawn(process.execPath, [example], options);
  t.after(() => service.kill());
  const [line] = await once(createInterface({ input: service.stdout }), "line");
  const base = line.split(" ").at(-1);
  const user = `${base}/users/${unique()}`;
  const get = async (url) => (await fetch(url)).json();
  const headers = { "content-type": "application/json" };
  const put = (name) => fetch(user, { method: "PUT", headers, body: JSON.stringify({ name }) });

  assert.equal((await fetch(user)).status, 404);
  assert.equal((await put("Ann")).status, 204);
  assert.deepEqual(await Promise.all(Array.from({ length: 20 }, () => get(user))), Array(20).fill({ name: "Ann" }));
  assert.equal(await get(`${base}/queries`), 2);
  await put("Bob");
  assert.deepEqual(await get(user), { name: "Bob" });
});
