import type { Connections } from "./connections.js";
import { Endpoint } from "./endpoint.js";
import type { Host } from "./resolver.js";
import type { EndpointUrl } from "./url.js";

/** A given or discovered URL, with one endpoint for each address of its host. */
export class Service {
  readonly host: Host;
  endpoints: readonly Endpoint[] = [];

  /**
   * A URL from the client's options has no `clusterId`. One that was discovered in the cluster's topology may belong to
   * another cluster, so it has the id that each of its addresses must show in a response before it is trusted.
   */
  constructor(readonly url: EndpointUrl, private readonly connections: Connections, readonly clusterId?: string) {
    this.host = connections.resolver.host(url.host);
    this.host.observers.push(() => this.#update());
    this.#update();
  }

  /** Known addresses keep their state and their order, and new ones follow them in the resolver's order. */
  #update(): void {
    const { addresses } = this.host;
    const endpoints: Endpoint[] = [];
    for (const endpoint of this.endpoints) {
      if (addresses.includes(endpoint.address)) endpoints.push(endpoint);
      else endpoint.pool.retire();
    }

    for (const address of addresses) {
      const isKnown = endpoints.some((endpoint) => endpoint.address === address);
      if (!isKnown) endpoints.push(new Endpoint(this, address, this.connections));
    }
    this.endpoints = endpoints;
  }
}
