import { isUtf8 } from "node:buffer";
import type { Backend, Claim, Fill, LockWait, Lookup } from "../backend.js";
import { DecodeError, ignore } from "../errors.js";
import { parseJson, stringifyJson } from "../json.js";
import { invalid, type Settings } from "../options.js";
import { type LockHolder, lockHolder } from "../owner.js";
import type { Wait } from "../waiting.js";
import type { BlockingWait, Command, Transport } from "./transport.js";

/** The server refuses a longer `WAIT`. */
const LOCK_WAIT_MAX_MS = 60_000;

/** Converts the values of a `Cache` to bytes and back. If `loads` throws, the read fails with a `DecodeError`. */
export interface Serializer {
  dumps(value: unknown): string | Uint8Array;
  loads(data: Buffer): unknown;
}

/** The default serializer. It never throws on a read, because the text or bytes of an HTTP client are valid values. */
export const json: Serializer = {
  dumps: stringifyJson,
  loads(data) {
    if (!isUtf8(data)) return data;
    try {
      return parseJson(data.toString());
    } catch {
      return data.toString();
    }
  },
};

// Sets KEYS[2] only if the lock KEYS[1], which is stored as a JSON object, still has the fencing token ARGV[1].
// The token is compared as text, because Lua's numbers are floats. A label cannot match the pattern, because JSON
// escapes its quotes.
const FENCED_SET = `
local lock = redis.call('GET', KEYS[1])
if not lock or string.match(lock, '"fence":(%d+)') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[2], unpack(ARGV, 2))
return 1`;

// Returns the value and the TTL of the lock KEYS[1] at one moment.
const READ_LOCK = `
local lock = redis.call('GET', KEYS[1])
return lock and {lock, redis.call('PTTL', KEYS[1])}`;

/** An integer in a reply is a string if ioredis has the option `stringNumbers`. */
type Integer = number | string;
/**
 * The reply to `CACHE.GET`. A positive token grants the fill lease, which is the exclusive right to load the key. The
 * token is null while another caller has the lease, and otherwise 0. No data with the token 0 is a cached absence.
 */
type Reply = [data: Buffer | null, token: Integer | null];

const tokenOf = ([, token]: Reply) => (Number(token) > 0 ? `${token}` : undefined);

/** The commands of loads and locks. It adds the client's `keyPrefix` to keys and lock names. */
export class RedisBackend implements Backend {
  constructor(
    private readonly transport: Transport,
    private readonly prefix: string,
    private readonly serializer: Serializer,
  ) {}

  encode(value: unknown): Buffer {
    const data = this.serializer.dumps(value);
    if (typeof data === "string" || data instanceof Uint8Array) return Buffer.from(data);
    throw invalid("result of the serializer", data, "a string or bytes; cache only values that it supports");
  }

  decode(data: Buffer): unknown {
    return this.serializer.loads(data);
  }

  hasOutage(): boolean {
    return this.transport.breaker.isOpen();
  }

  async read(key: string, leaseMs: number, call: Settings, wait?: Wait): Promise<Lookup> {
    const name = this.prefix + key;
    const command: Command = ["CACHE.GET", name, "FILL", `${leaseMs}`];
    if (call.refreshMs > 0) command.push("REFRESH", `${call.refreshMs}`);
    // A lease that is granted after the command has timed out would stay unused, so it is released.
    const onLate = (reply: Reply) => tokenOf(reply) && this.releaseLease(key, `${reply[1]}`).catch(ignore);

    const reply = await this.transport.send(name, command, onLate, wait);
    const [data, token] = [reply[0], tokenOf(reply)];
    if (data === null) return { found: reply[1] === null || token ? undefined : { value: null }, token };

    try {
      return { found: { value: this.decode(data) }, token };
    } catch (cause) {
      // The value may be another program's data, so it is neither deleted nor refreshed.
      if (token) await this.releaseLease(key, token).catch(ignore);
      const message = `the value of "${key}" cannot be deserialized: delete it, or use another serializer`;
      throw new DecodeError(message, { cause });
    }
  }

  async renewLease(key: string, token: string, leaseMs: number): Promise<boolean> {
    return Number(await this.#send("CACHE.RENEW", key, token, `${leaseMs}`)) !== 0;
  }

  releaseLease(key: string, token: string): Promise<unknown> {
    return this.#send("CACHE.RELEASE", key, token);
  }

  async fill(key: string, token: string, { data, ttlMs, tags }: Fill): Promise<boolean> {
    const args = ttlMs === undefined ? ["FILL", token] : ["PX", `${ttlMs}`, "FILL", token];
    if (tags.length > 0) args.push("TAGS", `${tags.length}`, ...tags);

    const reply = data ? this.#send("CACHE.SET", key, data, ...args) : this.#send("CACHE.ABSENT", key, ...args);
    return (await reply) !== null;
  }

  /**
   * A wait needs a connection of its own, so the first request does not wait. A place in the lock's queue ends with its
   * command, so the others wait for as long as they can.
   */
  acquireLock(claim: Claim, wait: LockWait): Promise<bigint | null> {
    return this.#acquire(claim, wait.isBusy ? { ...wait, sliceMs: LOCK_WAIT_MAX_MS, signal: claim.ended } : undefined);
  }

  /**
   * `LOCK.ACQUIRE` by the same owner renews the lock. If the lock was lost, the result is null or a new fencing token,
   * which the caller detects.
   */
  renewLock(claim: Claim): Promise<bigint | null> {
    return this.#acquire(claim);
  }

  async #acquire(claim: Claim, wait?: BlockingWait): Promise<bigint | null> {
    const name = this.prefix + claim.name;
    // The client may send a command long after its timeout, which would acquire the lock again after the release.
    const onLate = (fence: Integer | null) => {
      if (fence !== null && claim.ended.aborted) this.releaseLock(claim).catch(ignore);
    };

    const fence = await this.transport.send(name, ["LOCK.ACQUIRE", name, claim.owner, `${claim.ttlMs}`], onLate, wait);
    return fence === null ? null : BigInt(fence);
  }

  async releaseLock({ name, owner }: Claim): Promise<boolean> {
    return Number(await this.#send("LOCK.RELEASE", name, owner)) !== 0;
  }

  cancelLockWait(claim: Claim): Promise<unknown> {
    return this.releaseLock(claim);
  }

  async lockHolder(name: string): Promise<LockHolder<number> | null> {
    const key = `lock:${this.prefix}${name}`;
    const reply = await this.transport.send<[Buffer, Integer] | null>(key, ["EVAL", READ_LOCK, "1", key]);
    if (reply === null) return null;

    const lock = json.loads(reply[0]) as { owner?: unknown; fence?: unknown } | null;
    if (typeof lock?.owner !== "string" || lock.fence === undefined) {
      throw new DecodeError(`the key "${key}" contains a value that is not a lock: use another name`);
    }
    return lockHolder(lock.owner, Number(lock.fence), Number(reply[1]));
  }

  /** Stores a value atomically with a check of the lock. Returns whether the lock still had this fencing token. */
  async setFenced(lock: string, fence: bigint, key: string, data: Buffer, ttlMs: number | undefined): Promise<boolean> {
    const name = this.prefix + key;
    const expiry = ttlMs === undefined ? ["KEEPTTL"] : ["PX", `${ttlMs}`];
    const command: Command = ["EVAL", FENCED_SET, "2", `lock:${this.prefix}${lock}`, name, `${fence}`, data, ...expiry];
    return Number(await this.transport.send(name, command)) === 1;
  }

  async invalidate(tags: string[]): Promise<void> {
    await this.transport.send(undefined, ["CACHE.INVALIDATE", "TAG", ...tags]);
  }

  async delete(key: string): Promise<void> {
    await this.#send("DEL", key);
  }

  async #send(command: string, key: string, ...args: (string | Buffer)[]): Promise<unknown> {
    const name = this.prefix + key;
    return this.transport.send(name, [command, name, ...args]);
  }
}
