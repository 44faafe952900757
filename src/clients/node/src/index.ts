export { AbortError, ConnectionError, ProblemError, QuorateError, TimeoutError } from "./errors.js";
export { CacheUnavailable, DecodeError, LockLost, LockTimeout, WaitTimeout } from "./errors.js";
export type { Outcome, ProblemType } from "./errors.js";
export type { LoadCallOptions, LoaderOptions, LoadOptions, LockOptions, Tags } from "./options.js";
export type { LockHolder } from "./owner.js";

export { Client } from "./http/client.js";
export type * from "./http/types.js";

export type { Serializer } from "./redis/backend.js";
export { Cache, type CacheOptions, type Lock } from "./redis/cache.js";
export type { RedisClient } from "./redis/clients.js";
