import { ignore } from "../errors.js";
import { abortable, SilenceTimer } from "../waiting.js";
import { Call, hedgeDelayOf, type Limits, type Plan, type Reply, type Route, type Shared } from "./call.js";
import { PROBE } from "./health.js";
import { isSuccess, problemError, type Response } from "./response.js";

/**
 * A hedged read of `/readyz`, which finds a node that responds, and learns the cluster time. Concurrent calls share
 * one, because probes are exempt from the connection limit. It lasts as long as any of those calls waits for it.
 */
export class SharedProbe {
  readonly #plan: Plan;
  readonly #call: Call;
  readonly #unneeded = new AbortController();
  #waiters = 0;

  constructor(private readonly shared: Shared, { deadline, timeoutMs, services, allows }: Limits & Route) {
    this.#plan = { request: PROBE, services, allows, examine, deadline, timeoutMs, signal: this.#unneeded.signal };
    // The release of a lock may need the cluster time.
    this.#plan.outlivesClose = true;
    this.#call = new Call(shared, this.#plan);
    this.#call.reply.catch(ignore);
  }

  /** A call with a short timeout cannot use a probe that would hedge too late for it. */
  suits(limits: Limits): boolean {
    return !this.#call.hasEnded && hedgeDelayOf(this.shared, this.#plan) <= hedgeDelayOf(this.shared, limits);
  }

  /** Returns the first response that has the cluster time, whatever its status. */
  async join({ deadline, signal }: Limits): Promise<Response> {
    this.#plan.deadline = Math.max(this.#plan.deadline, deadline);
    this.#waiters++;

    let timer: SilenceTimer | undefined;
    const reply = new Promise<Reply>((resolve, reject) => {
      timer = new SilenceTimer(deadline, () => this.#call.reportFailure(undefined, resolve, reject));
      this.#call.reply.then(resolve, reject);
    });

    try {
      const { response } = await abortable(reply, signal);
      if (response.clusterTimeMs === undefined) throw problemError(response, undefined);
      return response;
    } finally {
      timer?.cancel();
      if (--this.#waiters === 0) this.#unneeded.abort();
    }
  }
}

function examine(response: Response): true | [] | undefined {
  if (response.clusterTimeMs !== undefined) return true;
  // The empty list retries a success that lacks the time. A refusal is left to the general rules.
  return isSuccess(response) ? [] : undefined;
}
