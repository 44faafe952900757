// Fenced writes, which the cluster executes only while a lock still has its fencing token.

import type { Holder } from "../lock.js";
import { invalid } from "../options.js";
import { isRefusal } from "./response.js";
import type { ClientLock } from "./types.js";
import { percentEncode } from "./values.js";

export type Headers = Record<string, string>;

/** The locks of all clients, because a write can be fenced by the lock of a client of another namespace. */
const locks = new WeakMap<ClientLock, { holder: Holder; namespace: string }>();

/** Makes the application's lock usable as the option `lock` of a write. */
export function registerLock(lock: ClientLock, holder: Holder, namespace: string): void {
  locks.set(lock, { holder, namespace });
}

/** Makes a write in `namespace` with the headers of the lock. Throws `LockLost` if the lock was lost. */
export async function fenced<T>(
  lock: ClientLock,
  namespace: string,
  write: (headers: Headers) => Promise<T>,
): Promise<T> {
  const source = locks.get(lock);
  if (!source) throw invalid("lock", lock, "the result of Client.lock, or the argument of Client.withLock's body");
  const { holder } = source;
  holder.lost.signal.throwIfAborted();

  const headers: Headers = { "X-Quorate-Fence": `${percentEncode(holder.name)}=${holder.fence}` };
  if (source.namespace !== namespace) headers["X-Quorate-Fence-Namespace"] = percentEncode(source.namespace);
  try {
    return await write(headers);
  } catch (error) {
    throw isRefusal(error, "stale-fence") ? holder.refused() : error;
  }
}
