// This file is only compiled. It shows that the frameworks' types accept the stores.

import { createCache } from "cache-manager";
import session from "express-session";
import { Keyv, type KeyvStoreAdapter } from "keyv";
import { Client } from "quorate";
import { SessionStore } from "quorate/express-session";
import { KeyvStore } from "quorate/keyv";

const client = new Client();

export const sessions = session({ store: new SessionStore(client, { prefix: "s:", ttlMs: 1000 }), secret: "secret" });

const store: KeyvStoreAdapter = new KeyvStore(client, { prefix: "c:" });
export const cache = createCache({ stores: [new Keyv({ store })] });

// @ts-expect-error The first argument is a client.
new KeyvStore({ prefix: "c:" });
