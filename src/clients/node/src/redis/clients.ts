// The differences between the Redis clients. Neither is imported, so an application needs only one of them.
import { invalid, text } from "../options.js";
import type { Command } from "./transport.js";

/** A standalone, cluster or Sentinel client of ioredis or node-redis. */
export interface RedisClient {
  sendCommand(...args: never[]): unknown;
  connect(): Promise<unknown>;
}

/** The option of node-redis that decodes RESP's bulk strings as buffers. */
const AS_BUFFERS = { typeMapping: { ["$".charCodeAt(0)]: Buffer } };

/**
 * Gives all supported clients one interface. It recognises the kind of client by its properties: `masters` is a cluster
 * client of node-redis, `getSentinelNode` is its Sentinel client, and `createBuiltinCommand` is ioredis.
 */
export class Adapter {
  /** The client's `keyPrefix`, which `send` does not apply. */
  readonly prefix: string;
  /** The time after which the client stops waiting for a reply. */
  readonly timeoutMs: number;

  /** The six kinds of client have no useful type in common. */
  constructor(private readonly client: any) {
    if (typeof client?.sendCommand !== "function" || typeof client.connect !== "function") {
      throw invalid("client", client, "a client of ioredis or node-redis, version 5 or later");
    }
    const { options = {} } = client;
    const { commandTimeout, socketTimeout } = options.redisOptions ?? options.socket ?? options;
    this.timeoutMs = Math.min(commandTimeout || Infinity, socketTimeout || Infinity);
    this.prefix = text("keyPrefix of the client", options.keyPrefix ?? client._keyPrefix ?? "");
  }

  /** Sends a command to the node that serves `key`, or to any node. Strings in the reply are buffers. */
  send<T>(key: string | undefined, command: Command): Promise<T> {
    const { client } = this;
    if (client.masters) {
      // Unlike the other clients, this one rejects the commands that are queued for a node when it removes that node.
      // Every command of this package is safe to repeat.
      // The argument `false`, here and below, means that the command is not read-only.
      const send = (): Promise<T> => client.sendCommand(key, false, command, AS_BUFFERS);
      return send().catch((error) => (error?.message === "Disconnects client" ? send() : Promise.reject(error)));
    }
    if (client.getSentinelNode) return client.sendCommand(false, command, AS_BUFFERS);
    if (!client.createBuiltinCommand) return client.sendCommand(command, AS_BUFFERS);
    // ioredis does not know where Quorate's commands have their keys, and `callBuffer` would send them to a random
    // node. So ioredis only builds the command, without a prefix or automatic pipelining, and is then given the key.
    const getKeys = () => (key === undefined ? [] : [key]);
    const sendCommand = (built: object) => client.sendCommand(Object.assign(built, { getKeys }));
    return client.createBuiltinCommand(command[0]).buffer.call({ options: {}, sendCommand }, command.slice(1));
  }

  /** Returns a client with the same options, or undefined for a client such as a pool that has no `duplicate`. */
  duplicate(): Adapter | undefined {
    // An error event without a listener would end the process. The commands report the same failures.
    return this.client.duplicate && new Adapter(this.client.duplicate().on("error", () => {}));
  }

  /** Connects a duplicate, and selects the database of the original, which `SELECT` may have changed. */
  async connectLike(original: Adapter): Promise<void> {
    const { client } = this;
    // Only ioredis has a status. Unless it has the option `lazyConnect`, it is already connecting.
    if (client.status === undefined || client.status === "wait") await client.connect();
    else await new Promise((resolve) => client.once("ready", resolve));
    if (client.isCluster || client.masters || client.getSentinelNode) return;
    await client.select(Number(/ db=(\d+)/.exec(`${await original.send(undefined, ["CLIENT", "INFO"])}`)?.[1]));
  }

  async close(): Promise<void> {
    await (this.client.destroy ? this.client.destroy() : this.client.disconnect());
  }
}
