// This file is only compiled. It shows that a CommonJS module finds the types.

import quorate = require("quorate");
import sessions = require("quorate/express-session");
import keyv = require("quorate/keyv");

export const count: Promise<bigint> = new quorate.Client().increment("visits");
export const stores = [new sessions.SessionStore(new quorate.Client()), new keyv.KeyvStore(new quorate.Client())];
