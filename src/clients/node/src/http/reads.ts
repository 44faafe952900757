// Reads of one key. Those of one turn of the event loop share a request. A read never joins a request that has been
// sent, so it stays linearizable. docs/reference/http-clients.md has the rules.

import { CacheUnavailable, isTransient, TimeoutError } from "../errors.js";
import { aborted, onAbort, SilenceTimer, until } from "../waiting.js";
import { batchJson } from "./batch.js";
import type { Call, Limits, Reply } from "./call.js";
import type { Dispatcher, Message } from "./dispatcher.js";
import type { Endpoint } from "./endpoint.js";
import { Gathering } from "./gathering.js";
import { type Body, isSuccess, problemType, type Result } from "./response.js";
import type { Service } from "./service.js";
import { requestToken } from "./token.js";
import type { Key, ReadOptions } from "./types.js";
import { checkedKey, keyJson } from "./values.js";

const SHARED_READS_MAX = 128;

/** A response to a `GET`, or the result of a shared read, which has no headers. */
export type ReadReply = { response: Result & { endpoint: Endpoint }; outcome: Reply["outcome"] };

/** A call that waits for its result. */
interface Read {
  key: string | Buffer;
  consistency: ReadOptions["consistency"];
  limits: Limits;
  /** The result of the token function, if the client has one. */
  token: string | undefined;
  /** The order of preference, once the read is about to be sent. */
  services: readonly Service[] | undefined;
  resolve(reply: ReadReply): void;
  reject(error: unknown): void;
}

export class Reads {
  readonly #gathering = new Gathering<Read>((reads) => this.#send(reads));
  /** When the first read of the current turn began to wait. */
  #gathersSince: number | undefined;

  constructor(private readonly dispatcher: Dispatcher, private readonly isSharing: boolean) {}

  /** Returns what a `GET` of the key would return. An invalid key throws at once. */
  get(given: Key, consistency: Read["consistency"], limits: Limits): Promise<ReadReply> {
    const key = checkedKey(given);
    const { tokenFunction } = this.dispatcher;
    if (!tokenFunction) return this.#start(key, consistency, limits, undefined);
    return requestToken(tokenFunction, limits).then((token) => this.#start(key, consistency, limits, token));
  }

  #start(key: Read["key"], consistency: Read["consistency"], limits: Limits, token: Read["token"]): Promise<ReadReply> {
    return new Promise((resolve, reject) => {
      const read: Read = { key, consistency, limits, token, services: undefined, resolve, reject };
      if (!this.isSharing) return this.#sendAlone(read, limits);

      this.#gathersSince ??= performance.now();
      this.#gathering.add(read);
    });
  }

  #send(reads: Read[]): void {
    const now = performance.now();
    for (const read of reads) read.limits = afterTurn(read.limits, this.#gathersSince!, now);
    this.#gathersSince = undefined;

    for (const group of reads.length === 1 ? [reads] : this.#divide(reads, now)) {
      const first = group[0]!;
      // No caller is on the stack, so an exception would end the process.
      try {
        if (group.length === 1) this.#sendAlone(first, first.limits);
        else this.#sendShared(group);
      } catch (error) {
        for (const read of group) read.reject(error);
      }
    }
  }

  /** Divides the reads into those that can share a request. */
  #divide(reads: Read[], now: number): Read[][] {
    const groups: Read[][] = [];
    const open = new Map<string, Read[]>();
    let group: Read[] | undefined;

    for (const read of reads) {
      const { limits, consistency, token } = read;
      // A read that has already ended gets its error from a call of its own, which sends nothing.
      if (limits.signal?.aborted || now >= limits.deadline) {
        groups.push([read]);
        continue;
      }

      // Most reads are like the previous one, and then need no lookup.
      read.services = this.dispatcher.servicesFor(read.key);
      if (!group || group.length === SHARED_READS_MAX || !isAlike(group[0]!, read)) {
        const kind = `${limits.timeoutMs} ${consistency} ${firstUsable(read.services, now)?.url.text} ${token}`;
        group = open.get(kind);
        if (!group || group.length === SHARED_READS_MAX) {
          open.set(kind, (group = []));
          groups.push(group);
        }
      }
      group.push(read);
    }
    return groups;
  }

  #sendAlone(read: Read, limits: Limits): void {
    const message = this.dispatcher.forKey("GET", read.key);
    message.query = { consistency: read.consistency };
    message.expects = "version";
    message.token = read.token;
    message.services = read.services;
    this.dispatcher.read(message, limits).then(read.resolve, read.reject);
  }

  #sendShared(reads: Read[]): void {
    const { consistency, token, services } = reads[0]!;
    const start = `{"op":"get","ns":${JSON.stringify(this.dispatcher.namespace)},`;
    const body = batchJson(reads.map(({ key }) => `${start}${keyJson(key)}}`));
    const query = { shared: "true", consistency };
    const message: Message = { method: "POST", path: "/v1/batch", query, body, token, services, expects: "results" };

    const request = new SharedRequest(reads, (limits) => this.dispatcher.startRead(message, limits));
    request.call.reply.then((reply) => this.#distribute(reply, reads, request)).catch((error) => request.fail(error));
  }

  #distribute(reply: Reply, reads: Read[], request: SharedRequest): void {
    const { status, body, endpoint } = reply.response;
    // The call has retried this refusal for as long as each read would have.
    if (isTransient(status, problemType(reply.response))) return request.fail();

    // Any other refusal may be caused by one of the reads, so each is sent alone and gets its own result.
    const hasResults = isSuccess(reply.response) && body.results?.length === reads.length;
    const waiting = request.end();
    for (const [index, read] of reads.entries()) {
      if (!waiting.has(read)) continue;

      const item: Body | undefined = hasResults ? body.results[index] : undefined;
      if (isHitOrMiss(item)) {
        read.resolve({ response: { status: item.status, body: item, endpoint }, outcome: undefined });
      } else if (performance.now() >= read.limits.deadline) {
        read.reject(new TimeoutError(`no result after ${read.limits.timeoutMs} ms`));
      } else {
        // The node gets a share of the time that is left, so that its refusal still arrives before the deadline.
        this.#sendAlone(read, { ...read.limits, timeoutMs: until(read.limits.deadline) });
      }
    }
  }
}

/** One hedged call for several reads. Each read leaves at its own deadline or abort, and the last one cancels it. */
class SharedRequest {
  readonly call: Call;
  readonly #waiting: Set<Read>;
  readonly #unsubscribes: (() => void)[] = [];
  #timer: SilenceTimer | undefined;

  constructor(reads: Read[], start: (limits: Limits) => Call) {
    this.#waiting = new Set(reads);
    let [earliest, latest] = [Infinity, -Infinity];
    for (const read of reads) {
      const { deadline, signal } = read.limits;
      earliest = Math.min(earliest, deadline);
      latest = Math.max(latest, deadline);
      if (signal) this.#unsubscribes.push(onAbort(signal, () => this.#abort(read, signal)));
    }

    this.call = start({ deadline: latest, timeoutMs: reads[0]!.limits.timeoutMs });
    if (earliest < latest) this.#timer = new SilenceTimer(earliest, () => this.#expire(latest));
  }

  /** Returns the reads that still wait for their results. */
  end(): ReadonlySet<Read> {
    this.#timer?.cancel();
    for (const unsubscribe of this.#unsubscribes) unsubscribe();
    return this.#waiting;
  }

  /** Ends the reads after the call has failed with this error, or else with a refusal. */
  fail(error?: unknown): void {
    for (const read of this.end()) {
      if (error === undefined || error instanceof CacheUnavailable) this.#reportFailure(read);
      else read.reject(error);
    }
  }

  /** Gives the read the call's latest refusal, or an error object of its own. */
  #reportFailure({ resolve, reject }: Read): void {
    this.call.reportFailure(undefined, resolve, reject);
  }

  #abort(read: Read, signal: AbortSignal): void {
    this.#waiting.delete(read);
    read.reject(aborted(signal));
    if (this.#waiting.size === 0) this.call.cancel();
  }

  #expire(latest: number): void {
    const now = performance.now();
    // The call's own timer ends it, and all reads that are left.
    if (now >= latest) return;

    let next = Infinity;
    for (const read of this.#waiting) {
      if (now < read.limits.deadline) next = Math.min(next, read.limits.deadline);
      else if (this.#waiting.delete(read)) this.#reportFailure(read);
    }

    if (this.#waiting.size === 0) this.call.cancel();
    else this.#timer = new SilenceTimer(next, () => this.#expire(latest));
  }
}

/**
 * Lets a turn use at most half of a read's timeout. Otherwise, code that blocks the event loop would fail a read before
 * it is sent, whereas a read that had left at once would find its response waiting.
 */
function afterTurn(limits: Limits, turnStart: number, now: number): Limits {
  const deadline = now + Math.min(limits.timeoutMs / 2, limits.deadline - turnStart);
  return deadline > limits.deadline ? { ...limits, deadline } : limits;
}

function isAlike(a: Read, b: Read): boolean {
  const hasSameOptions = a.limits.timeoutMs === b.limits.timeoutMs && a.consistency === b.consistency;
  return hasSameOptions && a.token === b.token && a.services === b.services;
}

/** Returns where the first attempt of a call would go. If every endpoint is avoided, that is the first of them. */
function firstUsable(services: readonly Service[], now: number): Service | undefined {
  const isUsable = (endpoint: Endpoint) => endpoint.isTrusted && !endpoint.isAvoided(now);
  return services.find(({ endpoints }) => endpoints.some(isUsable)) ?? services[0];
}

function isHitOrMiss(item: Body | undefined): item is Body {
  if (item?.status === 200) return item.version !== undefined;
  return item?.status === 404 && problemType({ status: 404, body: item }) === "miss";
}
