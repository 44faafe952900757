export { Cache, type Lock } from "./cache.js";
export type { RedisClient } from "./clients.js";
export { CacheUnavailable, LockLost, LockTimeout, WaitTimeout } from "./errors.js";
export type { CacheOptions, LoadOptions, LockOptions, Serializer, Tags } from "./options.js";
