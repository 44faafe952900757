// This file is only compiled. It shows that the frameworks' types accept the stores.

import { createCache } from "cache-manager";
import session from "express-session";
import { Keyv } from "keyv";
import { Keyv as Keyv5, type KeyvStoreAdapter } from "keyv5";
import { Client } from "quorate";
import { SessionStore } from "quorate/express-session";
import { KeyvStore } from "quorate/keyv";

const client = new Client();

export const sessions = session({ store: new SessionStore(client, { prefix: "s:", ttlMs: 1000 }), secret: "secret" });

const store: KeyvStoreAdapter = new KeyvStore(client, { prefix: "c:" });
export const keyv5 = new Keyv5({ store });

export const keyv6 = new Keyv(new KeyvStore(client));
export const cache = createCache({ stores: [new Keyv({ store: new KeyvStore(client) })] });

// @ts-expect-error The first argument is a client.
new KeyvStore({ prefix: "c:" });
