// The load of the failover measurements, which is the same for every client: writes of unique keys at a fixed rate.
// SIGUSR2 announces the fault. After SIGTERM, the load waits for the writes in flight, and prints its results as JSON.
// A pause is the time between two consecutive acknowledgements. Only pauses that end after SIGUSR2 count.
class FailoverLoad {
  /** The number of writes that have been started. */
  sent = 0;
  #acknowledged = [];
  #errors = 0;
  #errorMessages = {};
  #inFlight = new Set();
  #longestPauseMs = 0;
  #lastAcknowledgedMs;
  #host;

  /** Starts the load. `write(key, value)` returns a promise, and `moreResults()` adds to the printed results. */
  start(rate, write, moreResults = () => ({})) {
    const startedMs = performance.now();
    const timer = setInterval(() => {
      while (this.sent < ((performance.now() - startedMs) * rate) / 1000) this.#send(write, this.sent++);
    }, 1000 / rate);

    process.on("SIGUSR2", () => (this.#longestPauseMs = 0));
    process.on("SIGTERM", () => this.#finish(timer, moreResults));
  }

  /** Prints a server's address whenever acknowledgements start to come from another one. */
  acknowledgedBy(host) {
    if (host && host !== this.#host) console.log((this.#host = host));
  }

  #send(write, number) {
    const request = write(`write:${number}`, number)
      .then(
        () => this.#onAcknowledged(number),
        (error) => this.#onError(error),
      )
      .then(() => this.#inFlight.delete(request));
    this.#inFlight.add(request);
  }

  #onAcknowledged(number) {
    this.#acknowledged.push(number);
    const nowMs = performance.now();
    this.#longestPauseMs = Math.max(this.#longestPauseMs, nowMs - (this.#lastAcknowledgedMs ?? nowMs));
    this.#lastAcknowledgedMs = nowMs;
  }

  #onError(error) {
    this.#errors++;
    this.#errorMessages[error.message] = (this.#errorMessages[error.message] ?? 0) + 1;
  }

  async #finish(timer, moreResults) {
    clearInterval(timer);
    const stoppedMs = performance.now();
    await Promise.all(this.#inFlight);

    // A pause that has not ended counts too.
    const pauseMs = Math.max(this.#longestPauseMs, stoppedMs - this.#lastAcknowledgedMs);
    const results = {
      pause_s: pauseMs / 1000,
      ...moreResults(),
      errors: this.#errors,
      error_messages: this.#errorMessages,
      acknowledged: this.#acknowledged,
    };
    process.stdout.write(JSON.stringify(results), () => process.exit());
  }
}

module.exports = { FailoverLoad };
