import { readFileSync } from "node:fs";
import { Client } from "quorate";

/** The client has an application's token, which may neither administer nor flush. */
export const client = new Client({
  endpoints: process.env.ENDPOINTS.split(","),
  token: process.env.TOKEN,
  ca: readFileSync(process.env.CA_FILE),
});

export async function keysWith(prefix) {
  const keys = [];
  for await (const { key } of client.scan({ prefix })) keys.push(key);
  return keys.sort();
}
