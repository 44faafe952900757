// The connections to one endpoint. `http.Agent` cannot serve as this pool, because it does not show when a request
// leaves its queue, and cannot exempt a request from its limit.

import type { Socket } from "node:net";
import { ignore } from "../errors.js";

/** An idle connection is closed after this time, before a node or a proxy would close it under a new request. */
const IDLE_MS = 30_000;
/** How long a dial continues after its attempt was cancelled, so that short calls can still fill the pool. */
const ABANDONED_DIAL_MS = 2000;

export interface Connection {
  readonly socket: Socket;
  /** Whether the connection counts towards the limit. */
  isCounted: boolean;
  /** Set while the connection is being dialled: the function that gets the result. */
  onDialled: ((error?: Error) => void) | undefined;
}

/** An attempt that needs a connection. */
export interface Borrower {
  /** Whether the attempt neither queues nor counts towards the limit. */
  readonly isExempt: boolean;
  /** Receives the connection, which may still be being dialled. */
  start(connection: Connection): void;
  /** Called if the attempt is in the queue and should consider another endpoint. */
  readonly onQueueChange: () => void;
}

/** A connection returns to the pool when its response has ended. An idle one does not keep the process alive. */
export class Pool {
  /** Whether a lookup has removed the endpoint's address. */
  isRetired = false;
  /** The number of connections that count towards the limit: idle, in use, or being dialled. */
  #counted = 0;
  readonly #idle: Connection[] = [];
  /** A set keeps the order of insertion, and removes a cancelled attempt in constant time. */
  readonly #queue = new Set<Borrower>();
  /** A new iterator for each attempt would have to skip all deleted entries again. */
  #head = this.#queue.values();

  constructor(private readonly limit: number, private readonly dial: () => Socket) {}

  get hasIdle(): boolean {
    return this.#idle.length > 0;
  }

  get isFull(): boolean {
    return this.#counted >= this.limit;
  }

  /** Starts the attempt now, or when it has reached the head of the queue. */
  acquire(borrower: Borrower): void {
    const connection = this.#take(borrower);
    if (connection) return borrower.start(connection);

    if (this.#queue.size === 0) this.#head = this.#queue.values();
    this.#queue.add(borrower);
  }

  leaveQueue(borrower: Borrower): void {
    this.#queue.delete(borrower);
  }

  /** The notification is deferred, because the caller may be in the middle of a step of one of the queued calls. */
  notifyQueue(): void {
    for (const { onQueueChange } of this.#queue) queueMicrotask(onQueueChange);
  }

  /** Takes back a connection that is still being dialled. */
  abandonDial(connection: Connection): void {
    const { socket } = connection;
    connection.onDialled = ignore;
    if (!connection.isCounted) return void socket.destroy();

    const timer = setTimeout(() => socket.destroy(), ABANDONED_DIAL_MS).unref();
    socket.unref();
    connection.onDialled = (error) => {
      clearTimeout(timer);
      if (!error) this.#release(connection);
    };
  }

  /** Closes the idle connections now, and the others when their requests have ended. */
  retire(): void {
    this.isRetired = true;
    for (const { socket } of this.#idle.splice(0)) socket.destroy();
    this.notifyQueue();
  }

  /** Returns an idle or a new connection, or undefined if the attempt must queue. */
  #take({ isExempt }: Borrower): Connection | undefined {
    let connection = this.#idle.pop();
    while (connection && !connection.socket.writable) connection = this.#idle.pop();
    if (!connection && this.isFull && !isExempt) return undefined;

    connection ??= this.#open();
    this.#setCounted(connection, !isExempt);
    return connection;
  }

  #open(): Connection {
    const socket = this.dial();
    const connection: Connection = { socket, isCounted: false, onDialled: ignore };
    const endDial = (error?: Error) => {
      const { onDialled } = connection;
      connection.onDialled = undefined;
      onDialled?.(error);
    };

    socket.once("encrypted" in socket ? "secureConnect" : "connect", () => endDial());
    socket.on("error", endDial);
    // `node:http` emits this event when a response has ended and the connection can be used again.
    socket.on("free", () => this.#release(connection));
    socket.setTimeout(IDLE_MS).on("timeout", () => this.#idle.includes(connection) && socket.destroy());

    socket.on("close", () => {
      if (connection.onDialled) endDial(new Error("the connection was closed while it was being dialled"));
      const index = this.#idle.indexOf(connection);
      if (index >= 0) this.#idle.splice(index, 1);
      this.#setCounted(connection, false);
      this.#serveQueue();
    });
    return connection;
  }

  #release(connection: Connection): void {
    const { socket, isCounted } = connection;
    if (this.isRetired || !socket.writable || (!isCounted && this.isFull)) return void socket.destroy();

    this.#setCounted(connection, true);
    this.#idle.push(connection);
    socket.unref();
    this.#serveQueue();
  }

  #serveQueue(): void {
    while (this.#queue.size > 0 && !this.isRetired && (!this.isFull || this.#idle.at(-1)?.socket.writable)) {
      const borrower: Borrower = this.#head.next().value!;
      this.#queue.delete(borrower);
      borrower.start(this.#take(borrower)!);
    }
  }

  #setCounted(connection: Connection, isCounted: boolean): void {
    this.#counted += Number(isCounted) - Number(connection.isCounted);
    connection.isCounted = isCounted;
  }
}
