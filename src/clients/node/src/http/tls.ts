import { readFileSync } from "node:fs";
import tls from "node:tls";
import type { ClientOptions } from "./types.js";

/** Parsing the system's CAs takes tens of milliseconds, so the clients without TLS options share the result. */
let defaultContext: tls.SecureContext | undefined;

/** Checks the TLS options, and returns a function that provides their context. */
export function secureContext({ ca, cert, key }: ClientOptions): () => tls.SecureContext {
  if (ca === undefined && cert === undefined && key === undefined) {
    return () => (defaultContext ??= tls.createSecureContext({ ca: systemCas() }));
  }
  if ((cert === undefined) !== (key === undefined)) {
    throw new TypeError("invalid client certificate: expected both of the options cert and key");
  }

  const identity = cert === undefined ? {} : { cert: pem("cert", cert), key: pem("key", key) };
  const context = tls.createSecureContext({ ca: ca === undefined ? systemCas() : pem("ca", ca), ...identity });
  return () => context;
}

/**
 * Checks that an option is PEM text, because Node.js would silently treat a file name as an empty list of CAs. The
 * error leaves out the value, which may be secret.
 */
function pem(name: string, value: unknown): string {
  const text = value instanceof Uint8Array ? Buffer.from(value).toString() : value;
  if (typeof text === "string" && text.includes("-----BEGIN ")) return text;
  throw new TypeError(`invalid ${name}: expected the contents of a PEM file, as readFileSync returns them`);
}

/**
 * Returns the CAs to trust by default. Node.js alone trusts only its bundled CAs and `NODE_EXTRA_CA_CERTS`, and not
 * those of the system. An explicit list replaces both, so the result includes them too.
 */
function systemCas(): string[] {
  const stores = (["bundled", "extra", "system"] as const).flatMap((store) => tls.getCACertificates(store));
  return [...stores, ...sslCertFile()];
}

/** Node.js counts `SSL_CERT_FILE` among the system's CAs, except on Windows and macOS. */
function sslCertFile(): string[] {
  const path = process.env.SSL_CERT_FILE;
  try {
    return path ? [readFileSync(path, "utf8")] : [];
  } catch {
    // OpenSSL also ignores a file that it cannot read.
    return [];
  }
}
