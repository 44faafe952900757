// What the stores for frameworks have in common: their client, the prefix of their keys, and the range of a TTL.

import type { Client } from "../http/client.js";
import { prefixText } from "../http/values.js";
import { invalid, text } from "../options.js";

/** The cluster stores a lock as the key `lock:NAME`. */
const LOCK_PREFIX = "lock:";
/** The HTTP API refuses a TTL above 100 years. */
const TTL_MS_MAX = 100 * 365 * 24 * 3_600_000;

export function checkedClient(client: Client): Client {
  if (typeof client?.invalidatePrefix === "function") return client;

  // This error does not show the argument, which may be options with a token.
  throw new TypeError('invalid client: expected a Client, such as new Client({ endpoints: ["node1"] })');
}

/** A store's `clear` invalidates its prefix, which would release every lock whose key has that prefix. */
export function checkedPrefix(prefix: string): string {
  if (LOCK_PREFIX.startsWith(text("prefix", prefix)) || prefix.startsWith(LOCK_PREFIX)) {
    const expected = `one that is not empty and cannot match a lock's key "${LOCK_PREFIX}NAME", such as "app:"`;
    throw invalid("prefix", prefix, expected);
  }
  return prefixText(prefix);
}

/** Frameworks allow fractions of a millisecond, and any large number in place of "forever". */
export function roundedTtlMs(ttlMs: number): number {
  return Math.min(Math.ceil(ttlMs), TTL_MS_MAX);
}
