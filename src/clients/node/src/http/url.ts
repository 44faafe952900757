const DEFAULT_PORT = 7070;

/** An endpoint as it is written in the client's options or in the cluster's topology. */
export class EndpointUrl {
  /** The normal form, which has a port and no final slash. */
  readonly text: string;
  readonly isTls: boolean;
  /** A name or an IP address, without brackets. */
  readonly host: string;
  readonly port: number;
  /** The value of the header `Host`. */
  readonly authority: string;
  /** The path before every route. */
  readonly prefix: string;

  /** A client with a CA or a client certificate `requiresTls`, because its user expects the token to be encrypted. */
  constructor(text: string, { requiresTls }: { requiresTls?: boolean } = {}) {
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
    this.authority = this.port === (this.isTls ? 443 : 80) ? url.hostname : `${url.hostname}:${this.port}`;
    this.text = `${url.protocol}//${url.hostname}:${this.port}${this.prefix}`;
  }
}

/** The error leaves out the parts of a URL that can contain credentials. */
function refuse(text: string, expected: string): TypeError {
  const withoutQuery = text.replace(/([?#]).*/s, "$1***");
  const shown = /[?#].*@/s.test(text) ? "***" : withoutQuery.replace(/^(\w+:\/\/)?.*@/s, "$1***@");
  return new TypeError(`invalid endpoint '${shown}': expected ${expected}`);
}
