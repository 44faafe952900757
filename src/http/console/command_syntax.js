// Parses command lines and formats replies as redis-cli does. Pure functions.

import { replyBytes } from './redis.js';
import { printable } from './value.js';

/** Limits on what is shown of one reply. */
const LINES_MAX = 1000;
const STRING_BYTES_MAX = 16 << 10;
const ESCAPES = { n: '\n', r: '\r', t: '\t', b: '\b', a: '\x07' };

const encode = (text) => new TextEncoder().encode(text);

function unescape(text) {
  const parts = [...text.matchAll(/\\x([0-9a-fA-F]{2})|\\(.)|[^\\]+/gsu)];
  return Uint8Array.from(parts.flatMap(([plain, hex, escaped]) => (hex ? parseInt(hex, 16) : [...encode(ESCAPES[escaped] ?? escaped ?? plain)])));
}

/** Splits a line into arguments, as bytes. Double quotes allow escapes such as `\n` and `\xff`. Throws on bad quoting. */
export function parseLine(line) {
  // Matches one word: in double quotes (capture 1), in single quotes (2), or bare (3).
  const word = /\s*(?:"((?:[^"\\]|\\.)*)"|'((?:\\'|[^'])*)'|([^\s"']+))(?=\s|$)/suy;
  const [text, words] = [line.trim(), []];
  while (word.lastIndex < text.length) {
    const found = word.exec(text);
    if (!found) throw new Error('Unbalanced quotes. Quote a whole argument, as in \'{"a":1}\'.');
    words.push(found[1] === undefined ? encode(found[2]?.replaceAll("\\'", "'") ?? found[3]) : unescape(found[1]));
  }
  return words;
}

function scalar(reply) {
  if (reply === null) return '(nil)';
  if (Array.isArray(reply)) return '(empty array)';
  // An integer too large for a JavaScript number arrives as an object with its digits in `rawJSON`.
  if (typeof reply === 'number' || reply.rawJSON) return `(integer) ${reply.rawJSON ?? reply}`;
  // JSON does not distinguish status replies from strings.
  return reply === 'OK' ? reply : `"${printable(replyBytes(reply), STRING_BYTES_MAX).replaceAll('"', '\\"')}"`;
}

function* lines(reply) {
  if (!Array.isArray(reply) || reply.length === 0) return yield scalar(reply);
  const width = String(reply.length).length;
  for (const [at, item] of reply.entries()) {
    let label = `${String(at + 1).padStart(width)}) `;
    for (const line of lines(item)) {
      yield label + line;
      label = ' '.repeat(width + 2);
    }
  }
}

/** Formats the result of a command. */
export function formatReply(reply) {
  const shown = [];
  for (const line of lines(reply)) {
    if (shown.length === LINES_MAX) return `${shown.join('\n')}\n… only the first ${LINES_MAX} lines are shown`;
    shown.push(line);
  }
  return shown.join('\n');
}
