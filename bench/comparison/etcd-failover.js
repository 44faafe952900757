// Runs the load of the failover measurements against etcd's gRPC API. etcd has no official client for Node.js, so this
// configures gRPC as its Go client does: requests rotate over the connected members, and a write is not repeated.
const grpc = require("@grpc/grpc-js");
const { FailoverLoad } = require("./failover-load.js");

const [rate, firstLeader, ...endpoints] = process.argv.slice(2);
const client = new grpc.Client(`ipv4:${endpoints.join(",")}`, grpc.credentials.createInsecure(), {
  "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ round_robin: {} }] }),
});
const load = new FailoverLoad();
let firstTerm;
let latestTerm;

/** Encodes a `PutRequest`, whose fields 1 and 2 are the key and the value. Both must be ASCII and below 128 bytes. */
function encodePut([key, value]) {
  return Buffer.from([0x0a, key.length, ...Buffer.from(key), 0x12, value.length, ...Buffer.from(value)]);
}

/** Returns the Raft term of a `PutResponse`. It is the last field of the header, and has one byte in a new cluster. */
function decodeTerm(response) {
  const header = response.subarray(2, 2 + response[1]);
  if (header.at(-2) !== 0x20) throw new Error(`no term in the header ${header.toString("hex")}`);
  return header.at(-1);
}

/** Returns the term in which the write was acknowledged. It fails after a second, as it does with the other clients. */
function put(key, value) {
  return new Promise((resolve, reject) => {
    const metadata = new grpc.Metadata({ waitForReady: true });
    const options = { deadline: Date.now() + 1000 };
    const done = (error, term) => (error ? reject(new Error(grpc.status[error.code])) : resolve(term));
    client.makeUnaryRequest("/etcdserverpb.KV/Put", encodePut, decodeTerm, [key, `${value}`], metadata, options, done);
  });
}

async function write(key, value) {
  const term = await put(key, value);

  // A response names no leader, but its term shows whether there is a new one.
  latestTerm = Math.max(latestTerm, term);
  load.acknowledgedBy(latestTerm === firstTerm ? firstLeader : `the leader of term ${latestTerm}`);
}

// The load starts when the client is connected, as it does with the other clients.
put("ready", "yes").then((term) => {
  firstTerm = latestTerm = term;
  load.start(rate, write);
});
