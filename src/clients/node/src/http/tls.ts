import { X509Certificate } from "node:crypto";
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

  const identity = cert === undefined ? {} : { cert: certificates("cert", cert), key: pem("key", key) };
  const trusted = ca === undefined ? systemCas() : certificates("ca", ca);
  const context = tls.createSecureContext({ ca: trusted, ...identity });
  return () => context;
}

/**
 * Returns the PEM text of an option, without indentation and comments, and with each section on its own lines. Node.js
 * would silently treat a file name as an empty list of CAs. The error leaves out the value, which may be secret.
 */
function pem(name: string, value: unknown): string {
  const file = value instanceof Uint8Array ? Buffer.from(value).toString("latin1") : value;

  // PEM is ASCII, so this suits UTF-8, UTF-16, and files that were joined with their byte order marks.
  const ascii = typeof file === "string" ? file.replaceAll(/[^\t\n\r -~]/g, "") : "";
  const lines = ascii.split(/\s*[\n\r]\s*/).filter((line) => !line.startsWith("#"));
  const text = lines.join("\n").trim().replaceAll("----------BEGIN ", "-----\n-----BEGIN ");

  if (text.includes("-----BEGIN ")) return text;
  throw new TypeError(`invalid ${name}: expected the contents of a PEM file, as readFileSync returns them`);
}

/** The start of a certificate in DER: two nested sequences with long lengths. */
const DER_CERTIFICATE = /0\x82..0[\x81\x82]/s;

/** Like `pem`, but also checks every certificate, because Node.js silently drops those that it cannot read. */
function certificates(name: string, value: unknown): string {
  const text = pem(name, value);
  if (value instanceof Uint8Array && DER_CERTIFICATE.test(Buffer.from(value).toString("latin1"))) {
    throw new TypeError(`invalid ${name}: one of its certificates is DER; convert that to PEM`);
  }

  const sections = text.match(/^-----BEGIN ([\w ]*CERTIFICATE)-----$[^-]*^-----END \1-----$/gm) ?? [];
  const readable = sections.filter(isCertificate).length;

  const count = (word: string) => text.match(new RegExp(`${word}( [\\w ]*)?CERTIFICATE(?! REQUEST)`, "g"))?.length ?? 0;
  const total = Math.max(count("BEGIN"), count("END"));
  if (readable === total) return text;
  throw new TypeError(`invalid ${name}: only ${readable} of its ${total} certificates can be read; replace the others`);
}

function isCertificate(section: string): boolean {
  try {
    return new X509Certificate(section).raw.length > 0;
  } catch {
    return false;
  }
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
