import { setTimeout as sleep } from "node:timers/promises";
import { ProblemError, QuorateError, TimeoutError } from "../errors.js";
import { LoadingCache } from "../loading.js";
import { acquireLock, type Holder, withLock } from "../lock.js";
import { flag, integer, invalid, list, LOADER_OPTIONS, record, text } from "../options.js";
import type { Awaitable, LockOptions, Tags } from "../options.js";
import type { LockHolder } from "../owner.js";
import { until } from "../waiting.js";
import { HttpBackend } from "./backend.js";
import { encodeAll, sendBatch } from "./batch.js";
import type { Limits } from "./call.js";
import { bodyOf, Dispatcher, type Message, UNHEDGED_TIMEOUT_SHARE } from "./dispatcher.js";
import { fenced, type Headers, registerLock } from "./fence.js";
import { sendAll } from "./many.js";
import { array, decodeResult, encodeComparison, encodeOperation, hasWrite, readQuery } from "./operations.js";
import { incrementFields, setFields, touchFields, version, writeResultOf } from "./operations.js";
import { Reads } from "./reads.js";
import { type Body, isRefusal, outcomeOf, problemType } from "./response.js";
import type { CallOptions, ClientLock, ClientOptions, DeleteOptions, Entry, IncrementOptions, Key } from "./types.js";
import type { Operation, OperationResults, ScanOptions, SetOptions, SwapOptions, Transaction } from "./types.js";
import type { ReadOptions, TransactionResult, Value, ValueOptions } from "./types.js";
import type { Voters, Watch, WatchOptions, WriteOptions, WriteResult } from "./types.js";
import { checkedKey, entryOf, keyBytes, percentEncode, prefixText } from "./values.js";
import { ResumingWatch } from "./watch.js";

const CONNECTION_OPTIONS = ["endpoints", "namespace", "token", "ca", "cert", "key", "maxConnections"];
const ATTEMPT_OPTIONS = ["timeoutMs", "hedgeDelayMs", "discovery", "shareReads", "onAttempt"];
const CLIENT_OPTIONS = [...CONNECTION_OPTIONS, ...ATTEMPT_OPTIONS, ...LOADER_OPTIONS];
const SWAP_OPTIONS = ["ttlMs", "tags", "keepTtl", "lock"];
const SET_OPTIONS = [...SWAP_OPTIONS, "ifVersion", "ifAbsent", "ifPresent"];

const PAGE_SIZE_MAX = 1000;
const VOTER_CHANGE_TIMEOUT_MS = 60_000;
/** How often a change of voters, which runs in the cluster as an operation with an id, is checked for its end. */
const OPERATION_POLL_MS = 100;

/**
 * A client of Quorate's HTTP API. It retries and hedges each call until its deadline, so the failure of one node is
 * not visible, and the cluster applies each write at most once.
 *
 * To hedge means to send the request again, preferably to another node, while the first attempt is still silent.
 *
 * A call that fails throws a `QuorateError`, whose `outcome` shows whether a write may have happened. An invalid
 * argument is a `TypeError`. Create one client and share it. It connects on demand, and does not keep the process
 * alive while it is idle.
 *
 * @example
 * const client = new Client({ endpoints: ["node1", "node2", "node3"] });
 * await client.set("user:42", { name: "Ann" }, { ttlMs: 60_000 });
 */
export class Client extends LoadingCache {
  readonly #dispatcher: Dispatcher;
  readonly #reads: Reads;
  readonly #backend: HttpBackend;

  constructor(options: ClientOptions = {}) {
    // This error does not show the argument, which may be a URL with a password.
    if (typeof options !== "object" || options === null) {
      throw new TypeError('invalid options: expected an object such as { endpoints: ["node1"] }');
    }
    const dispatcher = new Dispatcher(record(options, CLIENT_OPTIONS));
    const reads = new Reads(dispatcher, flag("shareReads", options.shareReads ?? true));
    const backend = new HttpBackend(dispatcher, reads);

    super(backend, options);
    this.#dispatcher = dispatcher;
    this.#reads = reads;
    this.#backend = backend;
  }

  /**
   * Reads a key. Returns null if it is missing. `T` is the type that the caller knows the value has. Concurrent reads
   * share a request, and each keeps its own result, deadline and signal.
   */
  async get<T = Value>(key: Key, options?: ReadOptions): Promise<Entry<T> | null> {
    const limits = this.#dispatcher.limits(options, ["consistency"]);
    const reply = await this.#reads.get(key, options && readQuery(options).consistency, limits);
    return problemType(reply.response) === "miss" ? null : (entryOf(bodyOf(reply)) as Entry<T>);
  }

  /**
   * Stores a string as text, a `Uint8Array` as bytes, and any other value as JSON.
   *
   * @throws `ProblemError` of the type `version-mismatch` if a condition is false.
   */
  set(key: Key, value: unknown, options: SetOptions = {}): Promise<WriteResult> {
    return this.#fenced(options, (fence) => this.#set(key, value, options, fence));
  }

  /** Stores the value if the key still has this version. Returns null if it has another version, or is missing. */
  async compareAndSwap(
    key: Key,
    expectedVersion: bigint,
    value: unknown,
    options: SwapOptions = {},
  ): Promise<WriteResult | null> {
    record(options, [...SWAP_OPTIONS, "signal", "timeoutMs"]);
    try {
      return await this.set(key, value, { ...options, ifVersion: version("version", expectedVersion) });
    } catch (error) {
      if (isRefusal(error, "version-mismatch") || isRefusal(error, "miss")) return null;
      throw error;
    }
  }

  /**
   * Deletes a key, and keeps a load in flight from storing its value. Returns whether the key existed.
   *
   * @throws `ProblemError` of the type `version-mismatch` if `ifVersion` is false.
   */
  delete(key: Key, options: DeleteOptions = {}): Promise<boolean> {
    return this.#fenced(options, (fence) => this.#delete(key, options, fence));
  }

  /**
   * Adds to a signed 64-bit counter, and returns its new value. A missing key starts at 0.
   *
   * @throws `ProblemError` of the type `not-a-number` if the key has another value than an integer.
   */
  increment(key: Key, options: IncrementOptions = {}): Promise<bigint> {
    return this.#fenced(options, (fence) => this.#increment(key, options, fence));
  }

  /** Sets the TTL of a key, in milliseconds from now. Returns whether the key existed. */
  touch(key: Key, ttlMs: number, options?: WriteOptions): Promise<boolean> {
    return this.#fenced(options, (fence) => this.#touch(key, ttlMs, options, fence));
  }

  /**
   * Reads any number of keys in batches, and returns an entry or null for each, in their order. The reads are not one
   * snapshot. `timeoutMs` applies to each batch. It throws if any read fails.
   */
  async getMany<T = Value>(keys: readonly Key[], options: ReadOptions = {}): Promise<(Entry<T> | null)[]> {
    const operations = array("keys", keys).map((key): Operation => ({ op: "get", key }));
    return (await sendAll(this.#dispatcher, operations, options)) as (Entry<T> | null)[];
  }

  /**
   * Stores any number of values in batches, from a `Map` or from other pairs of a key and a value. `timeoutMs` applies
   * to each batch. It throws if any write fails. It is not atomic, so the error is `unknown` if some have succeeded.
   */
  async setMany(entries: Iterable<readonly [Key, unknown]>, options: CallOptions & ValueOptions = {}): Promise<void> {
    const { ttlMs, tags, ...call } = record(options, ["ttlMs", "tags", "signal", "timeoutMs"]);
    if (typeof entries?.[Symbol.iterator] !== "function") {
      throw new TypeError("invalid entries: expected a Map or a list of pairs; use Object.entries for an object");
    }

    const operations = Array.from(entries, (entry): Operation => {
      array("entry", entry);
      return { op: "set", key: entry[0], value: entry[1], ttlMs, tags };
    });
    await sendAll(this.#dispatcher, operations, call);
  }

  /** Deletes any number of keys in batches, and returns how many of them existed. It fails as `setMany` does. */
  async deleteMany(keys: readonly Key[], options: CallOptions = {}): Promise<number> {
    record(options, ["signal", "timeoutMs"]);
    const operations = array("keys", keys).map((key): Operation => ({ op: "delete", key }));
    return (await sendAll(this.#dispatcher, operations, options)).filter((existed) => existed).length;
  }

  /**
   * Executes independent operations in one request, and returns a result or an error for each. It is not atomic. At
   * the deadline it returns the results that it has, so it throws only if no response had any, or if it is aborted.
   */
  async batch<const L extends readonly Operation[]>(
    operations: L,
    options: ReadOptions = {},
  ): Promise<OperationResults<L>> {
    const { results } = await sendBatch(this.#dispatcher, encodeAll(this.#dispatcher.namespace, operations), options);
    return results as OperationResults<L>;
  }

  /**
   * Executes `then` if every comparison is true, and `else` otherwise. It is atomic, also for keys of different groups.
   * If an operation of a branch with several writes fails, none is applied, and the call throws its error.
   */
  transaction<const Then extends readonly Operation[] = [], const Else extends readonly Operation[] = []>(
    transaction: Transaction<Then, Else>,
    options?: WriteOptions,
  ): Promise<TransactionResult<Then, Else>> {
    return this.#fenced(options, (fence) => this.#transaction(transaction, options, fence));
  }

  /** Iterates over the keys of the namespace, in no particular order. The pages are not one snapshot. */
  async *scan<T = Value>(options: ScanOptions = {}): AsyncGenerator<Entry<T>, void, undefined> {
    let cursor: string | undefined;
    do {
      const limits = this.#dispatcher.limits(options, ["prefix", "pageSize", "consistency"]);
      const prefix = options.prefix === undefined ? undefined : prefixText(options.prefix);
      const limit = `${integer("pageSize", options.pageSize ?? 100, 1, PAGE_SIZE_MAX)}`;

      const path = this.#dispatcher.path("kv");
      const query = { prefix, limit, cursor, ...readQuery(options) };
      const message: Message = { method: "GET", path, query, expects: "entries" };
      const page = bodyOf(await this.#dispatcher.read(message, limits));

      for (const row of page.entries) yield entryOf(row) as Entry<T>;
      cursor = page.cursor ?? undefined;
    } while (cursor !== undefined);
  }

  /**
   * Opens a watch, which yields every change that is made after this call has returned. It resumes at another node if
   * its own fails, and yields `reset` if it has missed changes. It throws only on a refusal that is not transient,
   * and on a malformed event.
   *
   * @example
   * for await (const event of await client.watch({ prefix: "user:" })) console.log(event);
   */
  async watch(options: WatchOptions = {}): Promise<Watch> {
    const limits = this.#dispatcher.limits(options, ["prefix", "after"]);
    const prefix = options.prefix === undefined ? undefined : prefixText(options.prefix);
    const after = options.after === undefined ? undefined : text("after", options.after);
    if (after !== undefined && !/^[!-~]+$/.test(after)) throw invalid("after", after, "the cursor of an event");

    return new ResumingWatch(this.#dispatcher, prefix, after, limits).open();
  }

  /**
   * Removes the values with any of these tags, and rejects their loads in flight. It is never hedged, so it fails as
   * `unknown` if its node stops. Call it again then.
   */
  async invalidate(tags: Tags, options?: CallOptions): Promise<void> {
    const limits = this.#dispatcher.limits(options);
    const names = list("tag", tags);
    if (names.length > 0) await this.#invalidate({ tags: names }, limits);
  }

  /** Like `invalidate`, for the keys with a prefix, which must be UTF-8. An empty prefix matches every key. */
  async invalidatePrefix(prefix: Key, options?: CallOptions): Promise<void> {
    await this.#invalidate({ prefix: prefixText(prefix) }, this.#dispatcher.limits(options));
  }

  /**
   * Waits for a lock, runs `body`, and releases the lock. The lock is renewed meanwhile.
   *
   * @throws `LockTimeout` after `waitMs`, `CacheUnavailable` if the cluster was unreachable until then, or `LockLost`
   * after `body` has returned if the lock was lost.
   */
  withLock<T>(name: string, options: LockOptions, body: (lock: ClientLock) => Awaitable<T>): Promise<T> {
    return withLock(this.#backend, name, options, body, (holder) => this.#lock(holder));
  }

  /**
   * Waits for a lock, which is renewed until it is disposed of. Declare it with `await using`: the end of the block
   * releases it, and throws `LockLost` if it was lost.
   *
   * @throws `LockTimeout` after `waitMs`, or `CacheUnavailable` if the cluster was unreachable until then.
   * @example
   * await using lock = await client.lock("nightly");
   */
  lock(name: string, options: LockOptions = {}): Promise<ClientLock & AsyncDisposable> {
    return acquireLock(this.#backend, name, options, (holder) => this.#lock(holder));
  }

  /**
   * Returns the current owner of a lock with its label, or null if the lock is free. The lock can have another owner by
   * the time this returns, so only `lock`, `withLock` and fenced writes can protect work.
   */
  async lockHolder(name: string, options?: CallOptions): Promise<LockHolder | null> {
    return this.#backend.lockHolder(text("lock name", name), this.#dispatcher.limits(options));
  }

  /** Lists the members of a Raft group. */
  async voters(group: number, options?: CallOptions): Promise<Voters> {
    const message: Message = { method: "GET", path: votersPath(group), expects: "voters" };
    const body = bodyOf(await this.#dispatcher.read(message, this.#dispatcher.limits(options)));
    return { leader: body.leader ?? null, voters: body.voters, learners: body.learners };
  }

  /**
   * Makes a node a voter of a group, and waits until that is done. `timeoutMs` is 60 s by default. After an error with
   * the outcome `unknown`, list the voters, and call it again.
   */
  async addVoter(group: number, node: number, options?: CallOptions): Promise<void> {
    await this.#changeVoters({ method: "POST", path: votersPath(group), body: { node: id("node", node) } }, options);
  }

  /** Removes a voter from a group, and waits until that is done. It fails as `addVoter` does. */
  async removeVoter(group: number, node: number, options?: CallOptions): Promise<void> {
    await this.#changeVoters({ method: "DELETE", path: `${votersPath(group)}/${id("node", node)}` }, options);
  }

  /**
   * Closes all connections, after it has waited up to a second for the pending releases of locks. Open watches, waits
   * for locks, calls in flight and later calls fail with an `AbortError`. Await it before `process.exit`.
   */
  close(): Promise<void> {
    return this.#dispatcher.close();
  }

  /** Awaits `close` at the end of a block that has declared the client with `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Starts `close` at the end of a block that has declared the client with `using`. */
  [Symbol.dispose](): void {
    void this.close();
  }

  #fenced<T>(options: WriteOptions | undefined, write: (fence: Headers) => Promise<T>): Promise<T> {
    return options?.lock === undefined ? write({}) : fenced(options.lock, this.#dispatcher.namespace, write);
  }

  async #set(key: Key, value: unknown, options: SetOptions, fence: Headers): Promise<WriteResult> {
    const limits = this.#dispatcher.limits(options, SET_OPTIONS);
    const body = setFields(value, options);
    const keepsTtlByDefault = options.lock !== undefined && options.ttlMs === undefined;
    if (flag("keepTtl", options.keepTtl ?? keepsTtlByDefault)) body.keep_ttl = true;

    const message = this.#dispatcher.forKey("PUT", checkedKey(key), { ...conditionHeaders(options), ...fence });
    message.body = body;
    message.expects = "version";
    return writeResultOf(bodyOf(await this.#dispatcher.write(message, limits)));
  }

  async #delete(key: Key, options: DeleteOptions, fence: Headers): Promise<boolean> {
    const limits = this.#dispatcher.limits(options, ["ifVersion", "lock"]);
    const message = this.#dispatcher.forKey("DELETE", checkedKey(key), { ...conditionHeaders(options), ...fence });
    return bodyOf(await this.#dispatcher.write({ ...message, expects: "deleted" }, limits)).deleted;
  }

  async #touch(key: Key, ttlMs: number, options: WriteOptions | undefined, fence: Headers): Promise<boolean> {
    const body = touchFields(ttlMs);
    const message = { ...this.#dispatcher.forKey("PATCH", checkedKey(key), fence), body, expects: "version" };
    try {
      bodyOf(await this.#dispatcher.write(message, this.#dispatcher.limits(options, ["lock"])));
      return true;
    } catch (error) {
      if (isRefusal(error, "miss")) return false;
      throw error;
    }
  }

  async #increment(key: Key, options: IncrementOptions, fence: Headers): Promise<bigint> {
    const limits = this.#dispatcher.limits(options, ["by", "ttlMs", "lock"]);
    const message = { ...this.#dispatcher.forKey("PATCH", checkedKey(key), fence), body: incrementFields(options) };
    return BigInt(bodyOf(await this.#dispatcher.write({ ...message, expects: "value" }, limits)).value);
  }

  async #transaction<Then extends readonly Operation[], Else extends readonly Operation[]>(
    transaction: Transaction<Then, Else>,
    options: WriteOptions | undefined,
    headers: Headers,
  ): Promise<TransactionResult<Then, Else>> {
    const dispatcher = this.#dispatcher;
    const limits = dispatcher.limits(options, ["lock"]);
    const { compare = [], then = [], else: otherwise = [] } = record(transaction, ["compare", "then", "else"]);
    const body = {
      compare: array("compare", compare).map((comparison) => encodeComparison(dispatcher.namespace, comparison)),
      then: this.#encode("then", then),
      else: this.#encode("else", otherwise),
    };

    const first = compare[0] ?? then[0] ?? otherwise[0];
    const key = first && keyBytes(first.key);
    const message: Message = { method: "POST", path: "/v1/txn", headers, body, key, expects: "results" };
    const isWrite = hasWrite(then) || hasWrite(otherwise);
    const response = bodyOf(await (isWrite ? dispatcher.write(message, limits) : dispatcher.read(message, limits)));

    const results = (response.succeeded ? then : otherwise).map((operation, index) => {
      const result = { status: response.results[index].status, body: response.results[index] };
      return decodeResult(operation, result, outcomeOf(result));
    });
    return { succeeded: response.succeeded, results } as TransactionResult<Then, Else>;
  }

  #encode(name: string, operations: readonly Operation[]): Body[] {
    return array(name, operations).map((operation) => encodeOperation(this.#dispatcher.namespace, operation));
  }

  async #invalidate(selection: Body, limits: Limits): Promise<void> {
    const body = { ns: this.#dispatcher.namespace, ...selection };
    const message: Message = { method: "POST", path: "/v1/invalidate", body, expects: "invalidated" };
    message.timeoutShare = UNHEDGED_TIMEOUT_SHARE;
    bodyOf(await this.#dispatcher.writeUnhedged(message, limits, "always"));
  }

  /** Returns the application's lock. Its writes carry the fencing token, so they are refused after a loss. */
  #lock(holder: Holder): ClientLock {
    const lock: ClientLock = {
      fence: holder.fence,
      signal: holder.lost.signal,
      set: (key, value, options) => this.set(key, value, withOwnLock(options)),
      delete: (key, options) => this.delete(key, withOwnLock(options)),
      increment: (key, options) => this.increment(key, withOwnLock(options)),
      transaction: (transaction, options) => this.transaction(transaction, withOwnLock(options)),
    };
    // Options that are no object stay as they are, so that the call refuses them.
    const withOwnLock = <T extends CallOptions>(options = {} as T): T =>
      typeof options === "object" && options !== null ? { ...options, lock } : options;

    registerLock(lock, holder, this.#dispatcher.namespace);
    return lock;
  }

  async #changeVoters(message: Message, options: CallOptions | undefined): Promise<void> {
    const limits = this.#dispatcher.limits(options, [], VOTER_CHANGE_TIMEOUT_MS);
    let reply = await this.#dispatcher.writeUnhedged({ ...message, expects: "state" }, limits, "if-not-applied");
    let operation = bodyOf(reply);

    // The operation has started, so it may complete whatever happens to this call.
    const poll: Message = { method: "GET", path: `/v1/operations/${percentEncode(operation.id)}`, expects: "state" };
    try {
      while (operation.state === "running") {
        await sleep(until(limits.deadline, OPERATION_POLL_MS));
        if (performance.now() >= limits.deadline) {
          throw new TimeoutError(`the operation ${operation.id} is still running after ${limits.timeoutMs} ms`);
        }
        reply = await this.#dispatcher.read(poll, limits);
        operation = bodyOf(reply);
      }
    } catch (error) {
      if (error instanceof QuorateError) error.outcome = "unknown";
      throw error;
    }

    if (operation.state === "done") return;
    const { kind: type, detail = operation.detail, outcome } = operation.error ?? {};
    const fields = { type, status: reply.response.status, outcome: outcome ?? "unknown" };
    throw new ProblemError(`the operation ${operation.id} has failed: ${detail}`, fields);
  }
}

function conditionHeaders({ ifVersion, ifAbsent = false, ifPresent = false }: SetOptions): Headers {
  const conditions: Headers[] = [];
  if (ifVersion !== undefined) conditions.push({ "If-Match": `"${version("ifVersion", ifVersion)}"` });
  if (flag("ifAbsent", ifAbsent)) conditions.push({ "If-None-Match": "*" });
  if (flag("ifPresent", ifPresent)) conditions.push({ "If-Match": "*" });

  if (conditions.length > 1) throw invalid("conditions", { ifVersion, ifAbsent, ifPresent }, "at most one of them");
  return conditions[0] ?? {};
}

function id(name: string, value: number): number {
  return integer(name, value, 0, Number.MAX_SAFE_INTEGER);
}

function votersPath(group: number): string {
  return `/v1/cluster/groups/${id("group", group)}/voters`;
}
