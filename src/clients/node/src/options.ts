/// <reference types="node" preserve="true" />
import { inspect } from "node:util";
import { TIMER_MAX_MS } from "./waiting.js";

/** One tag, or a list of tags. */
export type Tags = string | readonly string[];

export type Awaitable<T> = T | PromiseLike<T>;

/** The options that a cache object has as defaults, and that each call can override. */
export interface LoadOptions {
  /** The TTL of a loaded value. Default: the namespace's default TTL. */
  ttlMs?: number | undefined;
  /** One caller reloads a value during this last part of its TTL. Default: 0 (off). */
  refreshMs?: number | undefined;
  /** How long a loader's null or undefined is cached; 0 disables that. Default: `ttlMs`, or else 60 s. */
  absentTtlMs?: number | undefined;
  /** How long to wait for another caller's load. Default: 10 s. */
  waitMs?: number | undefined;
  /** Whether to call the loader, and store nothing, if the cache is unavailable. Default: false. */
  failOpen?: boolean | undefined;
}

/** The options of one load. */
export interface LoadCallOptions extends LoadOptions {
  /** Ends this call with an `AbortError`. A loader that has started continues, because others may wait for it. */
  signal?: AbortSignal | undefined;
}

/** The options for loading that only a constructor takes, and the defaults of the others. */
export interface LoaderOptions extends LoadOptions {
  /**
   * The duration of a fill lease, which is the exclusive right to load one missing key. It is renewed during the load.
   * Default: 5 s.
   */
  leaseMs?: number | undefined;
  /** Renewal stops after this time, so that a hung loader does not block its key forever. Default: 5 min. */
  loadMaxMs?: number | undefined;
}

/** The options of `withLock`. */
export interface LockOptions {
  /** The lock expires this long after its last renewal. Default: 30 s. */
  ttlMs?: number | undefined;
  /** How long to wait for the lock; 0 tries once. Default: 10 s. */
  waitMs?: number | undefined;
  /** A text of 1 to 200 bytes that `lockHolder` shows, such as the name of the host. It need not be unique. */
  label?: string | undefined;
  /** Ends the wait with an `AbortError`. It has no effect after the lock has been acquired. */
  signal?: AbortSignal | undefined;
}

const LOAD_OPTIONS = ["ttlMs", "refreshMs", "absentTtlMs", "waitMs", "failOpen"];
export const LOADER_OPTIONS = [...LOAD_OPTIONS, "leaseMs", "loadMaxMs"];
const CALL_OPTIONS = [...LOAD_OPTIONS, "tags", "signal"];
export const LOCK_OPTIONS = ["ttlMs", "waitMs", "label", "signal"];

export function invalid(name: string, value: unknown, expected: string): TypeError {
  return new TypeError(`invalid ${name} ${inspect(value, { depth: 0 })}: expected ${expected}`);
}

export function integer(name: string, value: number, min: number, max = TIMER_MAX_MS): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw invalid(name, value, `an integer from ${min} to ${max}`);
}

export function ttl(name: string, value: number | undefined, min: number): number | undefined {
  return value === undefined ? undefined : integer(name, value, min, Number.MAX_SAFE_INTEGER);
}

export function text(name: string, value: string): string {
  if (typeof value !== "string") throw invalid(name, value, "a string");
  return value;
}

/** Checks an options object. An unknown name is an error, because `{ ttl: 1000 }` would otherwise cache forever. */
export function record<T>(options: T, known: readonly string[]): T {
  if (typeof options !== "object" || options === null) {
    throw invalid("options", options, "an object such as { ttlMs: 60000 }");
  }
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) throw invalid("option", unknown, `one of ${known.join(", ")}`);
  return options;
}

export function flag(name: string, value: boolean): boolean {
  if (typeof value !== "boolean") throw invalid(name, value, "true or false");
  return value;
}

export function abortSignal(value: AbortSignal | undefined): AbortSignal | undefined {
  if (value === undefined || typeof value?.addEventListener === "function") return value;
  throw invalid("signal", value, "an AbortSignal");
}

export function callable(name: string, value: unknown): void {
  if (typeof value !== "function") throw invalid(name, value, "a function");
}

/** A string is one item, although it is iterable. */
export function list(name: string, items: string | Iterable<string>): string[] {
  if (typeof items === "string") return [items];
  if (typeof items?.[Symbol.iterator] !== "function") throw invalid(`${name}s`, items, "a string or a list of strings");
  return Array.from(new Set(items), (item) => text(name, item));
}

export type Settings = ReturnType<typeof settings>;

export function settings(options: LoadCallOptions, defaults: LoadOptions, known = CALL_OPTIONS) {
  const ttlMs = ttl("ttlMs", record(options, known).ttlMs ?? defaults.ttlMs, 1);
  return {
    ttlMs,
    refreshMs: ttl("refreshMs", options.refreshMs ?? defaults.refreshMs, 0) ?? 0,
    absentTtlMs: ttl("absentTtlMs", options.absentTtlMs ?? defaults.absentTtlMs, 0) ?? ttlMs ?? 60_000,
    waitMs: integer("waitMs", options.waitMs ?? defaults.waitMs ?? 10_000, 0),
    failOpen: flag("failOpen", options.failOpen ?? defaults.failOpen ?? false),
    signal: abortSignal(options.signal),
  };
}
