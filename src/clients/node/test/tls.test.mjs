// The CAs that a client trusts by default. It reads them once, so each case runs in a process of its own.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempDisposable, readFile } from "node:fs/promises";
import { createServer } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import test from "node:test";
import { promisify } from "node:util";

const run = promisify(execFile);

test("a private CA is trusted only if a variable of the environment names it", async (t) => {
  await using directory = await mkdtempDisposable(join(tmpdir(), "quorate-"));
  const [cert, key] = [join(directory.path, "cert.pem"), join(directory.path, "key.pem")];
  const request = "req -x509 -newkey ed25519 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
  await run("openssl", [...request.split(" "), "-out", cert, "-keyout", key]);

  const identity = { cert: await readFile(cert), key: await readFile(key) };
  const server = createServer(identity, (_, response) => response.end('{"key":"k","value":"read","version":1}'));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());

  const script = `
    import { Client } from "quorate";
    await using client = new Client({ endpoints: ["https://127.0.0.1:${server.address().port}"] });
    console.log(await client.get("k").then((entry) => entry.value, (error) => error.name));`;
  const read = async (env) => {
    const options = { cwd: import.meta.dirname, env };
    return (await run(process.execPath, ["--input-type=module", "-e", script], options)).stdout.trim();
  };

  assert.equal(await read({ SSL_CERT_FILE: cert }), "read");
  assert.equal(await read({ NODE_EXTRA_CA_CERTS: cert }), "read");
  assert.equal(await read({}), "ConnectionError");
  assert.equal(await read({ SSL_CERT_FILE: join(directory.path, "missing.pem") }), "ConnectionError");
});
