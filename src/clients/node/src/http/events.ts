import type { IncomingMessage } from "node:http";
import { SilenceTimer } from "../waiting.js";

/** A healthy node sends a `progress` event every 500 ms, so a stream that is silent for this long is broken. */
const SILENCE_MAX_MS = 2000;

/** `data` is JSON text. The watch parses it, because a failure of this stream makes the watch resume. */
export type ServerEvent = { type: string; id: string | undefined; data: string };

/** Parses the server-sent events of a watch. It reads from the socket only while a caller waits for an event. */
export class EventStream {
  readonly #chunks: AsyncIterator<string>;
  readonly #events: ServerEvent[] = [];
  #partialLine = "";
  #fields: Record<string, string> = {};

  constructor(private readonly message: IncomingMessage, private readonly onBytes: () => void) {
    this.#chunks = message.setEncoding("utf8")[Symbol.asyncIterator]();
  }

  /** Returns the next event without consuming it. Throws if the stream ends, breaks or stays silent. */
  async peek(): Promise<ServerEvent> {
    while (!this.#events[0]) {
      const onSilence = () => this.message.destroy(new Error(`the watch was silent for ${SILENCE_MAX_MS} ms`));
      const timer = new SilenceTimer(performance.now() + SILENCE_MAX_MS, onSilence);
      const chunk = await this.#chunks.next().finally(() => timer.cancel());
      if (chunk.done) throw new Error("the stream of the watch has ended");

      this.onBytes();
      this.#parse(chunk.value);
    }
    return this.#events[0];
  }

  async next(): Promise<ServerEvent> {
    const event = await this.peek();
    this.#events.shift();
    return event;
  }

  close(): void {
    this.message.destroy();
  }

  #parse(chunk: string): void {
    const lines = chunk.split("\n");
    lines[0] = this.#partialLine + lines[0];
    this.#partialLine = lines.pop() ?? "";

    for (const line of lines) {
      const [, name, value = ""] = /^([^:\r]*):? ?([^\r]*)/.exec(line) ?? [];
      if (name) this.#fields[name] = value;
      if (line !== "" && line !== "\r") continue;

      // The server puts the data of an event on one line.
      const { event, id, data } = this.#fields;
      if (event) this.#events.push({ type: event, id, data: data || "{}" });
      this.#fields = {};
    }
  }
}
