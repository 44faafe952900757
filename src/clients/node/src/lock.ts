import { randomUUID } from "node:crypto";
import { CacheUnavailable, ignore, ignoreUnavailable, LockLost, LockTimeout } from "./errors.js";
import { backoff, type Command, type Transport, until, type Wait } from "./transport.js";

// The token is compared as text, because Lua's numbers are floats.
const FENCED_SET = `
local lock = redis.call('GET', KEYS[1])
if not lock or string.match(lock, '"fence":(%d+)') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[2], unpack(ARGV, 2))
return 1`;

/** One acquisition of a lock, with a random owner name. */
export class Holder {
  fence = 0;
  readonly lost: AbortController = new AbortController();
  readonly #owner = randomUUID();
  #validUntil = 0;
  #ended = false;
  #renewal: Promise<void> | undefined;
  #renewalTimer: NodeJS.Timeout | undefined;
  #expiryTimer: NodeJS.Timeout | undefined;

  constructor(readonly transport: Transport, readonly name: string, readonly ttlMs: number) {}

  async run<T>(waitMs: number, signal: AbortSignal | undefined, body: () => T | PromiseLike<T>): Promise<T> {
    signal?.throwIfAborted();
    const acquiring = this.#acquire(waitMs);
    await new Promise((resolve, reject) => {
      const onAbort = () => reject(signal?.reason);
      signal?.addEventListener("abort", onAbort);
      acquiring.then(resolve, reject).finally(() => signal?.removeEventListener("abort", onAbort));
    }).catch((error) => {
      // An attempt that is in flight, or whose outcome is unknown, may have acquired the lock.
      this.#ended = true;
      acquiring.finally(() => this.#end()).catch(ignore);
      throw error;
    });
    const result = await Promise.resolve().then(body).catch(async (error) => {
      await this.#end().catch(ignore);
      throw error;
    });
    // A body that blocks the event loop also delays the expiry timer.
    if (performance.now() >= this.#validUntil) this.#lose("it was not renewed in time");
    if (`${await this.#end().catch(ignoreUnavailable)}` === "0") this.#lose("it was gone before its release");
    this.lost.signal.throwIfAborted();
    return result;
  }

  async set(key: string, data: Buffer, ttlMs: number | undefined): Promise<void> {
    this.lost.signal.throwIfAborted();
    const expiry = ttlMs === undefined ? ["KEEPTTL"] : ["PX", `${ttlMs}`];
    const command: Command = ["EVAL", FENCED_SET, "2", `lock:${this.name}`, key, `${this.fence}`, data, ...expiry];
    if (Number(await this.transport.send(key, command)) === 1) return;
    this.#lose("a fenced write was refused");
    throw this.lost.signal.reason;
  }

  async #acquire(waitMs: number): Promise<void> {
    const deadline = performance.now() + waitMs;
    let busy = false;
    for (let attempt = 0; !this.#ended; attempt++) {
      const sent = performance.now();
      const fence: unknown = await this.#send(busy ? { deadline, attempt } : undefined).catch((error) => {
        if (!(error instanceof CacheUnavailable) || performance.now() >= deadline) throw error;
        return backoff({ deadline, attempt });
      });
      if (fence === undefined) continue;
      // The TTL is counted from the request. After a long wait, little of it would be left without a renewal.
      const needsRenewal = busy && performance.now() - sent > this.ttlMs / 3;
      busy = fence === null;
      if (!busy && needsRenewal) continue;
      if (!busy && performance.now() < sent + this.ttlMs) {
        this.fence = Number(fence);
        return this.#extend(sent);
      }
      if (performance.now() >= deadline) {
        throw new LockTimeout(`could not acquire the lock "${this.name}" within ${waitMs} ms; retry or raise waitMs`);
      }
    }
  }

  #send(wait?: Wait): Promise<unknown> {
    // The client may send a command long after its timeout, which would acquire the lock again after the release.
    const onLate = (fence: unknown) => fence !== null && this.#ended && this.#release().catch(ignore);
    return this.transport.send(this.name, ["LOCK.ACQUIRE", this.name, this.#owner, `${this.ttlMs}`], onLate, wait);
  }

  #extend(sent: number): void {
    if (this.#ended || this.lost.signal.aborted) return;
    this.#validUntil = sent + this.ttlMs;
    clearTimeout(this.#expiryTimer);
    this.#expiryTimer = setTimeout(() => this.#lose("it was not renewed in time"), until(this.#validUntil));
    this.#scheduleRenewal(until(sent + this.ttlMs / 3));
  }

  #scheduleRenewal(delayMs: number): void {
    if (this.#ended || this.lost.signal.aborted) return;
    this.#renewalTimer = setTimeout(() => (this.#renewal = this.#renew()), delayMs);
  }

  async #renew(): Promise<void> {
    const sent = performance.now();
    const fence = await this.#send().catch((error) => {
      // The lock keeps its TTL after a refusal. It is not released yet, so that the work has time to stop.
      if (!(error instanceof CacheUnavailable)) this.#lose(`its renewal was refused: ${error.message}`);
    });
    if (fence === undefined) return this.#scheduleRenewal(this.ttlMs / 10);
    if (Number(fence) === this.fence) return this.#extend(sent);
    this.#lose(fence === null ? "it has another owner" : "it had expired or been deleted");
    // The renewal has acquired the lock anew, which would only delay the next owner.
    if (fence !== null) await this.#release().catch(ignore);
  }

  #lose(reason: string): void {
    clearTimeout(this.#renewalTimer);
    this.lost.abort(new LockLost(`the lock "${this.name}" with fencing token ${this.fence} is lost: ${reason}`));
  }

  async #end(): Promise<unknown> {
    this.#ended = true;
    clearTimeout(this.#renewalTimer);
    clearTimeout(this.#expiryTimer);
    // A renewal that arrived after the release would acquire the lock again.
    await this.#renewal;
    return this.#release();
  }

  #release(): Promise<unknown> {
    return this.transport.send(this.name, ["LOCK.RELEASE", this.name, this.#owner]);
  }
}
