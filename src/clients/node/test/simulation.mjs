// A clock, a network and a resolver that a test controls, so that it can assert the exact schedule of attempts.

import dns from "node:dns";
import net from "node:net";
import { Duplex } from "node:stream";
import { setImmediate as nextIteration } from "node:timers/promises";
import { Client } from "quorate";

/** The longest chain of events without a delay is a timer, a dial, a response, and a further request. */
const SETTLE_ITERATIONS = 8;
const BODY = JSON.stringify({ key: "k", value: 1, version: 1, invalidated: true, fence: 1, released: true });

export class Simulation {
  now = 0;
  /** Each request as `{ at, address, path, head, socket, respond }`. */
  requests = [];
  sockets = [];
  /** Each lookup as `{ at, name }`. */
  lookups = [];
  /** The behaviour of an address: `paused` accepts requests, `partitioned` ends no dial, and `dead` refuses it. */
  faults = {};
  /** Returns the time that a node without a fault takes for a request. */
  latencyMs = () => 0;
  /** The result of a lookup: `{ addresses, delayMs }`. It fails if there are no addresses. */
  names = {};
  timers = new Set();

  constructor(t) {
    this.t = t;
    t.mock.method(performance, "now", () => this.now);
    t.mock.method(Date, "now", () => this.now);
    t.mock.method(globalThis, "setTimeout", (callback, delayMs) => this.#setTimer(callback, delayMs));
    t.mock.method(globalThis, "clearTimeout", (timer) => this.timers.delete(timer));
    t.mock.method(net, "connect", ({ host }) => this.#connect(host));
    t.mock.method(dns, "lookup", (name, _, callback) => this.#lookup(name, callback));
  }

  client(endpoints, options) {
    const client = new Client({ endpoints, ...options });
    this.t.after(() => client.close());
    return client;
  }

  /** Returns an object that gets the time at which the call ends, and its `value` or its `error`. */
  track(call) {
    const result = {};
    const record = (fields) => Object.assign(result, fields, { at: this.now });
    call.then((value) => record({ value }), (error) => record({ error }));
    return result;
  }

  /** Moves the clock to this time, and runs each timer at its own time. */
  async runUntil(time) {
    for (;;) {
      for (let count = 0; count < SETTLE_ITERATIONS; count++) await nextIteration();
      const next = Math.min(...Array.from(this.timers, ({ at }) => at));
      if (next > time) break;

      this.now = next;
      for (const timer of [...this.timers]) if (timer.at === next && this.timers.delete(timer)) timer.callback();
    }
    this.now = time;
  }

  /** Starts a call at each of these times. */
  async callAt(times, call) {
    const results = [];
    for (const time of times) {
      await this.runUntil(time);
      results.push(this.track(call()));
      await this.runUntil(time);
    }
    return results;
  }

  /** Returns the requests for the paths with this prefix, as `TIME ADDRESS`. */
  schedule(prefix = "/v1") {
    return this.requests.filter(({ path }) => path.startsWith(prefix)).map(({ at, address }) => `${at} ${address}`);
  }

  openSockets(address) {
    return this.sockets.filter((socket) => socket.address === address && !socket.destroyed);
  }

  #setTimer(callback, delayMs) {
    const timer = { at: this.now + delayMs, callback, unref: () => timer };
    this.timers.add(timer);
    return timer;
  }

  #connect(address) {
    const respond = (status = 200, body = BODY) => {
      const headers = `X-Quorate-Cluster-Time-Ms: 1000000\r\nContent-Length: ${body.length}`;
      socket.push(`HTTP/1.1 ${status} Status\r\n${headers}\r\n\r\n${body}`);
    };
    const write = (chunk, _, done) => {
      const [head, path] = /^[A-Z]+ (\S+) HTTP.*/s.exec(chunk) ?? [];
      if (head) this.requests.push({ at: this.now, address, path, head, socket, respond });
      if (head && !this.faults[address]) {
        const latencyMs = this.latencyMs(this.requests.at(-1));
        if (latencyMs > 0) this.#setTimer(() => socket.destroyed || respond(), latencyMs);
        else setImmediate(respond);
      }
      done();
    };

    // A real socket emits `close` in a later iteration of the event loop than `error`.
    const destroy = (error, done) => {
      done(error);
      setImmediate(() => socket.emit("close"));
    };

    const socket = Object.assign(new Duplex({ write, read() {}, destroy, emitClose: false }), { address });
    for (const method of ["setNoDelay", "setTimeout", "ref", "unref"]) socket[method] = () => socket;
    this.sockets.push(socket);

    if (this.faults[address] === "dead") process.nextTick(() => socket.destroy(new Error("connect ECONNREFUSED")));
    else if (this.faults[address] !== "partitioned") process.nextTick(() => socket.emit("connect"));
    return socket;
  }

  #lookup(name, callback) {
    this.lookups.push({ at: this.now, name });
    const { addresses, delayMs = 0 } = this.names[name] ?? {};
    const results = addresses?.map((address) => ({ address }));
    this.#setTimer(() => callback(results ? null : new Error(`getaddrinfo ENOTFOUND ${name}`), results), delayMs);
  }
}
