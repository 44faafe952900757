// An Express application with logins. The first segment of a path selects the options of express-session.
//
// A request to `/slow` loads its session, and then waits at a gate, so that the test can log out in the meantime.

import { promisify } from "node:util";
import express from "express";
import session from "express-session";
import { SessionStore } from "quorate/express-session";
import { client } from "./support.mjs";

const OPTIONS = {
  plain: { resave: false, saveUninitialized: false },
  resave: { resave: true, saveUninitialized: true },
  rolling: { resave: false, saveUninitialized: false, rolling: true, cookie: { maxAge: 3_600_000 } },
};

const call = (request, method) => promisify(request.session[method]).call(request.session);
const change = (request) => (request.session.changed = true);

/** What a slow request does before and after its gate. */
const ACTIONS = {
  read: {},
  change: { after: change },
  save: { after: (request) => call(request, "save") },
  "reload-before": { before: (request) => call(request, "reload"), after: change },
  "reload-after": {
    async after(request) {
      await call(request, "reload").catch((error) => {
        if (error.message !== "failed to load session") throw error;
      });
      change(request);
    },
  },
  regenerate: { after: (request) => call(request, "regenerate") },
};

function signal() {
  let resolve;
  return { promise: new Promise((settle) => (resolve = settle)), resolve };
}

const gates = new Map();
function gate(name) {
  if (!gates.has(name)) gates.set(name, { reached: signal(), opened: signal() });
  return gates.get(name);
}

const site = express.Router();

site.get("/login/:user", async (request, response) => {
  // Applications often keep the data of the anonymous session in this way.
  const previous = request.session;
  await call(request, "regenerate");
  Object.assign(request.session, previous, { user: request.params.user });
  response.json(true);
});

site.get("/user", (request, response) => response.json(request.session.user ?? null));
site.get("/count", (request, response) => response.json((request.session.count = (request.session.count ?? 0) + 1)));

site.get("/logout/:method", async (request, response) => {
  await call(request, request.params.method);
  response.json(true);
});

site.get("/slow/:action/:gate", async (request, response) => {
  const { before, after } = ACTIONS[request.params.action];
  const { user } = request.session;
  await before?.(request);

  gate(request.params.gate).reached.resolve();
  await gate(request.params.gate).opened.promise;

  await after?.(request);
  response.json(user);
});

const app = express();
for (const [name, options] of Object.entries(OPTIONS)) {
  app.use(`/${name}`, session({ store: new SessionStore(client), secret: "only for tests", ...options }), site);
}

app.get("/reached/:gate", async (request, response) => {
  await gate(request.params.gate).reached.promise;
  response.json(true);
});

app.get("/open/:gate", (request, response) => {
  gate(request.params.gate).opened.resolve();
  response.json(true);
});

// express-session saves after the status has been sent, so only this list shows the failure of that write.
const errors = [];
app.get("/errors", (request, response) => response.json(errors));
app.use((error, request, response, next) => {
  errors.push(`${request.originalUrl}: ${error}`);
  next(error);
});

app.listen(Number(process.env.PORT), "127.0.0.1");
