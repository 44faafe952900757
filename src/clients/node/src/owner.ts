// The owner of a lock: a random id, after the application's label and a colon if there is a label.

import { randomUUID } from "node:crypto";
import { invalid, text } from "./options.js";

/** The cluster limits an owner to 256 bytes, which must also hold the random id. */
const LABEL_BYTES_MAX = 200;

/** The current owner of a lock. The fencing token is a `bigint` for a `Client`, and a number for a `Cache`. */
export interface LockHolder<Fence = bigint> {
  /** The text before the last colon of `owner`, or null if the lock has no label. */
  label: string | null;
  /** Unique to one acquisition. */
  owner: string;
  /** The owner's fencing token. */
  fence: Fence;
  /** The time until the lock expires, unless it is renewed. */
  expiresInMs: number;
}

export function newOwner(label: string | undefined): string {
  if (label === undefined) return randomUUID();

  const bytes = Buffer.byteLength(text("label", label));
  if (!label.isWellFormed()) throw invalid("label", label, "text without a lone surrogate");
  if (bytes < 1 || bytes > LABEL_BYTES_MAX) {
    throw invalid("label", label, `1 to ${LABEL_BYTES_MAX} bytes of UTF-8, but it has ${bytes}`);
  }
  return `${label}:${randomUUID()}`;
}

export function lockHolder<Fence>(owner: string, fence: Fence, expiresInMs: number): LockHolder<Fence> {
  const colon = owner.lastIndexOf(":");
  return { label: colon > 0 ? owner.slice(0, colon) : null, owner, fence, expiresInMs };
}
