// The bearer token, which is the client's credential. No error of this file shows it.

import { AbortError, QuorateError, TimeoutError } from "../errors.js";
import type { Awaitable } from "../options.js";
import { abortable, SilenceTimer } from "../waiting.js";
import type { Limits, Plan } from "./call.js";

export type TokenFunction = () => Awaitable<string>;

/** The application's token function has failed. */
export class TokenError extends QuorateError {}

export function checkToken(token: string): string {
  if (typeof token === "string" && /^[!-~]+( +[!-~]+)*$/.test(token)) return token;
  throw new TypeError("invalid token: expected a string of printable ASCII; remove a line break at its end");
}

/** Runs the application's token function within the limits of a call. */
export async function requestToken(tokenFunction: TokenFunction, plan: Limits & Partial<Plan>): Promise<string> {
  let timer: SilenceTimer | undefined;
  const token = new Promise<string>((resolve, reject) => {
    const expire = () => reject(new TimeoutError("the token function has not returned before the call's deadline"));
    timer = new SilenceTimer(plan.deadline, expire);
    if (plan.request?.isBackground) timer.unref();

    const fail = (cause: unknown) => reject(new TokenError("the token function has failed", { cause }));
    Promise.resolve().then(tokenFunction).then(checkToken).then(resolve, fail);
  });

  try {
    return await abortable(token, plan.signal);
  } catch (error) {
    // By the documented rule, an aborted write is `unknown` even if nothing was sent.
    const outcome = error instanceof AbortError ? "unknown" : "not_applied";
    if (plan.isWrite && error instanceof QuorateError) error.outcome = outcome;
    throw error;
  } finally {
    timer?.cancel();
  }
}
