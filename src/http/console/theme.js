// The colour theme (light, dark or system), saved in localStorage.

import { byId, setAttribute, setText } from './dom.js';

const STORAGE_KEY = 'quorate.theme';
const NAMES = { system: 'System', light: 'Light', dark: 'Dark' };

function storedTheme() {
  try {
    return localStorage.getItem(STORAGE_KEY) ?? 'system';
  } catch {
    return 'system';
  }
}

function show(theme) {
  setAttribute(document.documentElement, 'data-theme', theme === 'system' ? null : theme);
  setText(byId('theme'), `Theme: ${NAMES[theme]}`);
}

/** Applies the saved theme and makes the button cycle through the themes. */
export function startTheme() {
  let theme = storedTheme() in NAMES ? storedTheme() : 'system';
  show(theme);
  byId('theme').addEventListener('click', () => {
    const order = Object.keys(NAMES);
    theme = order[(order.indexOf(theme) + 1) % order.length];
    show(theme);
    try {
      localStorage.setItem(STORAGE_KEY, theme);
    } catch {
      // Storage is unavailable, so the theme lasts only until the page is reloaded.
    }
  });
}
