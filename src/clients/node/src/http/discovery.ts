import { ignore } from "../errors.js";
import { execute, type Shared } from "./call.js";
import type { Request } from "./connections.js";
import { probe } from "./health.js";
import { isSuccess } from "./response.js";
import { Service } from "./service.js";
import { slotOf } from "./slot.js";
import { EndpointUrl } from "./url.js";

const REFRESH_MS = 10_000;
/** The shorter interval that applies while an endpoint is avoided. */
const REFRESH_AFTER_FAILURE_MS = 1000;

const TOPOLOGY: Request = { method: "GET", path: "/v1/topology", expects: "cluster_id", isBackground: true };

interface Topology {
  cluster_id: string;
  nodes: { id: number; url: string }[];
  groups: { id: number; leader: number | null; replicas: number[] }[];
  slots: { first: number; last: number; group: number }[];
}

/** A range of slots, with the nodes to prefer for it. It has a `leader` only if every node leads a group. */
type SlotRange = { first: number; last: number; leader: Service[]; replicas: Service[] };

/**
 * Learns the nodes of the cluster in the background, so that a call can prefer the nodes that store its key. `given`
 * are the endpoints from the client's options.
 */
export class Discovery {
  #nodes: Service[] = [];
  #ranges: SlotRange[] = [];
  #refreshedAt = -Infinity;
  #isRefreshing = false;

  constructor(
    private readonly shared: Shared,
    private readonly given: Service[],
    private readonly timeoutMs: number,
  ) {}

  /** Returns the order of preference for a call, and starts a refresh if one is due. */
  servicesFor(key: Buffer | undefined): Service[] {
    // No range contains -1, so a call without a key has no preferred nodes.
    const slot = key ? slotOf(key) : -1;
    const range = this.#ranges.find(({ first, last }) => first <= slot && slot <= last);
    const preferred = range ? [...range.leader, ...shuffled(range.replicas)] : [];
    const services = [...new Set([...preferred, ...shuffled(this.#nodes), ...this.given])];

    const now = performance.now();
    const hasFailure = services.some(({ endpoints }) => endpoints.some((endpoint) => endpoint.isAvoided(now)));
    const isDue = now >= this.#refreshedAt + (hasFailure ? REFRESH_AFTER_FAILURE_MS : REFRESH_MS);
    if (isDue && !this.#isRefreshing) {
      this.#isRefreshing = true;
      void this.#refresh(services).catch(ignore).then(() => (this.#isRefreshing = false));
    }
    return services;
  }

  async #refresh(services: Service[]): Promise<void> {
    const { timeoutMs } = this;
    this.#refreshedAt = performance.now();
    const deadline = this.#refreshedAt + timeoutMs;

    const { response } = await execute(this.shared, { request: TOPOLOGY, services, timeoutMs, deadline });
    if (!isSuccess(response) || this.shared.connections.closing.aborted) return;

    this.#learn(response.body as Topology);
    for (const node of this.#nodes) void this.#verify(node);
  }

  #learn(topology: Topology): void {
    const nodes = new Map<number, Service>();
    for (const { id, url } of topology.nodes) {
      const service = this.#serviceAt(url, topology.cluster_id);
      if (service) nodes.set(id, service);
    }

    // If some nodes lead no group, sending every call to a leader would leave them idle.
    const leaders = new Set(topology.groups.map(({ leader }) => leader));
    const prefersLeaders = topology.nodes.every(({ id }) => leaders.has(id));
    const groups = new Map(topology.groups.map((group) => [group.id, group]));
    const servicesOf = (ids: number[]) => ids.flatMap((id) => nodes.get(id) ?? []);

    this.#ranges = topology.slots.map(({ first, last, group }) => {
      const { leader = null, replicas = [] } = groups.get(group) ?? {};
      const preferred = prefersLeaders && leader !== null ? [leader] : [];
      return { first, last, leader: servicesOf(preferred), replicas: servicesOf(replicas) };
    });
    this.#nodes = [...nodes.values()];
  }

  /** Returns the service for a discovered URL, which keeps its state, or undefined if it must not be used. */
  #serviceAt(text: string, clusterId: string): Service | undefined {
    let url: EndpointUrl;
    try {
      url = new EndpointUrl(text);
    } catch {
      return undefined;
    }
    // The client's token must not travel in plain text if the application has chosen TLS.
    if (!url.isTls && this.given.some((service) => service.url.isTls)) return undefined;

    const known = [...this.given, ...this.#nodes.filter((node) => node.clusterId === clusterId)];
    return known.find((other) => other.url.text === url.text) ?? new Service(url, this.shared.connections, clusterId);
  }

  /** Probes the new addresses of a node, which must show the cluster's id. Calls start the probes of avoided ones. */
  async #verify(node: Service): Promise<void> {
    if (!node.endpoints.some(({ isTrusted }) => isTrusted)) node.host.refresh(performance.now());
    await node.host.lookup;

    for (const endpoint of node.endpoints) {
      if (!endpoint.isTrusted && !endpoint.isAvoided(performance.now())) probe(this.shared.connections, endpoint);
    }
  }
}

function shuffled<T>(items: T[]): T[] {
  const result: T[] = [];
  for (const item of items) result.splice(Math.floor(Math.random() * (result.length + 1)), 0, item);
  return result;
}
