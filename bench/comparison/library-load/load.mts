// The load program of `bench/compare --libraries` for Node.js. libraries.py defines its interface.
import { Redis } from "ioredis";
import { Client } from "quorate";

interface Settings {
  official: boolean;
  endpoints: string[];
  prefix: string;
  keys: number;
  value_bytes: number;
  fill: boolean;
  callers: number;
  write_share: number;
  warmup_s: number;
  duration_s: number;
}

const settings: Settings = JSON.parse(process.argv[2]);
const keys = Array.from({ length: settings.keys }, (_, number) => `${settings.prefix}${number}`);
const values = keys.map((key) => key.padEnd(settings.value_bytes, "x"));
const client = settings.official ? new Client({ endpoints: settings.endpoints }) : new Redis(settings.endpoints[0]);

async function read(number: number): Promise<void> {
  const key = keys[number];
  const value = client instanceof Client ? (await client.get(key))?.value : await client.get(key);
  if (value !== values[number]) throw new Error(`a read of ${key} did not return its value`);
}

function write(number: number): Promise<unknown> {
  return client.set(keys[number], values[number]);
}

function concurrently<T>(work: (caller: number) => Promise<T>): Promise<T[]> {
  return Promise.all(Array.from({ length: settings.callers }, (_, caller) => work(caller)));
}

async function fill(caller: number): Promise<void> {
  for (let number = caller; number < keys.length; number += settings.callers) await write(number);
}

/** Returns the number of calls. */
async function run(seconds: number): Promise<number> {
  const endMs = performance.now() + seconds * 1000;
  let calls = 0;
  await concurrently(async () => {
    while (performance.now() < endMs) {
      const number = Math.floor(Math.random() * keys.length);
      await (Math.random() < settings.write_share ? write(number) : read(number));
      calls++;
    }
  });
  return calls;
}

if (settings.fill) {
  await concurrently(fill);
} else {
  const warmupCalls = await run(settings.warmup_s);
  const startedMs = performance.now();
  const cpuBefore = process.cpuUsage();
  const calls = await run(settings.duration_s);
  const { user, system } = process.cpuUsage(cpuBefore);

  const seconds = { elapsed_s: (performance.now() - startedMs) / 1000, cpu_s: (user + system) / 1e6 };
  console.log(JSON.stringify({ warmup_calls: warmupCalls, calls, ...seconds }));
}

await (client instanceof Client ? client.close() : client.quit());
