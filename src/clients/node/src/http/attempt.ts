import type { ClientRequest, IncomingMessage } from "node:http";
import type { TLSSocket } from "node:tls";
import { parseJson } from "../json.js";
import type { Connections, Request } from "./connections.js";
import type { Endpoint } from "./endpoint.js";
import { EventStream } from "./events.js";
import { type Body, isSuccess, type Response } from "./response.js";
import type { AttemptReport } from "./types.js";

/** An upload may take one second for each MiB before the endpoint counts as silent. */
const UPLOAD_MS_PER_BYTE = 1000 / 2 ** 20;
/** In TLS 1.3, the server's rejection of a client certificate arrives after the client has finished its handshake. */
const CERTIFICATE_ALERT = /alert.*(certificate|unknown.ca)/i;

/**
 * One HTTP request of a call. It records what the call needs to decide on a retry: whether the request may have been
 * received, and since when the endpoint has been silent.
 */
export class Attempt {
  /** Rejects if no connection is made, or if the response is lost or malformed. */
  readonly response: Promise<Response>;
  /** Whether the endpoint may have received the request. */
  isSent = false;
  /** Whether the TLS handshake has failed because of a certificate. */
  isCertificateRejected = false;
  /** The time from which silence counts. It is in the future while the server may be busy with the request. */
  silentSince: number;
  /** Why the call has sent this attempt. */
  kind: AttemptReport["kind"] = "first";
  readonly #sentAt = performance.now();
  readonly #sentAtWall = Date.now();
  #outgoing: ClientRequest | undefined;

  /** `waitMs` is the time for which the server may wait on purpose. */
  constructor(connections: Connections, readonly endpoint: Endpoint, private readonly request: Request, waitMs = 0) {
    this.silentSince = this.#sentAt + waitMs + (request.body?.length ?? 0) * UPLOAD_MS_PER_BYTE;
    this.response = this.#send(connections).then((message) => this.#receive(message));
  }

  /** Closes the connection, so that a server which is waiting on purpose stops. */
  cancel(): void {
    this.#outgoing?.destroy();
  }

  report(result: AttemptReport["result"]): AttemptReport {
    return { endpoint: this.endpoint.url, kind: this.kind, result, durationMs: performance.now() - this.#sentAt };
  }

  #send(connections: Connections): Promise<IncomingMessage> {
    return new Promise((resolve, reject) => {
      const outgoing = (this.#outgoing = connections.open(this.endpoint, this.request));

      outgoing.on("socket", (socket) => {
        if (this.request.isBackground) socket.unref();
        if (outgoing.reusedSocket) this.isSent = true;
        else socket.once(this.endpoint.isTls ? "secureConnect" : "connect", () => (this.isSent = true));
      });

      outgoing.on("error", (error) => {
        const isRejectedHere = Boolean((outgoing.socket as TLSSocket | null)?.authorizationError);
        this.isCertificateRejected = isRejectedHere || CERTIFICATE_ALERT.test(error.message);
        if (this.isCertificateRejected) this.isSent = false;
        reject(error);
      });

      outgoing.on("response", resolve).end(this.request.body);
    });
  }

  async #receive(message: IncomingMessage): Promise<Response> {
    const { statusCode: status = 0, headers } = message;
    const { expects, progressMs } = this.request;
    this.isSent = true;

    const isStream = status === 200 && progressMs !== undefined;
    const events = isStream ? await this.#openStream(message, progressMs) : undefined;
    const body = isStream ? {} : await this.#readBody(message);
    // A success must have the expected field. For a watch, it must have opened the stream.
    if (isSuccess({ status, body }) && (expects ? !(expects in body) : progressMs !== undefined && !events)) {
      throw new Error(`the response with status ${status} is malformed; check that the endpoint is Quorate's HTTP API`);
    }

    // A refusal can arrive while the body is still being sent, and the upload would then occupy the connection.
    if (!events && !this.#outgoing?.writableFinished) this.cancel();

    const time = `${headers["x-quorate-cluster-time-ms"]}`;
    const clusterTimeMs = /^\d+$/.test(time) ? Number(time) : undefined;
    const times = { sentAt: this.#sentAt, sentAtWall: this.#sentAtWall, durationMs: performance.now() - this.#sentAt };
    return { status, headers, body, events, endpoint: this.endpoint, clusterTimeMs, ...times };
  }

  /**
   * A watch is open when its first event has arrived. If no key changes, that is a `progress` event, which the node
   * sends every `progressMs`.
   */
  async #openStream(message: IncomingMessage, progressMs: number): Promise<EventStream> {
    const onBytes = () => (this.silentSince = performance.now() + progressMs);
    onBytes();

    const events = new EventStream(message, onBytes);
    const first = await events.peek();
    if (first.type === "end") throw new Error(`the node has ended the watch: ${first.data.detail}`);
    return events;
  }

  #readBody(message: IncomingMessage): Promise<Body> {
    return new Promise((resolve, reject) => {
      const chunks: Buffer[] = [];
      this.silentSince = performance.now();

      message.on("data", (chunk: Buffer) => {
        chunks.push(chunk);
        this.silentSince = performance.now();
      });
      message.on("error", reject).on("end", () => resolve(parseBody(chunks)));
    });
  }
}

function parseBody(chunks: Buffer[]): Body {
  try {
    const body = parseJson(Buffer.concat(chunks).toString());
    return typeof body === "object" && body !== null ? body : {};
  } catch {
    // `/readyz` and the error pages of proxies are not JSON.
    return {};
  }
}
