// The background requests that bring an endpoint back into use. Calls start them, so an idle client sends nothing.

import { TIMER_MAX_MS } from "../waiting.js";
import { Attempt } from "./attempt.js";
import type { Connections, Request } from "./connections.js";
import type { Endpoint } from "./endpoint.js";
import type { Response } from "./response.js";
import type { Service } from "./service.js";

const PROBE_INTERVAL_MS = 1000;
/** A background probe ends after this time, or after `PROBE_HEDGE_DELAYS` if that is longer. */
const PROBE_TIMEOUT_MIN_MS = 1000;
const PROBE_HEDGE_DELAYS = 3;

/** The address may belong to another cluster, so a probe does not carry the client's bearer token. */
export const PROBE: Request = { method: "GET", path: "/readyz", isAnonymous: true, isExempt: true };
const BACKGROUND_PROBE: Request = { ...PROBE, isBackground: true };

/** Starts the lookups and the probes that are due. */
export function checkHealth(connections: Connections, services: readonly Service[], now: number): void {
  for (const { host, endpoints } of services) {
    if (endpoints.length === 0) host.refresh(now);

    for (const endpoint of endpoints) {
      if (!endpoint.isAvoided(now)) continue;
      host.refresh(now);
      if (now >= Math.max(endpoint.avoidedFrom, endpoint.probedAt) + PROBE_INTERVAL_MS) probe(connections, endpoint);
    }
  }
}

/** Restores the endpoint if it is ready. A discovered address is trusted if it shows the id of its cluster. */
export function probe(connections: Connections, endpoint: Endpoint): void {
  if (endpoint.isBeingProbed || connections.closing.aborted) return;
  endpoint.isBeingProbed = true;
  endpoint.probedAt = performance.now();

  const attempt = new Attempt(connections, endpoint, BACKGROUND_PROBE);
  const timeoutMs = Math.max(PROBE_TIMEOUT_MIN_MS, PROBE_HEDGE_DELAYS * connections.hedgeDelayMs);
  const timer = setTimeout(() => end(undefined), Math.min(timeoutMs, TIMER_MAX_MS)).unref();
  let hasEnded = false;
  attempt.response.then(end, () => end(undefined));

  function end(response: Response | undefined): void {
    if (hasEnded) return;
    hasEnded = true;
    clearTimeout(timer);
    if (!response) attempt.cancel();
    endpoint.isBeingProbed = false;

    const { clusterId } = endpoint.service;
    if (clusterId !== undefined) endpoint.isTrusted = response?.headers["x-quorate-cluster-id"] === clusterId;
    if (response?.status === 200 && endpoint.isTrusted) endpoint.restore(performance.now());
  }
}
