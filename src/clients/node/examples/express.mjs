// An Express 5 service that caches rows of a slow database. A burst of requests for one user causes one query.
// QUORATE_PORT is Quorate's Redis port (default: 7270), and PORT is the service's port (default: 3000; 0: any).

import { setTimeout as sleep } from "node:timers/promises";
import express from "express";
import { Redis } from "ioredis";
import { Cache, CacheUnavailable, WaitTimeout } from "quorate";

const database = {
  users: new Map([["42", { name: "Ann" }]]),
  queries: 0,
  async find(id) {
    this.queries++;
    const user = this.users.get(id);
    await sleep(100);
    return user;
  },
};

const redis = new Redis({ port: Number(process.env.QUORATE_PORT ?? 7270) });
redis.on("error", (error) => console.error(`cache: ${error}`));

// If the cache does not reply within two seconds, reads go to the database.
const cache = new Cache(redis, { ttlMs: 60_000, absentTtlMs: 5000, failOpen: true, timeoutMs: 2000 });
const findUser = cache.wrap((id) => database.find(id), {
  key: (id) => `profile:${id}`,
  tags: (id) => `user:${id}`,
});

const app = express();

app.get("/users/:id", async (request, response) => {
  const user = await findUser(request.params.id);
  if (user === null) response.sendStatus(404);
  else response.json(user);
});

app.put("/users/:id", express.json(), async (request, response) => {
  if (typeof request.body?.name !== "string") return response.status(400).send('expected {"name": "…"}');
  // Write first and invalidate second. The invalidation also rejects the fill of a reader that has the old row.
  database.users.set(request.params.id, { name: request.body.name });
  await cache.invalidate(`user:${request.params.id}`);
  response.sendStatus(204);
});

app.get("/queries", (request, response) => response.json(database.queries));

// A failed invalidation ends here too, so that the caller knows to repeat its request.
app.use((error, request, response, next) => {
  if (error instanceof CacheUnavailable || error instanceof WaitTimeout) response.sendStatus(503);
  else next(error);
});

const server = app.listen(Number(process.env.PORT ?? 3000), "127.0.0.1", (error) => {
  if (error) throw error;
  console.log(`listening on http://127.0.0.1:${server.address().port}`);
});
