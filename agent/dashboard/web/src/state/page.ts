// State of the browser tab: visibility, the clock and the color theme.

import { effect, signal } from "@preact/signals";

const CLOCK_INTERVAL_MS = 5000;
const THEME_KEY = "shoal.theme";

export const pageVisible = signal(!document.hidden);
document.addEventListener("visibilitychange", () => {
  pageVisible.value = !document.hidden;
});

/** The current time in milliseconds, updated every few seconds. */
export const now = signal(Date.now());
setInterval(() => {
  now.value = Date.now();
}, CLOCK_INTERVAL_MS);

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = () => (prefersDark.matches ? "dark" : "light");
const currentTheme = () => localStorage.getItem(THEME_KEY) ?? systemTheme();

export const theme = signal(currentTheme());
prefersDark.addEventListener("change", () => {
  theme.value = currentTheme();
});
effect(() => {
  document.documentElement.style.colorScheme = theme.value;
});

/** Switches the theme. After switching back, the page follows the system's theme again. */
export function toggleTheme() {
  theme.value = theme.value === "dark" ? "light" : "dark";
  if (theme.value === systemTheme()) localStorage.removeItem(THEME_KEY);
  else localStorage.setItem(THEME_KEY, theme.value);
}
