// The bearer token: kept for this tab only (sessionStorage), never in a URL, never shown again.

const STORAGE_KEY = 'quorate.token';
let token = read();
let generation = 0;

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

/** A counter that increases with each token change. Identifies the token that a rejection refers to. */
export function tokenGeneration() {
  return generation;
}

/** Sets the token. An empty string clears it. */
export function setToken(text) {
  token = text.trim();
  generation += 1;
  try {
    if (token === '') sessionStorage.removeItem(STORAGE_KEY);
    else sessionStorage.setItem(STORAGE_KEY, token);
  } catch {
    // Storage may be blocked; the token then lasts until the page is reloaded.
  }
}
