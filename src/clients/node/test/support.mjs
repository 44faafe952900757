import { randomUUID } from "node:crypto";
import { Redis } from "ioredis";
import { createClient } from "redis";

export const port = Number(process.env.QUORATE_PORT);
if (!port) throw new Error("set QUORATE_PORT to the standalone Redis port of a node");

export const unique = () => `node-test:${randomUUID()}`;

/** Each function returns a client that is closed after the test `t`. */
export const clients = {
  async ioredis(t, options) {
    const client = new Redis({ port, ...options });
    t.after(() => client.disconnect());
    return client;
  },
  async "node-redis"(t, options) {
    const client = await createClient({ socket: { port }, ...options }).connect();
    t.after(() => client.destroy());
    return client;
  },
};

/** Counts the client's duplicates. When `count` commands with WAIT were sent on them, `blocked` has the last one. */
export function observeDuplicates(client, count = 1) {
  const blocked = Promise.withResolvers();
  const observed = { duplicates: [], blocked: blocked.promise };
  const duplicate = client.duplicate.bind(client);
  client.duplicate = () => {
    const copy = duplicate();
    const sendCommand = copy.sendCommand.bind(copy);
    copy.sendCommand = (command, ...rest) => {
      const args = command.args ?? command;
      if (args.includes("WAIT") && --count === 0) blocked.resolve(args);
      return sendCommand(command, ...rest);
    };
    observed.duplicates.push(copy);
    return copy;
  };
  return observed;
}

/** Takes the key's lease, and returns a function that completes the load. */
export async function startLoad(cache, key) {
  const [started, value] = [Promise.withResolvers(), Promise.withResolvers()];
  const loaded = cache.getOrLoad(key, () => {
    started.resolve();
    return value.promise;
  });
  await started.promise;
  return (result) => {
    value.resolve(result);
    return loaded;
  };
}
