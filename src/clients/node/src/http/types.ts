// The arguments and results of the HTTP client. All durations are in milliseconds.

import type { ProblemError } from "../errors.js";
import type { Awaitable, LoaderOptions, Tags } from "../options.js";

/** Any sequence of bytes. A string stands for its UTF-8. */
export type Key = string | Uint8Array;

/** A JSON value. An integer beyond `Number.MAX_SAFE_INTEGER` is a `bigint`. */
export type Json = null | boolean | number | bigint | string | Json[] | { [name: string]: Json };

/** A stored value: text, other JSON, or bytes. A string that a Redis client has written reads as bytes. */
export type Value = Json | Buffer;

/** The options of a `Client`. The inherited ones concern `getOrLoad`, so `ttlMs` does not apply to `set`. */
export interface ClientOptions extends LoaderOptions {
  /**
   * The nodes or load balancers, in order of preference. `node1` means `http://node1:7070`, a URL without a port means
   * port 80 or 443, and a path is a prefix of every route. Default: `127.0.0.1:7070`.
   */
  endpoints?: string | readonly string[] | undefined;
  /** The namespace of all keys. Default: `default`. */
  namespace?: string | undefined;
  /**
   * Sent as `Authorization: Bearer TOKEN`. A function lets you rotate the token. It runs once for each call, within the
   * call's timeout, so it should cache its result. If it fails, the call fails as `not_applied`.
   */
  token?: string | (() => Awaitable<string>) | undefined;
  /** The only CAs to trust, as the text of a PEM file. Default: those of the system and of Node.js. */
  ca?: string | Uint8Array | undefined;
  /** A client certificate with its chain, as the text of a PEM file. It needs `key`. */
  cert?: string | Uint8Array | undefined;
  /** The private key of `cert`, as the text of a PEM file. */
  key?: string | Uint8Array | undefined;
  /** The time for a call, with all its attempts. A write uses at most 9 minutes of it. Default: 5 s. */
  timeoutMs?: number | undefined;
  /**
   * The silence after which a call sends another attempt, and after which an endpoint is avoided. A short call hedges
   * after a third of its timeout. Raise it for round trips above 100 ms. Default: 300 ms, and 80 ms for a call's first
   * hedge while the recent calls were quick. A delay that is set here stays fixed.
   */
  hedgeDelayMs?: number | undefined;
  /**
   * The most connections to one endpoint. Further attempts queue. Watches, requests that wait on purpose, probes,
   * renewals and releases do not count. Default: 64.
   */
  maxConnections?: number | undefined;
  /** Whether to learn the cluster's other nodes, and to send each call to a replica of its key. Default: false. */
  discovery?: boolean | undefined;
  /** Whether the `get`s of one turn of the event loop travel in one request. Default: true. */
  shareReads?: boolean | undefined;
  /** Called when an attempt has ended. The client does not wait for its result, and ignores its errors. */
  onAttempt?: ((attempt: AttemptReport) => unknown) | undefined;
}

/** One HTTP request of a call, or of the probe that prepares a call. */
export interface AttemptReport {
  /** The URL of the endpoint. If it has a host name, the address follows: `http://node1:7070 (10.0.0.1)`. */
  endpoint: string;
  /** A retry follows a failure, and a hedge is sent while the earlier attempts are silent. */
  kind: "first" | "retry" | "hedge";
  /** The HTTP status, `failed` if no valid response could be received, or `cancelled` if the call stopped waiting. */
  result: number | "failed" | "cancelled";
  /** Includes the time in the queue for a connection. */
  durationMs: number;
}

/** The options of every call. */
export interface CallOptions {
  /** Ends the call with an `AbortError`. The outcome of a write is then `unknown`. */
  signal?: AbortSignal | undefined;
  /** The time for this call, in place of the client's `timeoutMs`. */
  timeoutMs?: number | undefined;
}

/** The options of a write of one key, or of a transaction. */
export interface WriteOptions extends CallOptions {
  /**
   * Fences the write, which throws `LockLost` if this lock was lost. The lock may come from a client of another
   * namespace. Without `ttlMs`, `set` and `compareAndSwap` then keep the key's TTL.
   */
  lock?: ClientLock | undefined;
}

/** The options of a read. */
export interface ReadOptions extends CallOptions {
  /**
   * `linearizable` sees all acknowledged writes, and so does `lease` if clock drift is limited. `local` may be stale,
   * but works without a quorum. Default: `linearizable`.
   */
  consistency?: "linearizable" | "lease" | "local" | undefined;
}

/** A key with its value. */
export interface Entry<T = Value> {
  /** A string, or a `Buffer` if the key is not UTF-8. */
  key: string | Buffer;
  value: T;
  /** Increases with every change of the key, but not by one. */
  version: bigint;
  /** The remaining TTL, or null if the key never expires. */
  expiresInMs: number | null;
  tags: string[];
}

/** The result of storing a value. */
export interface WriteResult {
  /** The key's new version. */
  version: bigint;
  /** Whether the key was missing before. */
  created: boolean;
  /** The TTL at the time of the write, or null if the key never expires. */
  expiresInMs: number | null;
}

/** What is stored with a value. */
export interface ValueOptions {
  /** The TTL, or null for none. Default: the namespace's default TTL. The key's previous TTL is removed. */
  ttlMs?: number | null | undefined;
  /** `invalidate` with any of these tags removes the value. They replace the key's previous tags. */
  tags?: Tags | undefined;
}

/** The options of `compareAndSwap`. */
export interface SwapOptions extends WriteOptions, ValueOptions {
  /** Keeps the TTL of an existing key. It excludes `ttlMs`. */
  keepTtl?: boolean | undefined;
}

/** The options of `set`. It takes at most one condition, and a false one is the error `version-mismatch`. */
export interface SetOptions extends SwapOptions {
  /** Writes only if the key has this version. */
  ifVersion?: bigint | undefined;
  /** Writes only if the key is missing. */
  ifAbsent?: boolean | undefined;
  /** Writes only if the key exists. */
  ifPresent?: boolean | undefined;
}

/** The options of `delete`. */
export interface DeleteOptions extends WriteOptions {
  /** Deletes only if the key has this version. Otherwise the error is `version-mismatch`. */
  ifVersion?: bigint | undefined;
}

/** The options of `increment`. */
export interface IncrementOptions extends WriteOptions {
  /** The signed 64-bit amount. Default: 1. */
  by?: number | bigint | undefined;
  /** The TTL of a counter that this call creates. An existing counter keeps its TTL. */
  ttlMs?: number | undefined;
}

/** An operation of a batch or a transaction. Its fields and its result are those of the method of that name. */
export type Operation =
  | { op: "get"; key: Key }
  | ({ op: "set"; key: Key; value: unknown } & ValueOptions & Pick<SetOptions, "ifVersion" | "ifAbsent">)
  | ({ op: "delete"; key: Key } & Pick<DeleteOptions, "ifVersion">)
  | ({ op: "increment"; key: Key } & Pick<IncrementOptions, "by" | "ttlMs">)
  | { op: "touch"; key: Key; ttlMs: number };

/** The result of each kind of operation. */
export interface OperationValues {
  get: Entry | null;
  set: WriteResult;
  delete: boolean;
  increment: bigint;
  touch: boolean;
}

/** The result or the error of one operation. The error of a write has its own `outcome`. */
export type OperationResult<O extends Operation = Operation> =
  | { ok: true; value: OperationValues[O["op"]] }
  | { ok: false; error: ProblemError };

/** The results of a list of operations, in their order. */
export type OperationResults<L extends readonly Operation[]> = { -readonly [I in keyof L]: OperationResult<L[I]> };

/** A condition of a transaction: the key has this version, or it exists or is missing. */
export type Comparison = { key: Key; version: bigint } | { key: Key; present: boolean };

/** Executes `then` if every comparison is true, and `else` otherwise. */
export interface Transaction<
  Then extends readonly Operation[] = readonly Operation[],
  Else extends readonly Operation[] = readonly Operation[],
> {
  compare?: readonly Comparison[] | undefined;
  then?: Then | undefined;
  else?: Else | undefined;
}

/** Whether every comparison was true, and the results of the branch that was executed. */
export type TransactionResult<
  Then extends readonly Operation[] = readonly Operation[],
  Else extends readonly Operation[] = readonly Operation[],
> = { succeeded: true; results: OperationResults<Then> } | { succeeded: false; results: OperationResults<Else> };

/** The options of `scan`. `timeoutMs` applies to each page. */
export interface ScanOptions extends ReadOptions {
  /** Returns only the keys with this prefix, which must be UTF-8. */
  prefix?: Key | undefined;
  /** The number of keys in one request, at most 1,000. Default: 100. */
  pageSize?: number | undefined;
}

/** The options of `watch`. `timeoutMs` applies to opening it, and `signal` also ends the iteration. */
export interface WatchOptions extends CallOptions {
  /** Watches only the keys with this prefix, which must be UTF-8. */
  prefix?: Key | undefined;
  /** Resumes after this `cursor` of an earlier watch with the same prefix. Default: now. */
  after?: string | undefined;
}

/** A change. The events of one key are in order, but those of different keys may not be. */
export type WatchEvent = { /** Resumes after this event, as the option `after`. */ cursor: string } & (
  | {
      type: "put";
      key: string | Buffer;
      version: bigint;
      /** It is undefined if the value is `large`, or if the key has changed again and a later event follows. */
      value: Value | undefined;
      /** Whether the value was left out because it exceeds 256 KiB. Read the key then. */
      large: boolean;
    }
  | { type: "delete" | "expire" | "evict"; key: string | Buffer; version: bigint }
  | {
      /** The keys in `slots` with the `tag` or the `prefix`, or all if it has neither, were removed. Locks may stay. */
      type: "invalidate";
      slots: [first: number, last: number][];
      tag: string | undefined;
      prefix: string | undefined;
      version: bigint | undefined;
    }
  | {
      /** Changes were missed, because the cluster no longer has their history. Read the keys again. */
      type: "reset";
    }
);

/** An open watch. It keeps the process alive until it is closed, which leaving a `for await` loop also does. */
export interface Watch extends AsyncIterableIterator<WatchEvent> {
  /** Closes the connection, and ends the iteration without an error. */
  close(): void;
}

/**
 * A lock that `Client.lock` or `Client.withLock` has acquired. Its writes are fenced: the cluster checks the lock
 * atomically with each of them. They throw `LockLost` if the lock was lost, and have then changed nothing.
 */
export interface ClientLock {
  /** The fencing token, which is greater than those of all earlier owners. */
  readonly fence: bigint;
  /** Aborted with a `LockLost` as soon as the lock may have been lost. */
  readonly signal: AbortSignal;
  /** Like `Client.set`, but without `ttlMs`, it keeps the key's TTL. */
  set(key: Key, value: unknown, options?: SetOptions): Promise<WriteResult>;
  /** Like `Client.delete`. */
  delete(key: Key, options?: DeleteOptions): Promise<boolean>;
  /** Like `Client.increment`. */
  increment(key: Key, options?: IncrementOptions): Promise<bigint>;
  /** Like `Client.transaction`. */
  transaction<const Then extends readonly Operation[] = [], const Else extends readonly Operation[] = []>(
    transaction: Transaction<Then, Else>,
    options?: CallOptions,
  ): Promise<TransactionResult<Then, Else>>;
}

/** The members of a Raft group, as node ids. */
export interface Voters {
  /** Null if the group has no leader. */
  leader: number | null;
  voters: number[];
  learners: number[];
}
