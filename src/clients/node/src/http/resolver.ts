// Lookups of host names. `dns.lookup` runs getaddrinfo in libuv's thread pool, which by default allows only two lookups
// at a time in the whole process. The client must leave one of those threads to the application.

import dns from "node:dns";
import { isIP } from "node:net";
import { ignore } from "../errors.js";

const LOOKUP_INTERVAL_MS = 1000;
/** An older address may have been given to another host, so it is not dialled without a new lookup. */
const ADDRESS_AGE_MAX_MS = 30_000;
/** A name counts as slow if its latest lookup has taken this long. */
const SLOW_LOOKUP_MS = 250;

/** The lookups in flight, which all clients of the process share. */
const lookups = new Map<string, Promise<string[]>>();
const slowNames = new Set<string>();
/** Slow names are looked up one after another, so that together they occupy only one thread. */
let latestSlowLookup: Promise<unknown> = Promise.resolve();

/** The host names of one client. */
export class Resolver {
  /** The callbacks of the calls that wait for a lookup. Each is called once, when the next lookup ends. */
  readonly waiters = new Set<() => void>();
  readonly #hosts = new Map<string, Host>();

  /** Returns the same object for all ports of a name. */
  host(name: string): Host {
    let host = this.#hosts.get(name);
    if (!host) this.#hosts.set(name, (host = new Host(name, () => this.#notify())));
    return host;
  }

  #notify(): void {
    const waiters = [...this.waiters];
    this.waiters.clear();
    for (const notify of waiters) notify();
  }
}

/** A host name with its known addresses, or an IP address, which needs no lookup. */
export class Host {
  addresses: readonly string[];
  /** The functions that are called after each successful lookup. */
  readonly observers: (() => void)[] = [];
  /** The failure of the latest lookup. */
  error: Error | undefined;
  /** The lookup in flight, which never rejects. */
  lookup: Promise<void> | undefined;
  lookupStartedAt = -Infinity;
  readonly isName: boolean;
  #resolvedAt = -Infinity;

  constructor(readonly name: string, private readonly onLookupEnd: () => void) {
    this.isName = isIP(name) === 0;
    this.addresses = this.isName ? [] : [name];
  }

  get nextLookupAt(): number {
    return this.lookupStartedAt + LOOKUP_INTERVAL_MS;
  }

  isStale(now: number): boolean {
    return this.isName && now - this.#resolvedAt > ADDRESS_AGE_MAX_MS;
  }

  /** Starts a lookup, unless one is in flight or has started within the last second. */
  refresh(now: number): void {
    if (!this.isName || this.lookup || now < this.nextLookupAt) return;
    this.lookupStartedAt = now;
    this.lookup = this.#resolve();
  }

  async #resolve(): Promise<void> {
    try {
      this.addresses = await sharedLookup(this.name);
      this.#resolvedAt = performance.now();
      this.error = undefined;
      for (const notify of this.observers) notify();
    } catch (error) {
      this.error = error as Error;
    }

    this.lookup = undefined;
    this.onLookupEnd();
  }
}

function sharedLookup(name: string): Promise<string[]> {
  const running = lookups.get(name);
  if (running) return running;

  const isSlow = slowNames.has(name);
  const started = isSlow ? latestSlowLookup.then(() => systemLookup(name)) : systemLookup(name);
  if (isSlow) latestSlowLookup = started.catch(ignore);

  const lookup = started.finally(() => lookups.delete(name));
  lookups.set(name, lookup);
  return lookup;
}

function systemLookup(name: string): Promise<string[]> {
  const startedAt = performance.now();
  return new Promise((resolve, reject) => {
    dns.lookup(name, { all: true, verbatim: true }, (error, results) => {
      if (performance.now() - startedAt >= SLOW_LOOKUP_MS) slowNames.add(name);
      else slowNames.delete(name);

      if (error) reject(error);
      else resolve([...new Set(results.map(({ address }) => address))]);
    });
  });
}
