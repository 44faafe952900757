import { ignore } from "../errors.js";
import { Attempt } from "./attempt.js";
import { execute, type Shared } from "./call.js";
import type { Request } from "./connections.js";
import { Endpoint } from "./endpoint.js";
import { isSuccess } from "./response.js";
import { slotOf } from "./slot.js";

const REFRESH_MS = 10_000;
/** The shorter interval that applies if an endpoint has failed since the latest refresh began. */
const REFRESH_AFTER_FAILURE_MS = 1000;
const VERIFY_TIMEOUT_MS = 2000;

const TOPOLOGY: Request = { method: "GET", path: "/v1/topology", expects: "cluster_id", isBackground: true };
const READYZ: Request = { method: "GET", path: "/readyz", isAnonymous: true, isBackground: true };

interface Topology {
  cluster_id: string;
  nodes: { id: number; url: string }[];
  groups: { id: number; leader: number | null; replicas: number[] }[];
  slots: { first: number; last: number; group: number }[];
}

/** A range of slots, with the nodes to prefer for it. It has a `leader` only if every node leads a group. */
type Route = { first: number; last: number; leader: Endpoint[]; replicas: Endpoint[] };

/**
 * Learns the nodes of the cluster in the background, so that a call can prefer the nodes that store its key. `given`
 * are the endpoints from the client's options.
 */
export class Discovery {
  #nodes: Endpoint[] = [];
  #routes: Route[] = [];
  #refreshedAt = -Infinity;
  #isRefreshing = false;
  readonly #verifying = new Set<Endpoint>();

  constructor(
    private readonly shared: Shared,
    private readonly given: Endpoint[],
    private readonly timeoutMs: number,
  ) {}

  /** Returns the order of preference for a call, and starts a refresh if one is due. */
  endpointsFor(key: Buffer | undefined): Endpoint[] {
    // No route contains -1, so a call without a key has no preferred nodes.
    const slot = key ? slotOf(key) : -1;
    const route = this.#routes.find(({ first, last }) => first <= slot && slot <= last);
    const preferred = route ? [...route.leader, ...shuffled(route.replicas)] : [];
    const endpoints = [...new Set([...preferred, ...shuffled(this.#nodes), ...this.given])];

    const hasFailure = endpoints.some(({ failedAt }) => failedAt >= this.#refreshedAt);
    const isDue = performance.now() >= this.#refreshedAt + (hasFailure ? REFRESH_AFTER_FAILURE_MS : REFRESH_MS);
    if (isDue && !this.#isRefreshing) {
      this.#isRefreshing = true;
      void this.#refresh(endpoints).catch(ignore).then(() => (this.#isRefreshing = false));
    }
    return endpoints;
  }

  async #refresh(endpoints: Endpoint[]): Promise<void> {
    const { timeoutMs } = this;
    this.#refreshedAt = performance.now();
    const deadline = this.#refreshedAt + timeoutMs;

    const { response } = await execute(this.shared, { request: TOPOLOGY, endpoints, timeoutMs, deadline });
    if (!isSuccess(response) || this.shared.connections.isClosed) return;

    this.#learn(response.body as Topology);
    for (const node of this.#nodes) {
      if (!node.isTrusted && !this.#verifying.has(node)) void this.#verify(node);
    }
  }

  #learn(topology: Topology): void {
    const nodes = new Map<number, Endpoint>();
    for (const { id, url } of topology.nodes) {
      const endpoint = this.#endpointAt(url, topology.cluster_id);
      if (endpoint) nodes.set(id, endpoint);
    }

    // If some nodes lead no group, sending every call to a leader would leave them idle.
    const leaders = new Set(topology.groups.map(({ leader }) => leader));
    const prefersLeaders = topology.nodes.every(({ id }) => leaders.has(id));
    const groups = new Map(topology.groups.map((group) => [group.id, group]));
    const endpointsOf = (ids: number[]) => ids.flatMap((id) => nodes.get(id) ?? []);

    this.#routes = topology.slots.map(({ first, last, group }) => {
      const { leader = null, replicas = [] } = groups.get(group) ?? {};
      const preferred = prefersLeaders && leader !== null ? [leader] : [];
      return { first, last, leader: endpointsOf(preferred), replicas: endpointsOf(replicas) };
    });
    this.#nodes = [...nodes.values()];
  }

  /** Returns the endpoint for a discovered address, which keeps its state, or undefined if it must not be used. */
  #endpointAt(url: string, clusterId: string): Endpoint | undefined {
    let endpoint: Endpoint;
    try {
      endpoint = new Endpoint(url, { clusterId });
    } catch {
      return undefined;
    }
    // The client's token must not travel in plain text if the application has chosen TLS.
    if (!endpoint.isTls && this.given.some(({ isTls }) => isTls)) return undefined;

    const known = [...this.given, ...this.#nodes.filter((node) => node.clusterId === clusterId)];
    return known.find((other) => other.url === endpoint.url) ?? endpoint;
  }

  /**
   * Trusts an address once it has shown the id of the cluster. The address may belong to another cluster, so this
   * request does not carry the client's bearer token.
   */
  async #verify(node: Endpoint): Promise<void> {
    this.#verifying.add(node);
    const attempt = new Attempt(this.shared.connections, node, READYZ);
    const timer = setTimeout(() => attempt.cancel(), VERIFY_TIMEOUT_MS).unref();

    const response = await attempt.response.catch(ignore);
    node.isTrusted = response?.headers["x-quorate-cluster-id"] === node.clusterId;
    clearTimeout(timer);
    this.#verifying.delete(node);
  }
}

function shuffled<T>(items: T[]): T[] {
  const result: T[] = [];
  for (const item of items) result.splice(Math.floor(Math.random() * (result.length + 1)), 0, item);
  return result;
}
