// Selects the light or dark theme, and reads its colours for drawing on a canvas.

import { computed, signal } from "@preact/signals";
import { stored } from "./stored";

type Theme = "light" | "dark";

const darkQuery = matchMedia("(prefers-color-scheme: dark)");
const isSystemDark = signal(darkQuery.matches);
darkQuery.addEventListener("change", () => (isSystemDark.value = darkQuery.matches));

const systemTheme = computed<Theme>(() => (isSystemDark.value ? "dark" : "light"));
const chosenTheme = stored<Theme | null>("theme", null);
export const theme = computed(() => chosenTheme.value ?? systemTheme.value);
theme.subscribe((name) => (document.documentElement.dataset.theme = name));

/** Switches the theme. Switching back to the system's theme follows the system again. */
export function toggleTheme() {
  const next = theme.value === "dark" ? "light" : "dark";
  chosenTheme.value = next === systemTheme.value ? null : next;
}

/** Returns the value of a CSS variable. A component that calls this is rendered again when the theme changes. */
export function themeValue(name: string): string {
  void theme.value;
  return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
}

/** The CSS variables that distinguish teams and series. */
export const PALETTE = ["blue", "orange", "teal", "purple", "pink", "green", "yellow", "grey"];

/** Returns the CSS variable of a team. A team that is named after a colour gets that colour. */
export function teamColor(team: string, teams: readonly string[]): string {
  if (PALETTE.includes(team)) return team;
  if (team === "none") return "grey";
  const free = PALETTE.filter((color) => !teams.includes(color));
  const others = teams.filter((name) => name !== "none" && !PALETTE.includes(name));
  return free[others.indexOf(team) % free.length] ?? "grey";
}
