/** The cache is unreachable or cannot serve the command now. `cause` is the Redis client's error. */
export class CacheUnavailable extends Error {
  override name = "CacheUnavailable";
}

/** Another caller was still loading the key after `waitMs`. */
export class WaitTimeout extends Error {
  override name = "WaitTimeout";
}

/** Another owner still had the lock after `waitMs`. */
export class LockTimeout extends Error {
  override name = "LockTimeout";
}

/** The lock has expired or has a new owner. */
export class LockLost extends Error {
  override name = "LockLost";
}

export function ignore(): void {}

export function ignoreUnavailable(error: unknown): undefined {
  if (!(error instanceof CacheUnavailable)) throw error;
}
