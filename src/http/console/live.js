// Client for the watch API, which streams key changes as server-sent events.

import { preserveNumbers, openText } from './api.js';

/** Pause before a lost connection is opened again. */
const RETRY_MS = 2000;

function parseEvent(event) {
  const fields = event.split('\n').map((line) => line.split(/: (.*)/s, 2));
  const { event: name, id, data } = Object.fromEntries(fields);
  return { name, id, data: JSON.parse(data, preserveNumbers) };
}

/** Calls `onEvent(name, data)` for each watch event until `signal` aborts. Reconnects without losing events. */
export async function watch(path, signal, onEvent) {
  // The id of the last event, after which a new connection resumes. `path` must already have a query
  // string.
  let last = '';
  while (!signal.aborted) {
    try {
      let text = '';
      for await (const chunk of openText(`${path}&after=${last}`, signal)) {
        const events = (text + chunk).split('\n\n');
        text = events.pop();
        for (const { name, id, data } of events.map(parseEvent)) {
          // The server is closing this stream, so the loop reconnects.
          if (name === 'end') break;
          last = id;
          onEvent(name, data);
        }
      }
    } catch (problem) {
      // Stop on a client error. Status 0 means that no response arrived. The page's regular polling reports
      // problems with the node.
      if (problem.status > 0 && problem.status < 500) return;
    }
    await new Promise((again) => setTimeout(again, RETRY_MS));
  }
}
