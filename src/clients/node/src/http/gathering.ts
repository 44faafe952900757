/** Read once, so that the fake timers which an application's tests install later cannot stop the client's requests. */
const afterTurn = setImmediate;

/**
 * Collects the items of one turn of the event loop, and then passes them on. The turn includes the callbacks of all
 * sockets that were ready, such as the requests of a busy server. No timer is involved.
 */
export class Gathering<T> {
  #items: T[] = [];

  constructor(private readonly send: (items: T[]) => void) {}

  add(item: T): void {
    if (this.#items.push(item) === 1) afterTurn(this.#flush);
  }

  readonly #flush = (): void => {
    const items = this.#items;
    this.#items = [];
    this.send(items);
  };
}
