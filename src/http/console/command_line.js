// Command line view: executes Redis commands. Its history stays in memory, because commands may contain secrets.

import { formatReply, parseLine } from './command_syntax.js';
import { buttons, form, open } from './dialog.js';
import { byId, el, field, setText } from './dom.js';
import { outcomeText } from './problem.js';
import { database, execute, readAll } from './redis.js';
import { printable } from './value.js';

/** Commands kept in the output and in the history. */
const HISTORY_MAX = 100;
/** These would reply OK but have no effect, because each command runs in a session of its own. */
const SESSION_COMMAND = /^(MULTI|EXEC|DISCARD|WATCH|UNWATCH|AUTH|HELLO|RESET|QUIT|READONLY|READWRITE|CLIENT (SETNAME|SETINFO|TRACKING|CACHING|REPLY|NO-EVICT|NO-TOUCH))( |$)/;

// Resolves to whether the user confirmed.
function confirmFlush(name, namespace) {
  return new Promise((resolve) => {
    const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
    const submit = () => {
      resolve(true);
      dialog.close();
    };
    const effect = el('p', {}, name === 'FLUSHDB' ? `This deletes every key in ${namespace}.` : 'This deletes every key, and not only in the selected namespace.');
    const content = form(submit, effect, buttons(cancel, el('button', { type: 'submit', class: 'danger' }, 'Delete the keys')));
    const dialog = open(`Run ${name}?`, [content], { closed: () => resolve(false) });
  });
}

// Returns the text of the reply. `SELECT` changes the `namespace` input.
async function run(line, namespace) {
  const command = parseLine(line);
  const [name, argument = ''] = command.slice(0, 2).map((word) => printable(word).toUpperCase());
  const selected = namespace.value;
  if (SESSION_COMMAND.test(`${name} ${argument}`)) throw new Error('This command needs a connection of its own. Use redis-cli, or EVAL for a transaction.');
  if (/^FLUSH(DB|ALL)$/.test(name) && !await confirmFlush(name, selected)) return '(cancelled)';
  // `SELECT` is only tested here, with no command after it. Later commands select the namespace again.
  const reply = name === 'SELECT' ? await readAll(argument, []).then(() => 'OK') : await execute(await database(selected), command);
  if (name === 'SELECT') namespace.value = argument;
  return name === 'INFO' && typeof reply === 'string' ? reply.replaceAll('\r', '').trim() : formatReply(reply);
}

/** Builds the view. */
export function startCommandLine() {
  const attributes = { type: 'text', autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' };
  const namespace = el('input', { ...attributes, value: 'default', size: 12 });
  const input = el('input', { ...attributes, class: 'code', placeholder: 'HGETALL user:1' });
  const output = el('div', { class: 'terminal code', role: 'log', tabindex: '0', 'aria-label': 'Replies' });
  let history = [];
  // `recalled` is the position in `history` that the arrow keys have reached.
  let [recalled, isBusy] = [0, false];
  const submit = async () => {
    const line = input.value.trim();
    if (line === '' || isBusy) return;
    history = [...history, line].slice(-HISTORY_MAX);
    [recalled, isBusy, input.value] = [history.length, true, ''];
    const reply = el('pre', {}, '…');
    output.append(el('div', {}, el('pre', { class: 'typed' }, `${namespace.value}> ${line}`), reply));
    if (output.children.length > HISTORY_MAX) output.firstChild.remove();
    try {
      setText(reply, await run(line, namespace));
    } catch (error) {
      reply.className = 'error-text';
      setText(reply, `(error) ${error.detail || error.message} ${outcomeText(error)}`.trim());
    }
    isBusy = false;
    output.scrollTop = output.scrollHeight;
  };
  input.addEventListener('keydown', (event) => {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    recalled = Math.min(Math.max(recalled + step, 0), history.length);
    input.value = history[recalled] ?? '';
  });
  byId('view-command-line').append(
    el('p', { class: 'hint' }, 'Runs Redis commands with your token. Quote as in redis-cli; "\\xff" is a byte. ↑ and ↓ recall commands. Blocking commands return at once.'),
    output,
    form(submit, el('div', { class: 'row prompt' }, field('Namespace', namespace), field('Command', input),
      el('button', { type: 'submit', class: 'primary' }, 'Run'),
      el('button', { type: 'button', onclick: () => output.replaceChildren() }, 'Clear'))));
}
