import type { ClientRequest, IncomingMessage } from "node:http";
import type { TLSSocket } from "node:tls";
import { ignore } from "../errors.js";
import { parseJson } from "../json.js";
import type { Connections, Request } from "./connections.js";
import type { Endpoint } from "./endpoint.js";
import { EventStream } from "./events.js";
import type { Borrower, Connection } from "./pool.js";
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
export class Attempt implements Borrower {
  /** Rejects if no connection is made, or if the response is lost or malformed. */
  readonly response: Promise<Response>;
  /** Whether the endpoint may have received the request. */
  isSent = false;
  /** Whether the TLS handshake has failed because of a certificate. */
  isCertificateRejected = false;
  /**
   * The time from which silence counts. It is in the future while the attempt is in the queue, and while the server may
   * be busy with the request.
   */
  silentSince = Infinity;
  /** Whether the node has accepted a watch, whose first event is still to come. */
  isStreaming = false;
  /** Why the call has sent this attempt. */
  kind: AttemptReport["kind"] = "first";
  readonly isExempt: boolean;
  /** The time for which the server may be silent on purpose. */
  readonly #extensionMs: number;
  readonly #createdAt = performance.now();
  #sentAt = 0;
  #sentAtWall = 0;
  #connection: Connection | undefined;
  #outgoing: ClientRequest | undefined;
  /** Whether the endpoint counts this attempt among the requests that it owes a response. */
  #isInFlight = false;
  #resolve!: (response: Response) => void;
  #reject!: (error: unknown) => void;

  /** `waitMs` is the time for which the server may wait on purpose. */
  constructor(
    private readonly connections: Connections,
    readonly endpoint: Endpoint,
    private readonly request: Request,
    waitMs = 0,
    readonly onQueueChange: () => void = ignore,
  ) {
    this.isExempt = request.isExempt === true;
    this.#extensionMs = waitMs + Math.floor((request.body?.length ?? 0) * UPLOAD_MS_PER_BYTE);
    this.response = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
    endpoint.pool.acquire(this);
  }

  /** Whether the attempt is still waiting for a connection. */
  get isQueued(): boolean {
    return this.#connection === undefined;
  }

  start(connection: Connection): void {
    this.#connection = connection;
    this.#sentAt = performance.now();
    this.#sentAtWall = Date.now();
    this.silentSince = this.#sentAt + this.#extensionMs;

    // A discovered address that has never responded must not count as a failed node of the cluster.
    this.#isInFlight = this.endpoint.isTrusted;
    if (this.#isInFlight) this.endpoint.requestStarted(this.#sentAt, this.#extensionMs);

    if (this.request.isBackground) connection.socket.unref();
    else connection.socket.ref();
    if (connection.onDialled) connection.onDialled = (error) => (error ? this.#fail(error) : this.#send(connection));
    else this.#send(connection);
  }

  /** Closes the connection if the request was sent, so that a server which is waiting on purpose stops. */
  cancel(): void {
    this.#endFlight();
    if (!this.#connection) this.endpoint.pool.leaveQueue(this);
    else if (this.#connection.onDialled) this.endpoint.pool.abandonDial(this.#connection);
    else this.#outgoing?.destroy();
  }

  report(result: AttemptReport["result"]): AttemptReport {
    const durationMs = performance.now() - this.#createdAt;
    return { endpoint: this.endpoint.label, kind: this.kind, result, durationMs };
  }

  #send({ socket }: Connection): void {
    try {
      this.#outgoing = this.connections.open(this.endpoint, this.request, socket);
    } catch (error) {
      socket.destroy();
      return this.#fail(error as Error);
    }

    this.isSent = true;
    this.#outgoing.on("error", (error) => this.#fail(error));
    this.#outgoing.on("response", (message) => this.#receive(message)).end(this.request.body);
  }

  #fail(error: Error): void {
    const isRejectedHere = Boolean((this.#connection?.socket as TLSSocket).authorizationError);
    this.isCertificateRejected = isRejectedHere || CERTIFICATE_ALERT.test(error.message);
    if (this.isCertificateRejected) this.isSent = false;

    this.#endFlight();
    this.#reject(error);
  }

  #endFlight(): void {
    if (this.#isInFlight) this.endpoint.requestEnded(this.#extensionMs);
    this.#isInFlight = false;
  }

  #onBytes(): void {
    this.silentSince = performance.now();
    this.endpoint.bytesReceived(this.silentSince);
  }

  #receive(message: IncomingMessage): void {
    const { progressMs } = this.request;
    if (message.statusCode === 200 && progressMs !== undefined) {
      this.#openStream(message, progressMs).catch(this.#reject);
      return;
    }

    const chunks: Buffer[] = [];
    this.#onBytes();
    message.on("error", (error) => this.#fail(error));
    message.on("data", (chunk: Buffer) => {
      chunks.push(chunk);
      this.#onBytes();
    });
    message.on("end", () => {
      this.#endFlight();
      this.#onBytes();
      this.#finish(message, parseBody(chunks), undefined);
    });
  }

  /**
   * A watch is open when its first event has arrived. If no key changes, that is a `progress` event, which the node
   * sends every `progressMs`. For the endpoint, only the headers count as a response.
   */
  async #openStream(message: IncomingMessage, progressMs: number): Promise<void> {
    this.isStreaming = true;
    this.#endFlight();
    this.#onBytes();
    const onBytes = () => (this.silentSince = performance.now() + progressMs);
    onBytes();

    const events = new EventStream(message, onBytes);
    const first = await events.peek();
    if (first.type === "end") throw new Error(`the node has ended the watch: ${first.data}`);
    this.#finish(message, {}, events);
  }

  #finish({ statusCode: status = 0, headers }: IncomingMessage, body: Body, events: EventStream | undefined): void {
    // A success must have the expected field. For a watch, it must have opened the stream.
    const { expects, progressMs } = this.request;
    if (isSuccess({ status, body }) && (expects ? !(expects in body) : progressMs !== undefined && !events)) {
      const advice = "check that the endpoint is Quorate's HTTP API";
      return this.#reject(new Error(`the response with status ${status} is malformed; ${advice}`));
    }

    // A refusal can arrive while the body is still being sent, and the upload would then occupy the connection.
    if (!events && !this.#outgoing?.writableFinished) this.cancel();

    const time = `${headers["x-quorate-cluster-time-ms"]}`;
    this.#resolve({
      status,
      headers,
      body,
      events,
      endpoint: this.endpoint,
      clusterTimeMs: /^\d+$/.test(time) ? Number(time) : undefined,
      sentAt: this.#sentAt,
      sentAtWall: this.#sentAtWall,
      durationMs: performance.now() - this.#sentAt,
    });
  }
}

function parseBody(chunks: Buffer[]): Body {
  try {
    const body = parseJson((chunks.length === 1 ? chunks[0]! : Buffer.concat(chunks)).toString());
    return typeof body === "object" && body !== null ? body : {};
  } catch {
    // `/readyz` and the error pages of proxies are not JSON.
    return {};
  }
}
