const DEFAULT_PORT = 7070;
const AVOID_MS = 5000;

/** The address of a node or a load balancer, and what the client knows about its health. */
export class Endpoint {
  /** The address in a normal form, which has a port and no final slash. */
  readonly url: string;
  readonly isTls: boolean;
  /** A name or an IP address, without brackets. */
  readonly host: string;
  readonly port: number;
  /** The path before every route. */
  readonly prefix: string;
  /** The id that a discovered address must show. */
  readonly clusterId: string | undefined;
  /** Whether the address may get calls. A discovered address must first show the id of its cluster. */
  isTrusted: boolean;
  /** When the latest reason to avoid the address occurred. */
  failedAt = -Infinity;
  #avoidUntil = 0;

  /**
   * An address from the client's options has no `clusterId`. One that was discovered in the cluster's topology may
   * belong to another cluster, so it has the id that it must show in a response before it is trusted.
   *
   * A client with a CA or a client certificate `requiresTls`, because its user expects the token to be encrypted.
   */
  constructor(text: string, { clusterId, requiresTls }: { clusterId?: string; requiresTls?: boolean } = {}) {
    const hasScheme = text.includes("://");
    const full = hasScheme ? text : `${requiresTls ? "https" : "http"}://${text}`;
    if (/[@?#]/.test(text)) throw refuse(text, "no user, password, query or fragment; a token has its own option");
    if (/\s/.test(text) || !URL.canParse(full)) throw refuse(text, "HOST, HOST:PORT or a URL with http or https");

    const url = new URL(full);
    if (url.protocol !== "http:" && url.protocol !== "https:") throw refuse(text, "the scheme http or https");
    if (requiresTls && url.protocol === "http:") throw refuse(text, "https, because the option ca or cert is set");

    // `URL` drops the scheme's default port, so the text shows whether a bare host has a port.
    this.isTls = url.protocol === "https:";
    const isBareHost = !hasScheme && !/^[^/]*:\d+(\/|$)/.test(text);
    this.port = Number(url.port || (isBareHost ? DEFAULT_PORT : this.isTls ? 443 : 80));
    this.host = url.hostname.replace(/^\[|\]$/g, "");
    this.prefix = url.pathname.replace(/\/+$/, "");
    this.url = `${url.protocol}//${url.hostname}:${this.port}${this.prefix}`;
    this.clusterId = clusterId;
    this.isTrusted = clusterId === undefined;
  }

  get isAvoided(): boolean {
    return performance.now() < this.#avoidUntil;
  }

  /** Makes calls prefer other endpoints for a while. The endpoint is still used if there is no better one. */
  avoid(): void {
    this.failedAt = performance.now();
    this.#avoidUntil = this.failedAt + AVOID_MS;
  }

  stopAvoiding(): void {
    this.#avoidUntil = 0;
  }

  /**
   * Records a broken connection. Another process may listen at a discovered address afterwards, so that address must
   * show the cluster's id again.
   */
  disconnected(): void {
    this.avoid();
    this.isTrusted = this.clusterId === undefined;
  }
}

/** The error leaves out the parts of a URL that can contain credentials. */
function refuse(text: string, expected: string): TypeError {
  const withoutQuery = text.replace(/([?#]).*/s, "$1***");
  const shown = /[?#].*@/s.test(text) ? "***" : withoutQuery.replace(/^(\w+:\/\/)?.*@/s, "$1***@");
  return new TypeError(`invalid endpoint '${shown}': expected ${expected}`);
}
