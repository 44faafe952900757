import { AbortError, DecodeError } from "../errors.js";
import { parseJson } from "../json.js";
import { aborted, backoff, onAbort, throwIfAborted } from "../waiting.js";
import { BACKOFF_FIRST_MS, type Limits } from "./call.js";
import { bodyOf, type Dispatcher, type Message } from "./dispatcher.js";
import type { Endpoint } from "./endpoint.js";
import type { EventStream, ServerEvent } from "./events.js";
import type { Body } from "./response.js";
import { TokenError } from "./token.js";
import type { Watch, WatchEvent } from "./types.js";
import { keyOf, valueOf } from "./values.js";

/** The interval of the node's `progress` events. Each states that all changes up to `age_ms` ago have been sent. */
const PROGRESS_MS = 500;
/** The watch reconnects when its node's `progress` events have reported more than this lag for this long. */
const LAG_MAX_MS = 2000;
/** An error shows this much of an event, which starts with its key. */
const SHOWN_LENGTH_MAX = 100;

type Stream = { events: EventStream; endpoint: Endpoint };

/**
 * A watch that resumes at another node when its own fails. It resumes from its cursor, which is the position of the
 * latest event in the stream of changes.
 */
export class ResumingWatch implements Watch {
  readonly #dispatcher: Dispatcher;
  readonly #prefix: string | undefined;
  readonly #limits: Limits;
  readonly #closed = new AbortController();
  readonly #unsubscribe: () => void;
  #cursor: string | undefined;
  #stream: Stream | undefined;
  #iterator: AsyncGenerator<WatchEvent, undefined> | undefined;

  constructor(dispatcher: Dispatcher, prefix: string | undefined, after: string | undefined, limits: Limits) {
    this.#dispatcher = dispatcher;
    this.#prefix = prefix;
    this.#cursor = after;
    this.#limits = limits;
    this.#unsubscribe = onAbort(limits.signal, () => this.close());
  }

  async open(): Promise<this> {
    const { signal, deadline } = this.#limits;
    try {
      throwIfAborted(signal);
      await this.#connect(deadline);
      return this;
    } catch (error) {
      this.close();
      throw signal?.aborted ? aborted(signal) : error;
    }
  }

  close(): void {
    this.#unsubscribe();
    this.#closed.abort();
    this.#stream?.events.close();
  }

  next(): Promise<IteratorResult<WatchEvent, undefined>> {
    return (this.#iterator ??= this.#follow()).next();
  }

  async return(): Promise<IteratorResult<WatchEvent, undefined>> {
    this.close();
    return { done: true, value: undefined };
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async #connect(deadline: number): Promise<void> {
    const query = { prefix: this.#prefix, progress: `${PROGRESS_MS}ms` };
    const message: Message = { method: "GET", path: this.#dispatcher.path("watch"), query, progressMs: PROGRESS_MS };
    if (this.#cursor !== undefined) message.headers = { "Last-Event-ID": this.#cursor };

    const reply = await this.#dispatcher.read(message, { ...this.#limits, deadline, signal: this.#closed.signal });
    // This throws if the node has refused the watch.
    bodyOf(reply);

    const { events, endpoint } = reply.response;
    this.#stream = events && { events, endpoint };
    if (this.#closed.signal.aborted) events?.close();
  }

  async *#follow(): AsyncGenerator<WatchEvent, undefined> {
    const closed = this.#closed.signal;
    try {
      // The backoff grows only while streams break soon after they have opened.
      for (let attempt = 0; this.#stream; attempt++) {
        const startedAt = performance.now();
        yield* this.#read(this.#stream);
        if (closed.aborted) break;

        this.#stream.events.close();
        if (performance.now() - startedAt > LAG_MAX_MS) attempt = 0;
        await this.#reconnect(attempt);
      }
    } catch (error) {
      if (!closed.aborted) throw error;
    } finally {
      this.close();
    }
    throwIfAborted(this.#limits.signal);
  }

  /** A call retries its own transient failures, but not those of the token function. */
  async #reconnect(firstAttempt: number): Promise<void> {
    for (let attempt = firstAttempt; ; attempt++) {
      await backoff({ deadline: Infinity, attempt }, BACKOFF_FIRST_MS);
      try {
        return await this.#connect(Infinity);
      } catch (error) {
        if (!(error instanceof TokenError)) throw error;
        if (this.#dispatcher.isClosed) throw new AbortError("the client is closed");
      }
    }
  }

  /** Yields the changes of one stream, until it breaks, ends or lags. */
  async *#read({ events, endpoint }: Stream): AsyncGenerator<WatchEvent, void> {
    let lagsSince: number | undefined;

    for (;;) {
      const event = await events.next().catch(() => undefined);
      if (this.#closed.signal.aborted) return;
      if (!event) return endpoint.disconnected();
      if (event.type === "end") return endpoint.avoid();

      const data = dataOf(event);
      this.#cursor = event.id ?? this.#cursor;

      if (event.type === "progress") {
        lagsSince = data.age_ms > LAG_MAX_MS ? (lagsSince ?? performance.now()) : undefined;
        if (lagsSince !== undefined && performance.now() - lagsSince >= LAG_MAX_MS) return endpoint.avoid();
      }

      const change = changeOf(event.type, data, this.#cursor ?? "");
      if (change) yield change;
    }
  }
}

/** The event has arrived completely, so resuming would only bring it again. A failure therefore ends the watch. */
function dataOf({ id, data }: ServerEvent): Body {
  try {
    return parseJson(data) as Body;
  } catch (cause) {
    const start = JSON.stringify(data.slice(0, SHOWN_LENGTH_MAX));
    const advice = `upgrade the nodes, or resume after its cursor "${id}"`;
    throw new DecodeError(`the watch cannot read the event ${start}: ${advice}`, { cause });
  }
}

function changeOf(type: string, data: Body, cursor: string): WatchEvent | undefined {
  switch (type) {
    case "put": {
      const large = data.large === true;
      return { type, cursor, key: keyOf(data), version: BigInt(data.version), value: valueOf(data), large };
    }
    case "delete":
    case "expire":
    case "evict":
      return { type, cursor, key: keyOf(data), version: BigInt(data.version) };
    case "invalidate": {
      const version = data.version === undefined ? undefined : BigInt(data.version);
      return { type, cursor, slots: data.slots, tag: data.tag, prefix: data.prefix, version };
    }
    case "reset":
      return { type, cursor };
    default:
      return undefined;
  }
}
