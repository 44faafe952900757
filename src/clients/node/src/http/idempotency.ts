import { randomBytes } from "node:crypto";

const KEY_BYTES = 16;
/** A call of the random generator costs about the same for one key as for this many. */
const POOLED_KEYS = 256;

let pool = Buffer.alloc(0);
let offset = 0;

/** Returns 128 new random bits, in hexadecimal. */
export function idempotencyKey(): string {
  if (offset === pool.length) [pool, offset] = [randomBytes(KEY_BYTES * POOLED_KEYS), 0];
  offset += KEY_BYTES;
  return pool.toString("hex", offset - KEY_BYTES, offset);
}
