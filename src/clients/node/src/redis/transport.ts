import { Breaker } from "../breaker.js";
import { full, ignore, unavailable } from "../errors.js";
import { abortable, backoff, TIMER_MAX_MS, until, type Wait, WAIT_SLICE_MS } from "../waiting.js";
import type { Adapter } from "./clients.js";

/** The codes of the error replies that mean that the cache is unavailable for now. */
const UNAVAILABLE = /^(LOADING|CLUSTERDOWN|TRYAGAIN|MASTERDOWN|UNKNOWN|BUSY|THROTTLED)\b/;
/** An error reply starts with its code. The clients' own errors, which are about connections, do not. */
const ERROR_REPLY = /^[A-Z]{3,}( |$)/;
/**
 * An idle duplicate is closed after this time. It is longer than the backoff, so that a waiter finds the connection
 * that was opened for it.
 */
const IDLE_MS = 500;

export type Command = [name: string, ...args: (string | Buffer)[]];
/** Receives a reply that arrives after its command has timed out, to undo the command. */
type OnLate<T> = (reply: T) => void;
/** A wait whose commands may block for `sliceMs` instead of a second. `signal` ends a command that is blocked. */
export type BlockingWait = Wait & { sliceMs?: number; signal?: AbortSignal };

/**
 * Sends commands with a timeout. A blocking command would delay all others on the application's connection (`shared`),
 * so it runs on a duplicate: an additional client with the same options.
 */
export class Transport {
  readonly breaker: Breaker = new Breaker(async () => this.send(undefined, ["PING"]));
  readonly #idle = new Map<Adapter, NodeJS.Timeout>();

  /** `budget` is the number of duplicates that may still be opened. */
  constructor(private readonly shared: Adapter, private readonly timeoutMs: number, private budget: number) {}

  send<T>(key: string | undefined, command: Command, onLate?: OnLate<T>, wait?: BlockingWait): Promise<T> {
    if (wait) return this.#wait(key, command, wait, onLate);
    return this.breaker.observe(this.#limit(this.shared.send<T>(key, command), onLate));
  }

  /** Repeats a command whose key was busy: with `WAIT` if a duplicate is free, and otherwise after a backoff. */
  async #wait<T>(key: string | undefined, command: Command, wait: BlockingWait, onLate?: OnLate<T>): Promise<T> {
    const connection = this.#take();
    if (connection) {
      // The wait must end well before the client takes the silence for a failure.
      const waitMs = until(wait.deadline, Math.min(wait.sliceMs ?? WAIT_SLICE_MS, this.shared.timeoutMs / 2));
      try {
        const pending = connection.send<T>(key, [...command, "WAIT", `${waitMs}`]);
        const reply = await abortable(this.#limit(pending, onLate, waitMs), wait.signal);
        this.#keep(connection);
        return reply;
      } catch {
        // The failure may concern only the duplicate, so the shared connection decides the result. After an abort,
        // closing the duplicate ends the wait at the server.
        this.#close(connection);
      }
    }
    await backoff(wait);
    return this.send(key, command, onLate);
  }

  /** `waitMs` is the time for which the command blocks on purpose, and extends the timeout. */
  #limit<T>(pending: Promise<T>, onLate?: OnLate<T>, waitMs = 0): Promise<T> {
    return new Promise((resolve, reject) => {
      let deliver: OnLate<T> | undefined = resolve;
      const timer = setTimeout(() => {
        deliver = onLate;
        reject(unavailable(new Error(`no reply within ${this.timeoutMs} ms (timeoutMs)`)));
      }, Math.min(this.timeoutMs + waitMs, TIMER_MAX_MS));
      const onError = (error: Error) => reject(classified(error));
      pending.then((reply) => deliver?.(reply), onError).then(() => clearTimeout(timer));
    });
  }

  /** Returns an idle duplicate. A new one connects in the background, so that connecting never delays a waiter. */
  #take(): Adapter | undefined {
    for (const [connection, timer] of this.#idle) {
      clearTimeout(timer);
      this.#idle.delete(connection);
      return connection;
    }
    if (this.budget > 0) this.#open().catch(ignore);
    return undefined;
  }

  async #open(): Promise<void> {
    const connection = this.shared.duplicate();
    if (!connection) return;
    this.budget--;
    try {
      // Closing a client does not always stop a connection attempt, so a late success closes it again.
      await this.#limit(connection.connectLike(this.shared), () => void connection.close().catch(ignore));
      this.#keep(connection);
    } catch {
      this.#close(connection);
    }
  }

  #keep(connection: Adapter): void {
    this.#idle.set(connection, setTimeout(() => this.#close(connection), IDLE_MS).unref());
  }

  #close(connection: Adapter): void {
    this.#idle.delete(connection);
    this.budget++;
    connection.close().catch(ignore);
  }
}

/** Wraps a client's error in `CacheUnavailable`, unless it is permanent. */
function classified(error: Error): Error {
  if (/^OOM\b/.test(error.message)) return full(error);

  const isRefusal = ERROR_REPLY.test(error.message) && !UNAVAILABLE.test(error.message);
  return error instanceof TypeError || isRefusal ? error : unavailable(error);
}
