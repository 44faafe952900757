// What changes in keys, as the node tells it while it happens.

import { exact, openText } from './api.js';

/** Pause before a lost connection is opened again. */
const RETRY_MS = 2000;

function parsed(event) {
  const fields = event.split('\n').map((line) => line.split(/: (.*)/s, 2));
  const { event: name, id, data } = Object.fromEntries(fields);
  return { name, id, data: JSON.parse(data, exact) };
}

/** Calls `tell(name, data)` for each event of a watch, until `signal` aborts. A lost connection loses no event. */
export async function watch(path, signal, tell) {
  let last = '';
  while (!signal.aborted) {
    try {
      let text = '';
      for await (const part of openText(`${path}&after=${last}`, signal)) {
        const events = (text + part).split('\n\n');
        text = events.pop();
        for (const { name, id, data } of events.map(parsed)) {
          last = id;
          tell(name, data);
        }
      }
    } catch (problem) {
      // The other questions of the page say what is wrong with the node.
      if (problem.status > 0 && problem.status < 500) return;
    }
    await new Promise((again) => setTimeout(again, RETRY_MS));
  }
}
