// Client for the watch API, which streams key changes as server-sent events.

import { openText, preserveNumbers } from './api.js';

/** Pause before a lost connection is opened again. */
const RETRY_MS = 2000;
/** Silence after which a connection counts as lost. An idle node sends a `progress` event every 10 s. */
const SILENCE_MAX_MS = 25_000;
/** Statuses that another attempt would get too. */
const FINAL = [400, 401, 403];

function parseEvent(event) {
  const fields = event.split('\n').map((line) => line.split(/: (.*)/s, 2));
  const { event: name, data } = Object.fromEntries(fields);
  return { name, data: JSON.parse(data, preserveNumbers) };
}

async function readStream(path, signal, onEvent) {
  const silence = new AbortController();
  const startTimer = () => setTimeout(() => silence.abort(), SILENCE_MAX_MS);
  let [timer, text] = [startTimer(), null];
  try {
    for await (const chunk of openText(path, AbortSignal.any([signal, silence.signal]))) {
      clearTimeout(timer);
      timer = startTimer();
      if (text === null) onEvent('open');

      const events = `${text ?? ''}${chunk}`.split('\n\n');
      text = events.pop();
      for (const { name, data } of events.map(parseEvent)) onEvent(name, data);
    }
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Calls `onEvent(name, data)` for each watch event, and reconnects, until `signal` aborts. It adds two events: `open`,
 * from which on every change is reported, and `lost`, from which on none is. The data of `lost` is the `Problem`, if any.
 */
export async function watch(path, signal, onEvent) {
  const report = (name, data) => signal.aborted || onEvent(name, data);
  while (!signal.aborted) {
    const problem = await readStream(path, signal, report).catch((error) => error);
    report('lost', problem);
    if (FINAL.includes(problem?.status)) return;
    await new Promise((again) => setTimeout(again, RETRY_MS));
  }
}
