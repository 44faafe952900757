// The CAs that a client trusts. It reads the default ones once, so each such case runs in a process of its own.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { mkdtempDisposable, readFile } from "node:fs/promises";
import { createServer } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import test from "node:test";
import { rootCertificates } from "node:tls";
import { promisify } from "node:util";
import { Client } from "quorate";

const run = promisify(execFile);

/** Starts a server with a self-signed certificate. Returns its endpoint, and the certificate's file in `directory`. */
async function startServer(t, directory) {
  const [cert, key] = [join(directory, "cert.pem"), join(directory, "key.pem")];
  const request = "req -x509 -newkey ed25519 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
  await run("openssl", [...request.split(" "), "-out", cert, "-keyout", key]);

  const identity = { cert: await readFile(cert), key: await readFile(key) };
  const server = createServer(identity, (_, response) => response.end('{"key":"k","value":"read","version":1}'));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  return { endpoint: `https://127.0.0.1:${server.address().port}`, cert };
}

test("every CA of a bundle is trusted, or the bundle is refused", async (t) => {
  await using directory = await mkdtempDisposable(join(tmpdir(), "quorate-"));
  const { endpoint, cert } = await startServer(t, directory.path);
  const [other, own] = [rootCertificates[0].trim(), await readFile(cert, "utf8")];

  const utf16 = Buffer.from(`\ufeff${other}\r\n${own}`, "utf16le");
  for (const ca of [other + own, `${other}\n${own}`.replaceAll("\n", "\n  "), utf16]) {
    await using client = new Client({ endpoints: [endpoint], ca });
    assert.equal((await client.get("k")).value, "read");
  }

  for (const damaged of [own.slice(1), own.slice(0, 100), own.replace("MII", ""), own.replaceAll(" ", "\u00a0")]) {
    assert.throws(() => new Client({ endpoints: [endpoint], ca: `${other}\n${damaged}` }), /only 1 of its 2/);
  }

  const joined = Buffer.concat([Buffer.from(`${other}\n`), new X509Certificate(own).raw]);
  assert.throws(() => new Client({ endpoints: [endpoint], ca: joined }), /is DER/);
});

test("a private CA is trusted only if a variable of the environment names it", async (t) => {
  await using directory = await mkdtempDisposable(join(tmpdir(), "quorate-"));
  const { endpoint, cert } = await startServer(t, directory.path);

  const script = `
    import { Client } from "quorate";
    await using client = new Client({ endpoints: ["${endpoint}"] });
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
