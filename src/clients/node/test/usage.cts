// This file is only compiled. It shows that a CommonJS module finds the types.

import quorate = require("quorate");

export const count: Promise<bigint> = new quorate.Client().increment("visits");
