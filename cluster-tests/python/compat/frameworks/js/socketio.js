// socket.io with each of its Redis adapters: two servers that know of each other only through the server under test.
"use strict";

const assert = require("node:assert");
const { createServer } = require("node:http");
const redisAdapter = require("@socket.io/redis-adapter");
const streamsAdapter = require("@socket.io/redis-streams-adapter");
const { Server } = require("socket.io");
const { io: connectTo } = require("socket.io-client");
const { connect, connectCluster, closeAfterCase, next, runCases, until } = require("./cases");

/** The adapters differ in how they send messages and count servers. Each gets its own key and channel names. */
const ADAPTERS = {
  "publish and subscribe": (names) => redisAdapter.createAdapter(connect(), connect(), names),
  "shard channels": (names) => redisAdapter.createShardedAdapter(connect(), connect(), names),
  streams: (names) => streamsAdapter.createAdapter(connect(), names),
  "cluster: publish and subscribe": (names) => redisAdapter.createAdapter(connectCluster(), connectCluster(), names),
  "cluster: shard channels": (names) => {
    const clients = [connectCluster(), connectCluster({ shardedSubscribers: true })];
    return redisAdapter.createShardedAdapter(...clients, names);
  },
  "cluster: streams": (names) => streamsAdapter.createAdapter(connectCluster(), names),
};

/** Starts a server with one client, which is in the room `all` and in one of its own. */
async function serve(adapter, name) {
  const http = createServer();
  const server = closeAfterCase(new Server(http, { adapter }));
  await new Promise((resolve) => http.listen(0, "127.0.0.1", resolve));
  const client = closeAfterCase(connectTo(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] }));
  const [socket] = await next(server, "connection");
  socket.data.name = name;
  await socket.join(["all", name]);
  return { server, client };
}

const count = async (sockets) => (await sockets.fetchSockets().catch(() => [])).length;

/**
 * Emits to a socket.io room until the client receives the event. A server subscribes to the channel asynchronously after the
 * first socket joins, and messages sent before then are lost.
 */
async function emitUntilReceived(room, from, { client }, event, payload) {
  let received;
  client.once(event, (...all) => (received = all));
  // `emit` always returns true, so each poll emits again until the event has been received.
  await until(() => received || !from.server.to(room).emit(event, payload));
  assert.deepStrictEqual(received, [payload]);
}

async function checkMessaging(one, other) {
  const names = (await one.server.in("all").fetchSockets()).map((socket) => socket.data.name);
  assert.deepStrictEqual(names.sort(), ["one", "other"]);

  one.client.on("hello", () => assert.fail("the event reached the wrong client"));
  await emitUntilReceived("other", one, other, "hello", { bytes: Buffer.from([0, 255]) });

  for (const { client } of [one, other]) client.on("add", (number, ack) => ack(number + 1));
  assert.deepStrictEqual(await one.server.timeout(2000).to("all").emitWithAck("add", 1), [2, 2]);

  other.server.on("add", (number, ack) => ack(number + 2));
  assert.deepStrictEqual(await one.server.serverSideEmitWithAck("add", 1), [3]);
}

async function checkRemoteControl(one, other) {
  one.server.in("other").socketsJoin("late");
  await until(async () => (await count(one.server.in("late"))) === 1);
  await emitUntilReceived("late", one, other, "late", "news");
  const left = next(other.client, "disconnect");
  one.server.in("late").disconnectSockets();
  await left;
}

function adapterCase([name, createAdapter]) {
  const names = { key: name, channelPrefix: name, streamName: name };
  const run = async () => {
    const [one, other] = [await serve(createAdapter(names), "one"), await serve(createAdapter(names), "other")];
    for (const { server } of [one, other]) await until(async () => (await count(server)) === 2);
    await checkMessaging(one, other);
    await checkRemoteControl(one, other);
  };
  return [name, run];
}

runCases(Object.fromEntries(Object.entries(ADAPTERS).map(adapterCase)));
