// A store for express-session, in which a request that is still running cannot undo a logout.
//
// express-session calls `set` both to create a session and to save one that it has loaded. The store marks each session
// object that it has read or written, and saves a marked one only if its key still exists.

import { createHash } from "node:crypto";
import { type SessionData, Store } from "express-session";
import type { Client } from "../http/client.js";
import { isRefusal } from "../http/response.js";
import { integer, record } from "../options.js";
import { checkedClient, checkedPrefix, roundedTtlMs } from "./settings.js";

const DEFAULT_TTL_MS = 24 * 3_600_000;
/** A request is expected to end within this time. */
const RENEWAL_MS = 60_000;

/** The mark is a symbol, because JSON leaves it out, while a copy such as `{ ...session }` keeps it. */
const MARK = Symbol("quorate");

interface Mark {
  /** A session's data may be copied to a new id, for which the mark does not count. */
  key: string;
  /** Whether the key was created. It is a promise if this object's first save has created it, or is still in flight. */
  wasStored: boolean | Promise<boolean>;
}

type MarkedSession = SessionData & { [MARK]?: Mark | undefined };
type Callback<T = void> = (error: unknown, result?: T) => void;

/** The options of a `SessionStore`. */
export interface SessionStoreOptions {
  /** Comes before every key. It must not be empty, or be able to match `lock:`. Default: `express-session:`. */
  prefix?: string | undefined;
  /** The TTL of a session whose cookie has no expiry time. Each request restarts it. Default: one day. */
  ttlMs?: number | undefined;
}

/**
 * A store for express-session. Neither `touch` nor saving a loaded session brings back one that has ended.
 *
 * @example
 * app.use(session({ store: new SessionStore(client), secret, resave: false, saveUninitialized: false }));
 */
export class SessionStore extends Store {
  readonly #client: Client;
  readonly #prefix: string;
  readonly #ttlMs: number;

  constructor(client: Client, options: SessionStoreOptions = {}) {
    super();
    const { prefix = "express-session:", ttlMs = DEFAULT_TTL_MS } = record(options, ["prefix", "ttlMs"]);
    this.#client = checkedClient(client);
    this.#prefix = checkedPrefix(prefix);
    this.#ttlMs = integer("ttlMs", ttlMs, 1, Number.MAX_SAFE_INTEGER);
  }

  /** Restarts the TTL of a session that has under a minute left, so that it outlasts the request. */
  get(id: string, callback: Callback<SessionData | null>): void {
    report(this.#get(id), callback);
  }

  /** Creates a new session, or saves a loaded one. If that one has ended meanwhile, it succeeds without a write. */
  set(id: string, session: SessionData, callback?: Callback): void {
    report(this.#set(id, session), callback);
  }

  /** Restarts the TTL of a session if it still exists, and leaves its data unchanged. */
  touch(id: string, session: SessionData, callback?: Callback): void {
    report(this.#touch(id, session), callback);
  }

  destroy(id: string, callback?: Callback): void {
    report(this.#destroy(id), callback);
  }

  /** Ends all sessions, by invalidating this store's prefix. */
  clear(callback?: Callback): void {
    report(this.#client.invalidatePrefix(this.#prefix), callback);
  }

  /** express-session copies the result of `get` into a new object here, without its symbols. */
  createSession(...[request, data]: Parameters<Store["createSession"]>): ReturnType<Store["createSession"]> {
    return Object.assign(super.createSession(request, data), { [MARK]: (data as MarkedSession)[MARK] });
  }

  async #get(id: string): Promise<SessionData | null> {
    const key = this.#keyOf(id);
    const entry = await this.#client.get<string>(key);
    if (!entry) return null;

    const session = JSON.parse(entry.value);
    session[MARK] = { key, wasStored: true };

    let leftMs = entry.expiresInMs;
    if (leftMs === null) return session;

    // express-session restarts the TTL only when the request ends. By then the key could have expired, which no save
    // can distinguish from a logout.
    const fullTtlMs = this.#fullTtlMsOf(session);
    if (leftMs < Math.min(RENEWAL_MS, fullTtlMs)) {
      if (!(await this.#client.touch(key, fullTtlMs))) return null;
      leftMs = fullTtlMs;
    }

    // A touch changes only the key's TTL. A save with the stored expiry time would take that extension back.
    if (session.cookie?.expires) session.cookie.expires = new Date(Date.now() + leftMs).toISOString();
    return session;
  }

  async #set(id: string, session: MarkedSession): Promise<void> {
    const ttlMs = this.#ttlMsOf(session);
    if (ttlMs <= 0) return this.#destroy(id);

    const key = this.#keyOf(id);
    const value = JSON.stringify(session);
    const mark = session[MARK];
    if (mark?.key === key && (await mark.wasStored)) return this.#update(key, value, ttlMs);

    // The mark is set before the write has finished, so that a concurrent save waits and then only updates the key.
    const creation = this.#client.set(key, value, { ttlMs });
    session[MARK] = { key, wasStored: creation.then(() => true, () => false) };
    await creation;
  }

  async #update(key: string, value: string, ttlMs: number): Promise<void> {
    try {
      await this.#client.set(key, value, { ttlMs, ifPresent: true });
    } catch (error) {
      // The session has ended. That is no error, because the result equals that of a save just before the logout.
      if (!isRefusal(error, "version-mismatch") && !isRefusal(error, "miss")) throw error;
    }
  }

  async #touch(id: string, session: SessionData): Promise<void> {
    const ttlMs = this.#ttlMsOf(session);
    if (ttlMs <= 0) await this.#destroy(id);
    else await this.#client.touch(this.#keyOf(id), ttlMs);
  }

  async #destroy(id: string): Promise<void> {
    await this.#client.delete(this.#keyOf(id));
  }

  /** The id is a secret, and keys appear in URLs, backups and traces, so the key has only the id's hash. */
  #keyOf(id: string): string {
    return this.#prefix + createHash("sha256").update(id).digest("hex");
  }

  /** Returns the TTL that the end of a request gives the session, or 0 if its expiry time is fixed. */
  #fullTtlMsOf({ cookie }: SessionData): number {
    return roundedTtlMs(cookie?.expires ? (cookie.originalMaxAge ?? 0) : this.#ttlMs);
  }

  #ttlMsOf({ cookie }: SessionData): number {
    return roundedTtlMs(cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : this.#ttlMs);
  }
}

/** Calls the callback outside the promise, so that an exception in it does not become a rejection. */
function report<T>(result: Promise<T>, callback: Callback<T> = () => {}): void {
  result.then(
    (value) => process.nextTick(callback, null, value),
    (error) => process.nextTick(callback, error),
  );
}
