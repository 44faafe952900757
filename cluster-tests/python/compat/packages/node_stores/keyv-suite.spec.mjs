// Runs Keyv's own tests. The only ones left out are `keyvCompresstionTests`, which test a compressor and take no store.

import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import Keyv from "keyv";
import { KeyvStore } from "quorate/keyv";
import * as vitest from "vitest";
import { client } from "./support.mjs";

const store = () => new KeyvStore(client);

vitest.describe("store", () => keyvTestSuite(vitest, Keyv, store));
vitest.describe("iterator", () => keyvIteratorTests(vitest, Keyv, store));
