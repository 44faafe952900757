import http from "node:http";
import https from "node:https";
import net from "node:net";
import tls from "node:tls";
import type { Endpoint } from "./endpoint.js";
import { Resolver } from "./resolver.js";
import { checkToken, type TokenFunction } from "./token.js";

export interface Request {
  method: "GET" | "PUT" | "PATCH" | "POST" | "DELETE";
  /** The percent-encoded route, with its query. */
  path: string;
  headers?: Record<string, string>;
  body?: Buffer | undefined;
  /** A field of the body of every success. A success without it is malformed. */
  expects?: string | undefined;
  /** Whether to leave out the bearer token, which is the client's credential. */
  isAnonymous?: boolean | undefined;
  /** The result of the token function for this request's call. */
  token?: string | undefined;
  /** Whether the process may exit while the request is in flight. */
  isBackground?: boolean;
  /** Whether the request is exempt from the connection limit, because it is urgent or lasts long. */
  isExempt?: boolean | undefined;
  /** For a watch: the time between its `progress` events. */
  progressMs?: number;
}

export interface ConnectionSettings {
  token: string | TokenFunction | undefined;
  secureContext: () => tls.SecureContext;
  /** The most connections to one endpoint. */
  limit: number;
  hedgeDelayMs: number;
}

/** Opens the sockets and the requests of one client, and owns its token. */
export class Connections {
  readonly resolver = new Resolver();
  readonly limit: number;
  /** The client's hedge delay, which is also the silence after which an endpoint is avoided. */
  readonly hedgeDelayMs: number;
  readonly #token: string | TokenFunction | undefined;
  readonly #secureContext: () => tls.SecureContext;
  readonly #sockets = new Set<net.Socket>();
  readonly #closing = new AbortController();
  readonly #closed = new AbortController();
  /** Aborted when the client's `close` is called. */
  readonly closing: AbortSignal = this.#closing.signal;
  /** Aborted when `close` has stopped waiting for the releases of locks. */
  readonly closed: AbortSignal = this.#closed.signal;

  constructor({ token, secureContext, limit, hedgeDelayMs }: ConnectionSettings) {
    if (token !== undefined && typeof token !== "function") checkToken(token);
    this.#token = token;
    this.#secureContext = secureContext;
    this.limit = limit;
    this.hedgeDelayMs = hedgeDelayMs;
  }

  get tokenFunction(): TokenFunction | undefined {
    return typeof this.#token === "function" ? this.#token : undefined;
  }

  /** Connects to the endpoint's address. The certificate is checked against the host of its URL. */
  dial({ address, service: { url, host } }: Endpoint): net.Socket {
    const options = { host: address, port: url.port };
    const servername = host.isName ? host.name : undefined;
    const socket = url.isTls
      ? tls.connect({ ...options, servername, secureContext: this.#secureContext(), rejectUnauthorized: true })
      : net.connect(options);

    this.#sockets.add(socket);
    return socket.setNoDelay().on("close", () => this.#sockets.delete(socket));
  }

  /** Starts a request. Unlike `fetch`, this neither normalises the path nor follows a redirect. */
  open({ service: { url, clusterId } }: Endpoint, request: Request, socket: net.Socket): http.ClientRequest {
    // Without an agent, `node:http` keeps the connection open only if the request has this `Connection` header.
    const headers: http.OutgoingHttpHeaders = { Host: url.authority, Connection: "keep-alive" };
    Object.assign(headers, request.headers);

    const token = request.token ?? this.#token;
    if (typeof token === "string" && !request.isAnonymous) headers["Authorization"] = `Bearer ${token}`;
    // A node of another cluster refuses a request with this header. Only a discovered address has a `clusterId`.
    if (clusterId !== undefined) headers["X-Quorate-Cluster-Id"] = clusterId;
    if (request.body) {
      headers["Content-Type"] = "application/json";
      headers["Content-Length"] = request.body.length;
    }

    const { host, port, prefix, isTls } = url;
    const path = prefix + request.path;
    const options = { host, port, method: request.method, path, headers, createConnection: () => socket };
    return isTls ? https.request(options) : http.request(options);
  }

  /** Ends the calls, except those that `outlivesClose` marks. */
  beginClose(): void {
    this.#closing.abort();
  }

  close(): void {
    this.#closed.abort();
    for (const socket of this.#sockets) socket.destroy();
  }
}
