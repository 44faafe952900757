// The bearer token: kept for this tab only (sessionStorage), never in a URL, never shown again.

const STORAGE_KEY = 'quorate.token';
let token = read();
let session = new AbortController();

function read() {
  try {
    return sessionStorage.getItem(STORAGE_KEY) ?? '';
  } catch {
    return ''; // Storage may be blocked; the token then lasts until the page is reloaded.
  }
}

/** The Authorization header, if a token is set. */
export function authorization() {
  return token === '' ? {} : { Authorization: `Bearer ${token}` };
}

/** Whether a token is set. */
export function hasToken() {
  return token !== '';
}

/** A signal that aborts when the token changes. It ends whatever was started for the previous user. */
export function sessionSignal() {
  return session.signal;
}

/** Sets the token, and begins a new session. An empty string clears it. */
export function setToken(text) {
  token = text;
  try {
    if (token === '') sessionStorage.removeItem(STORAGE_KEY);
    else sessionStorage.setItem(STORAGE_KEY, token);
  } catch {
    // Storage may be blocked; the token then lasts until the page is reloaded.
  }

  const ended = session;
  session = new AbortController();
  ended.abort();
}
