import http from "node:http";
import https from "node:https";
import type { SecureContext } from "node:tls";
import type { Endpoint } from "./endpoint.js";
import { checkToken, type TokenFunction } from "./token.js";

/** An idle connection is closed after this time, before a node or a proxy would close it under a new request. */
const IDLE_MS = 15_000;

export interface Request {
  method: "GET" | "PUT" | "PATCH" | "POST" | "DELETE";
  /** The percent-encoded route, with its query. */
  path: string;
  headers?: Record<string, string>;
  body?: Buffer | undefined;
  /** A field of the body of every success. A success without it is malformed. */
  expects?: string | undefined;
  /** Whether to leave out the bearer token, which is the client's credential. */
  isAnonymous?: boolean;
  /** The result of the token function for this request's call. */
  token?: string;
  /** Whether the process may exit while the request is in flight. */
  isBackground?: boolean;
  /** For a watch: the time between its `progress` events. */
  progressMs?: number;
}

/** The pools of connections, and the owner of the token. An idle connection does not keep the process alive. */
export class Connections {
  isClosed = false;
  readonly #token: string | TokenFunction | undefined;
  readonly #secureContext: () => SecureContext;
  readonly #http = new http.Agent({ keepAlive: true, timeout: IDLE_MS });
  readonly #https = new https.Agent({ keepAlive: true, timeout: IDLE_MS, rejectUnauthorized: true });

  constructor(token: string | TokenFunction | undefined, secureContext: () => SecureContext) {
    if (token !== undefined && typeof token !== "function") checkToken(token);
    this.#token = token;
    this.#secureContext = secureContext;
  }

  get tokenFunction(): TokenFunction | undefined {
    return typeof this.#token === "function" ? this.#token : undefined;
  }

  /** Starts a request. Unlike `fetch`, this neither normalises the path nor follows a redirect. */
  open(endpoint: Endpoint, request: Request): http.ClientRequest {
    const headers: http.OutgoingHttpHeaders = { ...request.headers };
    const token = request.token ?? this.#token;
    if (typeof token === "string" && !request.isAnonymous) headers["Authorization"] = `Bearer ${token}`;
    // A node of another cluster refuses a request with this header. Only a discovered address has a `clusterId`.
    if (endpoint.clusterId !== undefined) headers["X-Quorate-Cluster-Id"] = endpoint.clusterId;
    if (request.body) {
      headers["Content-Type"] = "application/json";
      headers["Content-Length"] = request.body.length;
    }

    const { host, port, prefix } = endpoint;
    const options = { host, port, method: request.method, path: prefix + request.path, headers };
    if (!endpoint.isTls) return http.request({ ...options, agent: this.#http });

    const secureOptions = { ...options, agent: this.#https, secureContext: this.#secureContext() };
    return https.request(secureOptions);
  }

  close(): void {
    this.isClosed = true;
    this.#http.destroy();
    this.#https.destroy();
  }
}
