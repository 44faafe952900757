import type { Connections } from "./connections.js";
import { Pool } from "./pool.js";
import type { Service } from "./service.js";

/** One address of a node or a load balancer, and what the client knows about its health. */
export class Endpoint {
  /** The URL, and after it the address if the URL has a host name. */
  readonly label: string;
  readonly pool: Pool;
  /** Whether the address may get calls. A discovered address must first show the id of its cluster. */
  isTrusted: boolean;
  /**
   * The time from which calls prefer other endpoints. While the endpoint owes a response, this is the time at which its
   * silence will have lasted for the hedge delay, so no timer is needed.
   */
  avoidedFrom = Infinity;
  /** When the latest background probe began. */
  probedAt = -Infinity;
  isBeingProbed = false;
  readonly #hedgeDelayMs: number;
  /** The number of requests in flight that have no extension, and so should get a response at once. */
  #ordinaryRequests = 0;

  constructor(readonly service: Service, readonly address: string, connections: Connections) {
    const { url, host, clusterId } = service;
    this.label = host.isName ? `${url.text} (${address})` : url.text;
    this.pool = new Pool(connections.limit, () => connections.dial(this));
    this.isTrusted = clusterId === undefined;
    this.#hedgeDelayMs = connections.hedgeDelayMs;
  }

  isAvoided(now: number): boolean {
    return now >= this.avoidedFrom;
  }

  /** `extensionMs` is the time for which the node may be silent on purpose. */
  requestStarted(now: number, extensionMs: number): void {
    if (extensionMs === 0) this.#ordinaryRequests++;
    this.avoidedFrom = Math.min(this.avoidedFrom, now + this.#hedgeDelayMs + extensionMs);
  }

  /** The silence continues, so that calls which are shorter than the hedge delay also reveal a paused node. */
  requestEnded(extensionMs: number): void {
    if (extensionMs === 0) this.#ordinaryRequests--;
  }

  /** Bytes alone do not restore an avoided endpoint, because they may be those of a transient failure. */
  bytesReceived(now: number): void {
    if (!this.isAvoided(now)) this.#restartSilence(now);
  }

  restore(now: number): void {
    if (this.isAvoided(now)) this.#restartSilence(now);
  }

  /** Makes calls prefer other endpoints until this one is restored. It is still used if there is no better one. */
  avoid(): void {
    const now = performance.now();
    if (this.isAvoided(now)) return;
    this.avoidedFrom = now;
    this.pool.notifyQueue();
  }

  /**
   * Records a broken connection. Another process may listen at a discovered address afterwards, so that address must
   * show the cluster's id again.
   */
  disconnected(): void {
    this.avoid();
    this.isTrusted = this.service.clusterId === undefined;
  }

  #restartSilence(now: number): void {
    this.avoidedFrom = this.#ordinaryRequests > 0 ? now + this.#hedgeDelayMs : Infinity;
  }
}
